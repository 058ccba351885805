//! GPU checks that inject faults: killed processes, device errors, and lost or hung ranks on one or two GPUs.

use std::process::Command;
use std::time::{Duration, Instant};

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::fault::{Stopwatch, kill_and_recover, steps_lost};
use integration_tests::injection_point::LOGS;
use integration_tests::{
    Cause, Ended, METRICS, Run, SMALL, STEADY, assert_lacks, kill, pause, unpause,
};

use crate::report::Seen;
use crate::runs::{LOSSES, apart, ended_well, steady_with};
use crate::setting::{Setting, Waits};

/// An epoch may take milliseconds, so a run with faults has this flag, and the check stops it.
const ENDLESS: &str = "--epochs=100000";

/// Switches off TF32, whose rounding depends on the algorithms that cuDNN chooses.
fn without_tf32(command: &mut Command) -> &mut Command {
    command.env("NVIDIA_TF32_OVERRIDE", "0")
}

/// Starts a run with short epochs, and with a learning rate at which rounding errors do not grow.
fn comparable(setting: &Setting, gpu: &FakeGpu, visible: &str, arguments: &[&str]) -> Run {
    let calm = ["--limit-per-class=40", "--layer-lr=uniform=1e-6"];
    let arguments = [setting.pick(&calm[..], &[]), arguments].concat();
    steady_with(setting, gpu, visible, &arguments, |command| {
        without_tf32(command);
    })
}

/// Checks the losses of a [`comparable`] run against those of one rank without faults.
fn compare_losses(setting: &Setting, seen: &mut Seen, ended: &Ended) {
    let epochs = format!("--epochs={}", ended.epochs().len());
    let expected =
        (!setting.dry).then(|| ended_well(comparable(setting, &FakeGpu::real(), "0", &[&epochs])));
    let apart = apart(ended, expected.as_ref(), LOSSES);
    seen.add("epochs", ended.epochs().len());
    seen.figure("losses differ by", apart);
    assert!(apart <= 1e-3, "losses differ by {apart}");
}

fn train_further(run: &mut Run, epochs: usize) {
    let least = run.epochs() + epochs;
    run.until("an epoch", |run| run.epochs() >= least);
}

/// Interrupts a run, and checks that no process called `std::terminate`.
fn stopped_well(run: Run) -> Ended {
    let stopped = run.interrupt().left_no_process();
    assert_lacks(&stopped.said(), &["terminate called"]);
    stopped
}

pub(crate) fn one_worker(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = &setting.gpu()?;
    let prepare = |command: &mut Command| gpu.prepare(without_tf32(command), "0");
    let mut run = comparable(setting, gpu, "0", &[ENDLESS]);
    train_further(&mut run, 2);
    let worker = run.workers()[0];
    let of_worker = kill_and_recover(&mut run, worker).0;
    seen.figure("after the worker, s", of_worker);

    train_further(&mut run, 2);
    let watch = Stopwatch::start(&run);
    let mut run = run.kill().resume_with(&[], prepare);
    let of_coordinator = watch.stop(&mut run);
    seen.figure("after the coordinator, s", of_coordinator);

    train_further(&mut run, 2);
    let stopped = run.interrupt().left_no_process();
    let epochs = stopped.epochs().len() + 2;
    let ended = ended_well(stopped.resume_with(&[&format!("--epochs={epochs}")], prepare));
    assert_eq!(ended.epochs().len(), epochs, "the number of epochs");
    compare_losses(setting, seen, &ended);
    assert!(
        setting.dry || of_worker.max(of_coordinator) < 15.0,
        "a recovery takes too long"
    );
    Ok(())
}

pub(crate) fn out_of_memory(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.gpu()?;
    // These settings need over 500 GiB, and the fixed micro-batch size rules out gradient accumulation.
    let absurd = [
        "--data=demo",
        "--limit-per-class=100",
        "--image-size=896",
        "--global-batch=800",
        "--micro-batch=800",
        "--precision=fp32",
    ];
    let dry = [SMALL, STEADY].concat();
    let one_gpu = ["--workers=1", "--device=cuda"];
    let arguments = [setting.pick(&absurd[..], &dry), METRICS, &one_gpu].concat();
    let run = Run::start_with(&arguments, |command| {
        gpu.prepare(command, "0");
        if setting.dry {
            command.env("FAKEGPU_OUT_OF_MEMORY_AFTER", "max_pool_forward");
        }
    });
    let ended = run.wait().left_no_process();
    let advice = "out of memory: a smaller --micro-batch or --global-batch, or more workers";
    let said = ended.output.lines().find(|line| line.contains(advice));
    seen.add("exit code", ended.code);
    let recoveries = ended.events("recovered").len();
    seen.add("recoveries", recoveries);
    assert!(said.is_some(), "no advice: {}", ended.output);
    assert_ne!(ended.code, 0, "the exit code");
    assert!(recoveries == 0, "it starts again: {}", ended.output);
    Ok(())
}

pub(crate) fn sticky(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let shared = setting.shared()?;
    let mut run = comparable(setting, &shared, "0", &[ENDLESS]);
    train_further(&mut run, 1);
    let broken = run.workers()[0];
    shared.break_gpu_of(broken);
    run.until("a recovery", |run| !run.events("recovered").is_empty());
    let seconds = run.events("recovered")[0]["seconds"].as_f64();
    seen.figure("recovered in, s", seconds.unwrap_or(f64::NAN));
    assert!(
        !run.workers().contains(&broken),
        "the worker was not replaced"
    );
    train_further(&mut run, 2);
    // The broken process may print "terminate called", so the logs are not checked for it.
    run.interrupt()
        .left_no_process()
        .lost_workers()
        .assert_are(&[Cause::Device]);
    Ok(())
}

/// A collective timeout shorter than the roughly 5 s after which the coordinator considers a session lost.
const TIMEOUT: &str = "--collective-timeout=3";
const TIMEOUT_SECONDS: f64 = 3.0;
/// If no collective has timed out this long after a rank was suspended, none was running, and the check tries again.
const RETRY_AFTER: Duration = Duration::from_secs(15);

/// Waits for both workers, and returns the pids of local ranks 0 and 1.
fn both(run: &mut Run) -> [u32; 2] {
    run.until("two workers", |run| run.workers().len() == 2);
    let workers = run.workers();
    [workers[0], workers[1]]
}

/// Suspends local rank 1 until rank 0's collective times out. Returns its pid, and the seconds until the timeout.
fn hang(run: &mut Run) -> (u32, f64) {
    const REASON: &str = "an NCCL collective timed out";
    let timeouts = |run: &Run| run.log(0).matches(REASON).count();
    let recoveries = |run: &Run| run.events("recovered").len();
    loop {
        let [_, other] = both(run);
        // Just after a step, another one is likely to follow.
        let steps = run.steps();
        run.until("a step", |run| run.steps() > steps);
        let (before, began) = ((timeouts(run), recoveries(run)), Instant::now());
        pause(other);
        run.until(REASON, |run| {
            (timeouts(run), recoveries(run)) != before || began.elapsed() > RETRY_AFTER
        });
        if timeouts(run) > before.0 {
            return (other, began.elapsed().as_secs_f64());
        }
        // During validation and between epochs, rank 0 is in no collective. Whether the coordinator has replaced
        // rank 1 by now depends on `--grace`.
        let steps = run.steps();
        unpause(other);
        run.until("a step", |run| run.steps() > steps);
    }
}

/// Lets local rank 1 [`hang`], then kills it. Returns the seconds until the timeout, and the recovery's seconds and lost
/// steps.
fn hang_and_recover(run: &mut Run) -> (f64, (f64, u64)) {
    let known = run.events("recovered").len();
    let (other, waited) = hang(run);
    let (seconds, _) = kill_and_recover(run, other);
    (waited, (seconds, steps_lost(&run.path(), known)))
}

/// Lets two ranks train for an epoch, and kills one. Returns the pid of the survivor, the seconds until the next step and
/// the number of lost steps.
fn kill_one_of_two(run: &mut Run, seen: &mut Seen) -> (u32, f64, u64) {
    train_further(run, 1);
    let [survivor, other] = both(run);
    let (seconds, lost) = kill_and_recover(run, other);
    seen.figure("after SIGKILL, s", seconds);
    train_further(run, 1);
    (survivor, seconds, lost)
}

/// Ends a run of two ranks after its faults, and checks that they have done no harm.
fn judge_two_ranks(setting: &Setting, seen: &mut Seen, mut run: Run, survivor: u32, lost: u64) {
    train_further(&mut run, 1);
    assert_eq!(both(&mut run)[0], survivor, "the survivor was replaced");
    let ended = stopped_well(run);
    seen.add("steps lost", lost);
    assert_eq!(lost, 0, "steps lost");
    let sizes = ended.column("world_size");
    assert!(sizes.iter().all(|size| *size == 2.0), "ranks: {sizes:?}");
    compare_losses(setting, seen, &ended);
}

pub(crate) fn two_ranks_over_real_nccl(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let shared = setting.shared_as_hosts()?;
    let mut run = comparable(setting, &shared, "0,0", &[ENDLESS, "--min-workers=2"]);
    let (survivor, _, lost) = kill_one_of_two(&mut run, seen);
    judge_two_ranks(setting, seen, run, survivor, lost);
    Ok(())
}

pub(crate) fn two_ranks(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let shared = setting.shared()?;
    let mut run = comparable(
        setting,
        &shared,
        "0,0",
        &[ENDLESS, "--min-workers=2", TIMEOUT],
    );
    let (survivor, seconds, lost) = kill_one_of_two(&mut run, seen);
    let (waited, (_, also_lost)) = hang_and_recover(&mut run);
    seen.figure("error of a hang, s", waited);
    judge_two_ranks(setting, seen, run, survivor, lost + also_lost);
    if setting.dry {
        return Ok(());
    }
    assert!(seconds < 10.0, "{:.1} s after SIGKILL", seconds);
    // Allow for a step that had just begun, and for NCCL's watchdog, which looks once a second.
    assert!(
        waited <= TIMEOUT_SECONDS + 2.0,
        "a hang ends after {waited:.1} s"
    );
    Ok(())
}

/// A function that injects a fault, and returns the recovery time in seconds and the number of lost steps.
type Inject = fn(&mut Run) -> (f64, u64);

pub(crate) fn two_gpus(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.two_gpus()?;
    let switches = setting.pick(&["0", "1"][..], &["0"]);
    for switch in switches {
        let prepare = |command: &mut Command| {
            gpu.prepare_to_compute(command, "0,1");
            command
                .env("NCCL_NVLS_ENABLE", switch)
                .env("RUST_LOG", LOGS);
        };
        // Adam would shrink a wrong gradient to the size of a right one.
        let start = |epochs: &str| {
            let flags = [epochs, "--optimizer=sgd", "--min-workers=2", TIMEOUT];
            steady_with(setting, &gpu, "0,1", &flags, prepare)
        };
        let mut run = start(ENDLESS);
        run.until("an epoch", |run| run.epochs() >= 1);
        let [survivor, _] = both(&mut run);
        let times = setting.pick(10, 1);
        let mut slowest: f64 = 0.0;
        let mut lost = 0;
        // A dry run injects only two kinds, since the fake GPU tests cover the others.
        let all: &[Inject] = &[killed, paused, killed_during_set_up, hung];
        let faults = setting.pick(all, &all[..2]);
        for fault in faults {
            for _ in 0..times {
                let (seconds, steps_lost) = fault(&mut run);
                slowest = slowest.max(seconds);
                lost += steps_lost;
                assert_eq!(both(&mut run)[0], survivor, "the survivor was replaced");
                std::thread::sleep(Duration::from_millis(500));
            }
        }
        seen.figure(format!("NVLS {switch}: slowest recovery, s"), slowest);
        seen.add(format!("NVLS {switch}: steps lost"), lost);
        assert_eq!(lost, 0, "steps lost");
        let stopped = stopped_well(run);

        let epochs = format!("--epochs={}", stopped.epochs().len() + 2);
        let disturbed = ended_well(stopped.resume_with(&[&epochs], prepare));
        let undisturbed = ended_well(start(&epochs));
        // cuDNN does not repeat its results exactly, so a second undisturbed run shows how far they may differ.
        let noise = undisturbed.state_distance(&ended_well(start(&epochs)));
        let distance = undisturbed.state_distance(&disturbed);
        seen.add(
            format!("NVLS {switch}: weights differ by"),
            format!("{distance:e}"),
        );
        seen.add(
            format!("NVLS {switch}: without faults, by"),
            format!("{noise:e}"),
        );
        assert!(
            distance <= (10.0 * noise).max(setting.pick(1e-6, 0.0)),
            "the weights differ by {distance:e}, and those of two undisturbed runs by {noise:e}"
        );
    }
    Ok(())
}

fn killed(run: &mut Run) -> (f64, u64) {
    let [_, other] = both(run);
    kill_and_recover(run, other)
}

/// Lets rank 1 continue after rank 0 has timed out and aborted. Its collective may then end with wrong data.
fn paused(run: &mut Run) -> (f64, u64) {
    let known = run.events("recovered").len();
    let (other, _) = hang(run);
    let continued = Instant::now();
    unpause(other);
    run.until("a recovery", |run| run.events("recovered").len() > known);
    (
        continued.elapsed().as_secs_f64(),
        steps_lost(&run.path(), known),
    )
}

fn hung(run: &mut Run) -> (f64, u64) {
    hang_and_recover(run).1
}

/// Kills rank 1, then kills its replacement while it is joining the process group.
fn killed_during_set_up(run: &mut Run) -> (f64, u64) {
    let [_, other] = both(run);
    let count = |run: &Run| run.log(1).matches("phase=Forming").count();
    let before = count(run);
    kill(other);
    run.until("a replacement that joins the group", |run| {
        count(run) > before
    });
    killed(run)
}
