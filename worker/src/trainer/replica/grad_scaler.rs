//! Dynamic loss scaling for fp16, with the defaults of `torch.amp.GradScaler`. Its state is in device memory, so it
//! needs no synchronization and works in a CUDA graph. All ranks see the same reduced gradients, so they skip the
//! same steps.

use tch::{Device, Tensor};

const INITIAL_SCALE: f32 = 65536.0;
/// The number of consecutive steps with finite gradients after which the scale doubles.
const GROWTH_INTERVAL: i64 = 2000;

#[derive(Debug)]
pub(crate) struct GradScaler {
    pub(crate) is_enabled: bool,
    scale: Tensor,
    /// The number of steps since the scale last changed.
    growth_tracker: Tensor,
    /// 1 if the last gradients were not finite, and otherwise 0.
    found_inf: Tensor,
    /// The sum of `found_inf` over the steps since it was last read.
    skipped: Tensor,
}

impl GradScaler {
    pub(crate) fn new(device: Device) -> Self {
        Self {
            is_enabled: false,
            scale: Tensor::from(INITIAL_SCALE).to_device(device),
            growth_tracker: Tensor::from(0_i32).to_device(device),
            found_inf: Tensor::from(0_f32).to_device(device),
            skipped: Tensor::from(0_f32).to_device(device),
        }
    }

    /// Returns a loss with the same value, whose gradients are scaled.
    pub(crate) fn scale(&self, loss: Tensor) -> Tensor {
        match self.is_enabled {
            true => (&loss - loss.detach()) * &self.scale + loss.detach(),
            false => loss,
        }
    }

    /// Unscales the gradients of `parameters` and their `norm`, and updates the scale for the next step. Returns the
    /// flag with which the optimizer skips this one.
    pub(crate) fn unscale(
        &mut self,
        parameters: &[Tensor],
        norm: Option<&mut Tensor>,
    ) -> Result<Option<&Tensor>, kernels::Error> {
        if !self.is_enabled {
            return Ok(None);
        }
        let inverse = self.scale.reciprocal();
        kernels::unscale_grads(parameters, &inverse, &mut self.found_inf.zero_())?;
        if let Some(norm) = norm {
            *norm *= inverse;
        }
        let _ = self.scale.internal_amp_update_scale_(
            &self.growth_tracker,
            &self.found_inf,
            2.0,
            0.5,
            GROWTH_INTERVAL,
        );
        self.skipped += &self.found_inf;
        Ok(Some(&self.found_inf))
    }

    /// Returns the number of steps that were skipped since the last call. With scaling, it waits for a GPU.
    pub(crate) fn take_skipped_steps(&mut self) -> u32 {
        if !self.is_enabled {
            return 0;
        }
        // A GPU that has failed is reported by the next step.
        let skipped = self.skipped.f_double_value(&[]).unwrap_or(0.0);
        let _ = self.skipped.f_zero_();
        skipped as u32
    }

    /// Returns the state, sharing its memory. It is empty while scaling is disabled.
    pub(crate) fn state(&self) -> Vec<(String, Tensor)> {
        if !self.is_enabled {
            return Vec::new();
        }
        let state = [
            ("scale", &self.scale),
            ("growth_tracker", &self.growth_tracker),
        ];
        Vec::from(state.map(|(name, tensor)| (name.to_owned(), tensor.shallow_clone())))
    }
}
