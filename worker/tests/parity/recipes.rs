//! Compares three training steps under various settings with PyTorch (`fixtures/record_recipes.py`).

use serde::Deserialize;
use settings::training::Training;
use worker::objective::Loss;
use worker::trainer::ema::Ema;

use super::*;

#[derive(Deserialize)]
struct Recorded {
    settings: BTreeMap<String, String>,
    lrs: Vec<f64>,
    class_weights: Vec<f64>,
    /// The target class probabilities of each mixed image; empty without Mixup or CutMix.
    shares: Vec<f64>,
    losses: Vec<f64>,
    moved: Vec<f64>,
    evaluated: Vec<f64>,
}

/// Returns the L2 norm of each parameter group's change from `before`.
fn moved(model: &Network, before: &BTreeMap<String, Tensor>) -> Vec<f64> {
    let mut squares = [0.0; 6];
    for parameter in model.parameters() {
        let moved = parameter.tensor.detach() - &before[&parameter.name];
        squares[parameter.group] += l2_norm(&moved).powi(2);
    }
    squares.map(f64::sqrt).to_vec()
}

#[test]
fn every_recipe_makes_the_steps_that_pytorch_makes() {
    let recorded: Vec<Recorded> =
        serde_json::from_str(include_str!("../fixtures/recipes.json")).unwrap();
    let labels = recording().labels;
    // Creating a network takes as long as training it, so the recipes of one model share theirs.
    let mut networks = BTreeMap::new();
    for recorded in recorded {
        let what = format!("{:?}", recorded.settings);
        println!("{what}");
        let training: Training = settings::read(recorded.settings).unwrap();
        let create = || {
            let model = network(training.model);
            let state = model.state().into_iter();
            let before = BTreeMap::from_iter(state.map(|(name, tensor)| (name, tensor.copy())));
            (model, before)
        };
        let (model, before) = networks.entry(training.model.name()).or_insert_with(create);
        for (name, mut tensor) in model.state() {
            tensor.copy_(&before[&name]);
        }
        for parameter in model.parameters() {
            kernels::clear_grads(&[parameter.tensor.set_requires_grad(true)]).unwrap();
        }
        let mut optimizer = Optimizer::new(model.parameters(), &training);
        let ema = (training.ema > 0.0).then(|| Ema::new(model.parameters(), training.ema));
        let mut loss = Loss::new(protocol::Objective::SingleLabel, &training);
        let samples = labels.len() as u32;
        if !recorded.class_weights.is_empty() {
            let weight = |label: &i64| recorded.class_weights[*label as usize];
            let sum = labels.iter().map(weight).sum();
            loss.set_class_weights(&recorded.class_weights, samples, sum, device())
                .unwrap();
        }
        let mut losses = Vec::new();
        let labels = match recorded.shares.as_slice() {
            [] => Tensor::from_slice(&labels),
            shares => Tensor::from_slice(shares)
                .to_kind(Kind::Float)
                .view([i64::from(samples), -1]),
        };
        let labels = labels.to_device(device());
        optimizer.set_rates(&recorded.lrs, 1.0).unwrap();
        for (step, _) in (0..).zip(&recorded.losses) {
            optimizer.clear_grad().unwrap();
            let logits = model.forward(&images(), Statistics::Batch).unwrap();
            let loss = loss.part(&logits, &labels, 1.0 / f64::from(samples));
            loss.backward();
            losses.push(loss.double_value(&[]));
            optimizer.compute_grad_norm().unwrap();
            optimizer.update().unwrap();
            if let Some(ema) = &ema {
                ema.update(step).unwrap();
            }
        }
        assert_near(&format!("losses, {what}"), &losses, &recorded.losses, 2e-4);
        let moved = moved(model, before);
        assert_near(&format!("steps, {what}"), &moved, &recorded.moved, 2e-3);
        if let Some(ema) = ema {
            model.load(ema.in_place_of_weights(model)).unwrap();
        }
        let evaluated = evaluate(model, &images());
        let name = format!("evaluation, {what}");
        // Adam amplifies rounding errors in tiny gradients to full steps, so even PyTorch in float32 is off
        // by up to 1e-2.
        assert_near(&name, &evaluated, &recorded.evaluated, 2e-2);
    }
}
