use tch::kind::DOUBLE_CPU;

use super::*;

const PROCEED: Proceed<'static> = &|| Ok(());
const GROUPS: [(usize, usize); 3] = [(1, 8), (1, 12), (4, 6)];
const WIDTH: i64 = 44;

/// Returns noisy features of unequal scales, and the one-hot rows of three classes. The first group has no signal.
fn samples(count: i64) -> (Tensor, Tensor) {
    let feature = |sample: i64, at: i64| {
        let noise = (((sample * WIDTH + at) as f64).powi(2) * 0.37).sin();
        let is_marked = at % 3 == sample % 3 && (8..32).contains(&at);
        ((noise + 0.5 * f64::from(is_marked)) * (1 + at % 5) as f64 + at as f64) as f32
    };
    let values = (0..count).flat_map(|sample| (0..WIDTH).map(move |at| feature(sample, at)));
    let classes = Tensor::from_slice(&Vec::from_iter((0..count).map(|sample| sample % 3)));
    (
        Tensor::from_slice(&Vec::from_iter(values)).view([count, WIDTH]),
        classes.one_hot(3).to_kind(Kind::Float),
    )
}

/// Adds the samples in batches of seven, and holds out each alone.
fn fit(problem: Problem<'_>, features: &Tensor, targets: &Tensor, basis_samples: usize) -> Fitted {
    let groups = GROUPS.map(|(rows, channels)| FeatureGroup { rows, channels });
    let mut fit = MultilayerFit {
        basis_samples,
        ..MultilayerFit::new(groups.into())
    };
    for (features, targets) in features.split(7, 0).iter().zip(targets.split(7, 0)) {
        fit.add(&fit.encode(features), &targets, PROCEED).unwrap();
    }
    let alone = |fold| HeldOut {
        fold,
        is_scored: true,
    };
    let plan = Vec::from_iter((0..features.size()[0]).map(alone));
    fit.fit(problem, &plan, PROCEED).unwrap()
}

fn unweighted(objective: Objective) -> Problem<'static> {
    Problem {
        objective,
        class_weights: &[],
    }
}

fn apply([weight, bias]: &[Tensor; 2], features: &Tensor) -> Tensor {
    features.linear(weight, Some(bias))
}

fn distance(one: &Tensor, other: &Tensor) -> f64 {
    (one - other).abs().max().double_value(&[])
}

/// An independent implementation in NumPy has computed these logits, with the kernel matrix and without a basis.
#[test]
fn the_logits_are_those_of_kernel_ridge_regression() {
    let expected: [[f32; 3]; 4] = [
        [3.6508, 2.0002, -0.5131],
        [-0.4528, 4.7982, 0.7924],
        [3.4908, 0.957, 0.6913],
        [-0.7278, 4.4195, 1.4474],
    ];
    let (features, targets) = samples(62);
    let [known, new] = [0..60, 60..62].map(|rows| features.slice(0, rows.start, rows.end, 1));
    let problem = unweighted(Objective::SingleLabel);
    let fitted = fit(
        problem,
        &known,
        &targets.narrow(0, 0, 60),
        Readout::BASIS_IMAGES,
    );
    let found = Tensor::cat(
        &[
            fitted.out_of_fold.narrow(0, 0, 2),
            apply(&fitted.head, &new),
        ],
        0,
    );
    assert!(
        distance(&found, &Tensor::from_slice2(&expected)) < 5e-3,
        "{found}"
    );
}

/// The folds have one sample, fewer than there are inputs, and more.
#[test]
fn out_of_fold_outputs_are_those_of_a_regression_without_the_fold() {
    let (features, targets) = samples(40);
    let inputs = (features.narrow(1, 8, 6) - 10.0) / 5.0;
    let folds = Vec::from_iter((0..40).map(|sample| {
        [0, 1, 1, 1]
            .get(sample)
            .map_or(2 + sample as i64 % 2, |fold| *fold)
    }));
    let ridge = Ridge::new(inputs.copy(), &targets, &folds, PROCEED).unwrap();
    let found = ridge.solve(0.3, PROCEED).unwrap().out_of_fold;
    let inputs = inputs
        .pad([0, 1], "constant", 10_f64.sqrt())
        .to_kind(Kind::Double);
    for fold in 0..4 {
        let is_own = Tensor::from_slice(&folds).eq(fold);
        let [own, others] =
            [is_own.copy(), is_own.logical_not()].map(|mask| mask.nonzero().view([-1]));
        let rest = inputs.index_select(0, &others);
        let moments = rest.tr().matmul(&rest) + Tensor::eye(7, DOUBLE_CPU) * 0.3;
        let right = rest
            .tr()
            .matmul(&targets.index_select(0, &others).to_kind(Kind::Double));
        let expected = inputs
            .index_select(0, &own)
            .matmul(&Tensor::linalg_solve(&moments, &right, true));
        assert!(
            distance(&found.index_select(0, &own), &expected) < 1e-4,
            "fold {fold}"
        );
    }
}

#[test]
fn samples_beyond_the_basis_improve_the_head() {
    let (features, targets) = samples(600);
    let (new, truth) = (
        features.narrow(0, 300, 300),
        targets.narrow(0, 300, 300).argmax(1, false),
    );
    let loss = |count| {
        let (features, targets) = (features.narrow(0, 0, count), targets.narrow(0, 0, count));
        let fitted = fit(unweighted(Objective::SingleLabel), &features, &targets, 30);
        assert!(distance(&apply(&fitted.head, &features), &fitted.outputs) < 1e-2);
        apply(&fitted.head, &new)
            .cross_entropy_for_logits(&truth)
            .double_value(&[])
    };
    let (basis_alone, all) = (loss(30), loss(300));
    assert!(all < 0.8 * basis_alone, "{all}, {basis_alone}");
}

/// If unknown targets counted as the mean, the outputs would shrink to a third.
#[test]
fn a_number_is_fitted_to_the_samples_for_which_it_is_known() {
    let (features, _) = samples(240);
    let truth = features.narrow(1, 10, 1).repeat([1, 2]) - 10.0;
    let mut targets = Tensor::cat(&[&truth, &truth.narrow(1, 0, 1).full_like(f64::NAN)], 1);
    let _ = targets.narrow(0, 80, 160).select(1, 1).fill_(f64::NAN);
    targets = targets.contiguous();
    let fitted = fit(
        unweighted(Objective::Regression),
        &features,
        &targets,
        Readout::BASIS_IMAGES,
    );
    assert!(distance(&fitted.out_of_fold.narrow(1, 0, 2), &truth) < 0.1);
    assert_eq!(
        fitted.outputs.select(1, 2).abs().max().double_value(&[]),
        0.0
    );
}

#[test]
fn the_probability_of_a_label_matches_its_frequency_unless_it_is_weighted() {
    let (features, targets) = samples(90);
    let mean_probability = |class_weights| {
        let problem = Problem {
            objective: Objective::MultiLabel,
            class_weights,
        };
        let fitted = fit(problem, &features, &targets, Readout::BASIS_IMAGES);
        Vec::<f32>::try_from(fitted.out_of_fold.sigmoid().mean_dim(0, false, Kind::Float)).unwrap()
    };
    let (plain, weighted) = (mean_probability(&[]), mean_probability(&[1.0, 9.0, 1.0]));
    assert!(
        plain.iter().all(|mean| (mean - 1.0 / 3.0).abs() < 0.01),
        "{plain:?}"
    );
    assert!(
        weighted[0] == plain[0] && weighted[1] > plain[1] + 0.05,
        "{weighted:?}"
    );
}

#[test]
fn constant_features_or_targets_give_finite_weights() {
    let (features, targets) = samples(9);
    for (features, targets) in [
        (&features.ones_like(), &targets),
        (&features, &targets.zeros_like()),
    ] {
        for objective in Objective::ALL {
            let fitted = fit(
                unweighted(objective),
                features,
                targets,
                Readout::BASIS_IMAGES,
            );
            let [weight, bias] = &fitted.head;
            let sum = weight.sum(Kind::Float)
                + bias.sum(Kind::Float)
                + fitted.out_of_fold.sum(Kind::Float);
            assert!(sum.double_value(&[]).is_finite(), "{objective}");
        }
    }
}

#[test]
fn only_samples_that_are_new_to_the_backbone_are_scored_unless_they_are_too_few() {
    let scored = |unseen: i64| {
        let sample = |fold| HeldOut {
            fold,
            is_scored: fold >= 40 - unseen,
        };
        Vec::<i64>::try_from(scored_rows(&Vec::from_iter((0..40).map(sample)))).unwrap()
    };
    assert_eq!(scored(15), Vec::from_iter(25..40));
    assert_eq!(scored(5), Vec::from_iter(0..40));
}
