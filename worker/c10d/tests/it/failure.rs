//! A lost peer, an abort and a timeout each end a blocked collective, and the process can continue with a new
//! process group.

use std::process::Command;
use std::sync::Barrier;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use c10d::{Error, GroupOptions, ProcessGroup, Reducer, ReducerOptions, Store};
use tch::{Device, Kind, Tensor};

use crate::ranks::{
    HOST, KEY, PATIENCE, assert_ended_early, join, options, run, when_blocked, zero_grads,
};

fn one() -> Tensor {
    Tensor::ones([1000], (Kind::Float, Device::Cpu))
}

/// Returns a parameter and a reducer attached to it, after some `steps`. From the third on, a step communicates
/// only in its backward pass.
fn reducer(group: &ProcessGroup, steps: usize) -> (Tensor, Reducer) {
    let weight = one().set_requires_grad(true);
    let parameters = [weight.shallow_clone()];
    let mut reducer = Reducer::new(&parameters, group, ReducerOptions::default()).unwrap();
    for _ in 0..steps {
        step(&weight, &mut reducer).unwrap();
        zero_grads(&parameters);
    }
    (weight, reducer)
}

fn step(weight: &Tensor, reducer: &mut Reducer) -> Result<(), Error> {
    reducer.prepare_for_forward()?;
    reducer.backward(&weight.square().sum(Kind::Float))
}

/// Spawns a thread that aborts the group once this thread is blocked, and returns the time of the abort.
fn abort_when_blocked(group: &ProcessGroup) -> JoinHandle<Instant> {
    let aborter = group.clone();
    when_blocked(move || aborter.abort().unwrap())
}

#[test]
fn abort_from_another_thread_ends_a_blocked_all_reduce() {
    let done = Barrier::new(2);
    let errors = run(2, |group| {
        if group.rank() == 1 {
            // Rank 1 starts no collective until rank 0 has finished.
            done.wait();
            return group.all_reduce_sum(&mut one()).unwrap_err();
        }
        let aborting = abort_when_blocked(&group);
        let error = group.all_reduce_sum(&mut one()).unwrap_err();
        assert_ended_early(aborting.join().unwrap());
        let later = group.all_reduce_sum(&mut one()).unwrap_err();
        assert!(matches!(later, Error::Aborted { .. }), "{later:?}");
        group.abort().unwrap();
        done.wait();
        error
    });
    assert!(matches!(errors[0], Error::Aborted { .. }), "{errors:?}");
    // The peer sees only a closed connection.
    assert!(matches!(errors[1], Error::Failed { .. }), "{errors:?}");
}

#[test]
fn abort_from_another_thread_ends_a_blocked_backward() {
    let done = Barrier::new(2);
    run(2, |group| {
        let (weight, mut reducer) = reducer(&group, 2);
        if group.rank() == 1 {
            done.wait();
            return;
        }
        let aborting = abort_when_blocked(&group);
        // Rank 1 skips this step.
        let error = step(&weight, &mut reducer).unwrap_err();
        drop(reducer);
        drop(group);
        assert_ended_early(aborting.join().unwrap());
        let aborted = "the backward pass: aborted by this process";
        assert_eq!(error.to_string(), aborted);
        done.wait();
    });
}

/// Broadcasts a long message, and aborts both ranks once its first value has arrived. Returns whether its last value
/// is still missing.
fn abort_during_a_broadcast() -> bool {
    const LENGTH: i64 = 1 << 25;
    let (began, has_arrived) = (Instant::now(), Barrier::new(2));
    let cut = run(2, |group| {
        let is_root = group.rank() == 0;
        let message = Tensor::full([LENGTH], i64::from(is_root), (Kind::Float, Device::Cpu));
        let (watched, aborter, has_arrived) =
            (message.shallow_clone(), group.clone(), &has_arrived);
        let result = std::thread::scope(|scope| {
            scope.spawn(move || {
                while watched.double_value(&[0]) == 0.0 && began.elapsed() < PATIENCE {
                    std::thread::yield_now();
                }
                has_arrived.wait();
                aborter.abort().unwrap();
            });
            group.broadcast(&[message.shallow_clone()], 0)
        });
        let is_cut = message.double_value(&[LENGTH - 1]) == 0.0;
        assert!(!is_cut || result.is_err());
        is_cut
    });
    assert_ended_early(began);
    cut[1]
}

/// Gloo itself leaves such a message to the timeout, and so would the group's destructor.
#[test]
fn abort_ends_a_message_that_has_partly_arrived() {
    // On a busy machine, the whole message may arrive before the abort.
    assert!((0..20).any(|_| abort_during_a_broadcast()));
}

#[test]
fn a_collective_takes_no_longer_than_the_timeout() {
    let (store, _) = Store::serve(HOST, KEY).unwrap();
    let done = Barrier::new(2);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _group = join(&store, "slow", 1, 2);
            done.wait();
        });
        let impatient = GroupOptions {
            timeout: Duration::from_millis(500),
            ..options()
        };
        let group = ProcessGroup::new(&store, "slow", 0, 2, &impatient).unwrap();
        let began = Instant::now();
        let error = group.all_reduce_sum(&mut one()).unwrap_err();
        let took = began.elapsed();
        done.wait();
        assert!(matches!(error, Error::Failed { .. }), "{error:?}");
        assert!(took >= Duration::from_millis(400), "took {took:?}");
        assert_ended_early(began);
    });
}

const STORE_PORT: &str = "C10D_TEST_STORE_PORT";

#[test]
fn a_killed_peer_fails_backward_soon_and_the_process_trains_on() {
    let (store, port) = Store::serve(HOST, KEY).unwrap();
    let mut peer = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "failure::the_peer_that_is_killed"])
        .args(["--ignored", "--nocapture"])
        .env(STORE_PORT, port.to_string())
        .spawn()
        .unwrap();

    let group = join(&store, "generation-1", 0, 2);
    let (weight, mut reducer) = reducer(&group, 2);
    // The peer sleeps after its two steps, so the next step blocks until the peer is killed.
    let killing = when_blocked(move || {
        peer.kill().unwrap();
        peer.wait().unwrap();
    });
    let error = step(&weight, &mut reducer).unwrap_err().to_string();
    assert_ended_early(killing.join().unwrap());
    assert!(error.starts_with("the backward pass failed: "), "{error}");
    let began = Instant::now();
    drop((reducer, group, store));
    assert_ended_early(began);

    let sums = run(2, |group| {
        let (weight, mut reducer) = self::reducer(&group, 0);
        step(&weight, &mut reducer).unwrap();
        weight.grad().double_value(&[0])
    });
    assert_eq!(sums, [4.0, 4.0]);
}

#[test]
#[ignore = "the other process of a_killed_peer_fails_backward_soon_and_the_process_trains_on"]
fn the_peer_that_is_killed() {
    let port = std::env::var(STORE_PORT).unwrap().parse().unwrap();
    let store = Store::connect(HOST, port, KEY, PATIENCE, || false).unwrap();
    let group = join(&store, "generation-1", 1, 2);
    let _attached = reducer(&group, 2);
    std::thread::sleep(PATIENCE);
}
