//! A lost peer, an abort and a timeout each end a blocked collective, and the process can continue with a new
//! process group.

use std::process::Command;
use std::sync::Barrier;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use c10d::{Error, GroupOptions, ProcessGroup, Reducer, ReducerOptions, Store};
use tch::{Device, Kind, Tensor};

use crate::ranks::{BEFORE_TIMEOUT, Blocking, HOST, PATIENCE, join, options, run, zero_grads};

const BACKWARD: &str = "the backward pass";

fn one() -> Tensor {
    Tensor::ones([1000], (Kind::Float, Device::Cpu))
}

/// Returns a parameter and a reducer attached to it.
fn reducer(group: &ProcessGroup) -> (Tensor, Reducer) {
    let weight = one().set_requires_grad(true);
    let parameters = [weight.shallow_clone()];
    (
        weight,
        Reducer::new(&parameters, group, ReducerOptions::default()).unwrap(),
    )
}

/// Runs two warm-up steps. After them, a step communicates only in its backward pass.
fn two_steps(weight: &Tensor, reducer: &mut Reducer) {
    for _ in 0..2 {
        step(weight, reducer).unwrap();
        zero_grads(&[weight.shallow_clone()]);
    }
}

fn step(weight: &Tensor, reducer: &mut Reducer) -> Result<(), Error> {
    reducer.prepare_for_forward()?;
    reducer.backward(&weight.square().sum(Kind::Float))
}

/// Spawns a thread that aborts the group once this thread is blocked, and returns the time of the abort.
fn abort_when_blocked(group: &ProcessGroup) -> JoinHandle<Instant> {
    let aborter = group.clone();
    let blocking = Blocking::of_this_thread();
    std::thread::spawn(move || {
        blocking.wait();
        let began = Instant::now();
        aborter.abort().unwrap();
        began
    })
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
        let took = aborting.join().unwrap().elapsed();
        assert!(took < BEFORE_TIMEOUT, "returned {took:?} after the abort");
        let later = group.all_reduce_sum(&mut one()).unwrap_err();
        assert!(matches!(later, Error::Aborted { .. }), "{later:?}");
        group.abort().unwrap();
        done.wait();
        error
    });
    assert!(
        matches!(errors[0], Error::Aborted { .. }),
        "{:?}",
        errors[0]
    );
    // The peer sees only a closed connection.
    assert!(matches!(errors[1], Error::Failed { .. }), "{:?}", errors[1]);
}

#[test]
fn abort_from_another_thread_ends_a_blocked_backward() {
    let done = Barrier::new(2);
    run(2, |group| {
        let (weight, mut reducer) = reducer(&group);
        two_steps(&weight, &mut reducer);
        if group.rank() == 1 {
            done.wait();
            return;
        }
        let aborting = abort_when_blocked(&group);
        // Rank 1 skips this step.
        let error = step(&weight, &mut reducer).unwrap_err();
        drop(reducer);
        drop(group);
        let took = aborting.join().unwrap().elapsed();
        assert!(
            matches!(
                error,
                Error::Aborted {
                    operation: BACKWARD
                }
            ),
            "{error:?}"
        );
        assert!(
            took < BEFORE_TIMEOUT,
            "returned, and freed its threads, {took:?} after the abort"
        );
        done.wait();
    });
}

#[test]
fn a_collective_takes_no_longer_than_the_timeout() {
    let (store, _) = Store::serve(HOST).unwrap();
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
        assert!(
            took >= Duration::from_millis(400) && took < BEFORE_TIMEOUT,
            "took {took:?}"
        );
    });
}

const STORE_PORT: &str = "C10D_TEST_STORE_PORT";

#[test]
fn a_killed_peer_fails_backward_soon_and_the_process_trains_on() {
    let (store, port) = Store::serve(HOST).unwrap();
    let mut peer = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "failure::the_peer_that_is_killed",
            "--ignored",
            "--nocapture",
        ])
        .env(STORE_PORT, port.to_string())
        .spawn()
        .unwrap();

    let group = join(&store, "generation-1", 0, 2);
    let (weight, mut reducer) = reducer(&group);
    two_steps(&weight, &mut reducer);
    // The peer sleeps after its two steps, so the next step blocks until the peer is killed.
    let blocking = Blocking::of_this_thread();
    let killing = std::thread::spawn(move || {
        blocking.wait();
        let began = Instant::now();
        peer.kill().unwrap();
        peer.wait().unwrap();
        began
    });
    let error = step(&weight, &mut reducer).unwrap_err();
    let took = killing.join().unwrap().elapsed();
    assert!(
        matches!(
            &error,
            Error::Failed {
                operation: BACKWARD,
                ..
            }
        ),
        "{error:?}"
    );
    assert!(took < BEFORE_TIMEOUT, "returned {took:?} after the kill");
    let began = Instant::now();
    drop((reducer, group, store));
    assert!(
        began.elapsed() < BEFORE_TIMEOUT,
        "dropping the group waits for its timeout"
    );

    let sums = run(2, |group| {
        let (weight, mut reducer) = self::reducer(&group);
        step(&weight, &mut reducer).unwrap();
        weight.grad().double_value(&[0])
    });
    assert_eq!(sums, [2.0, 2.0]);
}

#[test]
#[ignore = "the other process of a_killed_peer_fails_backward_soon_and_the_process_trains_on"]
fn the_peer_that_is_killed() {
    let port = std::env::var(STORE_PORT).unwrap().parse().unwrap();
    let store = Store::connect(HOST, port, PATIENCE).unwrap();
    let group = join(&store, "generation-1", 1, 2);
    let (weight, mut reducer) = reducer(&group);
    two_steps(&weight, &mut reducer);
    std::thread::sleep(PATIENCE);
}
