//! Tests of what an epoch's plan says besides the shards.

use super::*;
use crate::event::EpochPlan;

fn plans(actions: &[Action]) -> Vec<EpochPlan> {
    let plan = |(_, command): (u64, &Command)| match command {
        Command::Plan(plan) => Some(plan.clone()),
        _ => None,
    };
    sent(actions).into_iter().filter_map(plan).collect()
}

/// Returns each rank's samples of precise BN in the first epoch, and the training set.
fn batch_norm_samples(
    workers: usize,
    images: usize,
    first_epoch: u32,
) -> (Vec<Vec<u32>>, Vec<u32>) {
    let mut bench = Bench::new(Run::new(RunSpec {
        precise_batch_norm: Some(PreciseBatchNorm {
            images,
            first_epoch,
        }),
        ..spec(workers, 0)
    }));
    bench.gather(workers as u64);
    let plans = plans(&bench.form_group()).into_iter();
    let samples = plans.map(|plan| plan.batch_norm_samples).collect();
    (samples, bench.run.dataset.split().unwrap().train.clone())
}

#[test]
fn every_rank_of_any_world_recomputes_the_statistics_from_the_same_training_images() {
    let (alone, train) = batch_norm_samples(1, 4, 1);
    assert_eq!(alone[0].len(), 4);
    assert!(alone[0].iter().all(|sample| train.contains(sample)));
    assert_eq!(batch_norm_samples(2, 4, 1).0, [&alone[0][..]; 2]);
    assert_eq!(batch_norm_samples(1, 128, 1).0[0].len(), train.len());
}

#[test]
fn an_epoch_that_keeps_the_pretrained_statistics_recomputes_none() {
    assert_eq!(batch_norm_samples(1, 4, 2).0, [[0_u32; 0]]);
}
