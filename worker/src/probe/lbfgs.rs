//! L-BFGS for a smooth, strongly convex function (Nocedal, Wright: "Numerical optimization", 2006, algorithm 7.4).
//!
//! The number of evaluations depends only on the values and gradients that the function returns. Ranks that all-reduce
//! both therefore make the same number of collectives, even if their own arithmetic differs in the last bits.

use std::collections::VecDeque;

use tch::{Kind, Tensor};

/// The number of past steps that approximate the curvature.
const HISTORY: usize = 8;
/// The factor that shortens the step when it fails to lower the objective.
const BACKTRACK: f64 = 0.25;
/// The minimum step length. Below it, rounding decides whether the objective falls.
const SHORTEST_STEP: f64 = 1e-3;

/// One L-BFGS history entry: a step, the change of the gradient over that step, and their dot product.
struct Update {
    step: Tensor,
    change: Tensor,
    curvature: f64,
}

/// Minimizes `function`, which returns its value and gradient, from `start`. It stops after `evaluations`, or when no
/// element of the gradient exceeds `tolerance` in absolute value.
pub(super) fn minimize<E>(
    start: Tensor,
    evaluations: usize,
    tolerance: f64,
    mut function: impl FnMut(&Tensor) -> Result<(f64, Tensor), E>,
) -> Result<Tensor, E> {
    let (mut point, mut history) = (start, VecDeque::new());
    let (mut value, mut gradient) = function(&point)?;
    let (mut direction, mut length) = (descent(&gradient, &history), 1.0);
    for _ in 1..evaluations {
        if length < SHORTEST_STEP || gradient.abs().max().double_value(&[]) <= tolerance {
            break;
        }
        let step = &direction * length;
        let next = &point + &step;
        let (next_value, next_gradient) = function(&next)?;
        if next_value.is_nan() || next_value >= value {
            length *= BACKTRACK;
            continue;
        }
        let change = &next_gradient - &gradient;
        let curvature = dot(&step, &change);
        if curvature > 0.0 {
            history.truncate(HISTORY - 1);
            history.push_front(Update {
                step,
                change,
                curvature,
            });
        }
        (point, value, gradient) = (next, next_value, next_gradient);
        (direction, length) = (descent(&gradient, &history), 1.0);
    }
    Ok(point)
}

/// Returns the search direction by the two-loop recursion. `history` has the newest update first.
fn descent(gradient: &Tensor, history: &VecDeque<Update>) -> Tensor {
    let mut direction = -gradient;
    let Some(newest) = history.front() else {
        return direction / dot(gradient, gradient).sqrt().max(1.0);
    };
    let mut factors = Vec::new();
    for update in history {
        let factor = dot(&update.step, &direction) / update.curvature;
        direction -= &update.change * factor;
        factors.push(factor);
    }
    direction *= newest.curvature / dot(&newest.change, &newest.change);
    for (update, factor) in history.iter().zip(factors).rev() {
        direction += &update.step * (factor - dot(&update.change, &direction) / update.curvature);
    }
    direction
}

fn dot(one: &Tensor, other: &Tensor) -> f64 {
    (one * other).sum(Kind::Float).double_value(&[])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gradient descent would need thousands of steps for curvatures that differ by a factor of 1000.
    #[test]
    fn an_ill_conditioned_quadratic_is_minimized_in_few_evaluations() {
        let curvatures = Tensor::from_slice(&[0.1_f32, 1.0, 10.0, 100.0]);
        let minimum = Tensor::from_slice(&[3.0_f32, -2.0, 1.0, 0.5]);
        let found = minimize(minimum.zeros_like(), 50, 1e-5, |point| {
            let gradient = (point - &minimum) * &curvatures;
            Ok::<_, ()>((dot(&gradient, &(point - &minimum)) / 2.0, gradient))
        });
        assert!(found.unwrap().allclose(&minimum, 0.0, 1e-3, false));
    }
}
