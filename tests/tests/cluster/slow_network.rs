//! Tests of runs whose ranks are on several hosts: the timing of the network, what follows from it, and compressed
//! gradients. They report a skip if namespaces cannot be created.

use std::process::{Child, Command};

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::network::Network;
use integration_tests::{
    Cause, ENDLESS, Ended, LONGER, NO_TIMEOUTS, Run, SMALL, STEADY, assert_contains,
    assert_succeeded, kill, skip, terminate, words,
};

use crate::cluster::separate_hosts::EXTERNAL;
use crate::training::backbones::{EXACT, pretrained};
use crate::training::sweep;

const COMPRESSED: &[&str] = &["--gradient-compression=bf16"];
/// Two steps in an epoch, or one with a batch of 32.
const FEW_IMAGES: &[&str] = &["--limit-per-class=4"];

/// Starts a coordinator on the first host, which waits for two workers.
fn start(network: &Network, arguments: &[&str]) -> Run {
    let arguments = [&["--workers=2"], EXTERNAL, arguments].concat();
    Run::start_with(&arguments, |command| *command = network.on(0, command))
}

fn join(run: &mut Run, network: &Network, host: usize) -> Child {
    run.join_with(|command| *command = network.on(host, command))
}

/// Returns the `--epochs` flag for the rest of a `stopped` run, which has at least two more epochs. The lower limit lets
/// tests share a baseline, unless their faults come late.
fn last_epoch(stopped: &Ended) -> String {
    format!("--epochs={}", (stopped.epochs().len() + 2).max(6))
}

#[test]
fn compressed_gradients_survive_a_slower_link_a_kill_and_a_resume_bit_for_bit() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    if !network.slow_down(1, 200) {
        return skip("`tc` cannot limit the bandwidth of a link");
    }
    let settings = [STEADY, LONGER, ENDLESS, FEW_IMAGES].concat();
    let mut run = start(
        &network,
        &[
            SMALL,
            &settings,
            COMPRESSED,
            NO_TIMEOUTS,
            &["--min-workers=2"],
        ]
        .concat(),
    );
    let [first, mut killed] = [0, 1].map(|host| join(&mut run, &network, host));
    run.until("an epoch", |run| run.epochs() > 0);
    assert!(network.slow_down(1, 20));
    let epochs = run.epochs();
    run.until("an epoch over the slower link", |run| {
        run.epochs() > epochs + 1
    });
    kill(killed.id());
    killed.wait().unwrap();
    let replacement = join(&mut run, &network, 1);
    run.until("a recovery", |run| !run.events("recovered").is_empty());
    let stopped = run.kill();
    assert_contains(
        &stopped.output,
        &["network: the all-reduce over 2 machines"],
    );
    network.speed_up(1);
    let epochs = last_epoch(&stopped);
    let ended = stopped
        .resume_with(&[&epochs], |command| *command = network.on(0, command))
        .finish();
    assert_succeeded([first, replacement]);
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    ended.assert_said(0, &["speed-up", "times as fast as one"]);
    let settings = [&settings[..], &[&epochs]].concat();
    Baseline::of(&[&settings, COMPRESSED].concat()).assert_within(&ended, EXACT);
    let uncompressed = Baseline::of(&settings);
    assert!(uncompressed.compare(&ended.path()).unwrap().weights > 0.0);
}

#[test]
fn with_compressed_gradients_workers_join_and_leave() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    let mut run = start(
        &network,
        &[
            SMALL,
            ENDLESS,
            FEW_IMAGES,
            COMPRESSED,
            &["--workers=1", "--max-workers=2"],
        ]
        .concat(),
    );
    let first = join(&mut run, &network, 0);
    run.until("an epoch", |run| run.epochs() > 0);
    let second = join(&mut run, &network, 1);
    let trains_with = |run: &Run, ranks: u32| {
        let metrics = integration_tests::read(run.path().join("metrics.jsonl"));
        metrics
            .lines()
            .last()
            .is_some_and(|epoch| epoch.contains(&format!("\"world_size\":{ranks},\"generation")))
    };
    run.until("an epoch of both", |run| trains_with(run, 2));
    terminate(first.id());
    run.until("an epoch of the second", |run| trains_with(run, 1));
    let ended = run.interrupt();
    assert_succeeded([first, second]);
    assert!(ended.events("lost").is_empty(), "{}", ended.output);
    assert_eq!(ended.events("timed").len(), 1);
}

#[test]
fn over_a_very_slow_link_the_auto_recipe_trains_on_one_machine_and_stores_that() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    if !network.slow_down(1, 4) {
        return skip("`tc` cannot limit the bandwidth of a link");
    }
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), "tiny");
    let auto = words(
        "--recipe=auto --candidates=1 --head=random --epochs=2 --global-batch=32 --augment=none",
    );
    let mut run = start(&network, &[SMALL, FEW_IMAGES, &auto, &[&weights]].concat());
    let workers = [1, 0].map(|host| join(&mut run, &network, host));
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    ended.assert_said(
        0,
        &[
            "so each model trains on one machine",
            "training with 1 worker",
        ],
    );
    assert_contains(
        &ended.text("config.toml"),
        &["data-parallel = \"one-machine\""],
    );
    assert_eq!(ended.column("world_size"), [1.0, 1.0]);
    assert_eq!(ended.events("timed").len(), 1);
    assert!(!ended.events("trial").is_empty());
}

#[test]
fn the_auto_recipe_chooses_for_the_network_even_if_it_has_no_trials_to_run() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    if !network.slow_down(1, 4) {
        return skip("`tc` cannot limit the bandwidth of a link");
    }
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), "tiny");
    let given = words(
        "--recipe=auto --freeze=none --epochs=2 --hflip=0 --vflip=0 --global-batch=32 --head=random",
    );
    let mut run = start(&network, &[SMALL, &given, &[&weights]].concat());
    run.until_said("metrics: ");
    let mut run = run
        .kill()
        .resume_with(&[], |command| *command = network.on(0, command));
    let workers = [1, 0].map(|host| join(&mut run, &network, host));
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    ended.assert_said(0, &["so each model trains on one machine"]);
    assert_contains(
        &ended.text("config.toml"),
        &["data-parallel = \"one-machine\"", "gradient-compression = "],
    );
    assert_eq!(ended.column("world_size"), [1.0, 1.0]);
    assert_eq!(ended.events("timed").len(), 1);
    assert!(ended.events("trial").is_empty());
}

/// With `--data-parallel=all`, only the compression is left to choose. The link is so slow that it pays on any processor.
#[test]
fn plain_workers_and_launchers_take_the_compression_that_a_job_without_trials_chooses() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    if !network.slow_down(1, 8) {
        return skip("`tc` cannot limit the bandwidth of a link");
    }
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), "tiny");
    let given = words(
        "--recipe=auto --freeze=none --epochs=1 --hflip=0 --vflip=0 --global-batch=32 --head=random \
         --data-parallel=all --limit-per-class=4",
    );
    let mut run = start(
        &network,
        &[SMALL, NO_TIMEOUTS, &given, &[&weights]].concat(),
    );
    let plain = join(&mut run, &network, 0);
    let launcher = run.join_with(|command| {
        command.arg("--nproc-per-node=1");
        command.env("CUDA_VISIBLE_DEVICES", "");
        *command = network.on(1, command);
    });
    run.until("an epoch or a loss", |run| {
        run.epochs() > 0 || run.lost_workers().count() > 0
    });
    run.lost_workers().assert_are(&[]);
    let ended = run.finish().left_no_process();
    assert_succeeded([plain, launcher]);
    ended.lost_workers().assert_are(&[]);
    ended.assert_said(0, &["so gradients are compressed"]);
    assert_contains(
        &ended.text("config.toml"),
        &["gradient-compression = \"bf16\""],
    );
    assert_eq!(ended.column("world_size"), [2.0]);
    assert!(ended.events("trial").is_empty());
}

#[test]
fn a_sweep_keeps_remote_cpus_busy_and_reports_the_network_of_a_candidate_that_spans_machines() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    let flags = [
        &sweep::arguments("--workers=2 --vary=seed=1 --global-batch=32 --epochs=1"),
        EXTERNAL,
    ]
    .concat();
    let mut run = Run::start_with(&flags, |command| *command = network.on(0, command));
    let workers = [0, 1].map(|host| join(&mut run, &network, host));
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    assert_eq!(ended.column("world_size"), [2.0]);
    assert_contains(
        &ended.output,
        &["candidate 1: network: the all-reduce over 2 machines"],
    );
}

#[test]
fn a_model_on_one_machine_survives_a_kill_and_a_resume_bit_for_bit() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    let settings = [STEADY, LONGER, ENDLESS, FEW_IMAGES].concat();
    let flags = ["--workers=3", "--data-parallel=one-machine"];
    let mut run = start(&network, &[SMALL, &settings, NO_TIMEOUTS, &flags].concat());
    let [first, mut killed, remote] = [0, 0, 1].map(|host| join(&mut run, &network, host));
    run.until("an epoch", |run| run.epochs() > 0);
    kill(killed.id());
    killed.wait().unwrap();
    let replacement = join(&mut run, &network, 0);
    run.until("a recovery", |run| !run.events("recovered").is_empty());
    let stopped = run.kill();
    let epochs = last_epoch(&stopped);
    let ended = stopped
        .resume_with(&[&epochs], |command| *command = network.on(0, command))
        .finish();
    assert_succeeded([first, replacement, remote]);
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    assert!(
        ended.column("world_size").iter().all(|ranks| *ranks == 2.0),
        "{}",
        ended.output
    );
    Baseline::of(&[&settings[..], &[&epochs]].concat()).assert_within(&ended, EXACT);
}

/// Up to 128 images per GPU, one all-reduce lies between two CUDA graphs.
#[test]
fn gpus_on_two_hosts_are_timed_and_compress_as_cpus_do() {
    compare_gpus_with_cpus("--global-batch=16");
}

/// Above 128 images per GPU, the all-reduce overlaps the backward pass.
#[test]
fn gpus_compress_as_cpus_do_during_the_backward_pass() {
    compare_gpus_with_cpus("--global-batch=260 --limit-per-class=34");
}

fn compare_gpus_with_cpus(batches: &str) {
    let (Some(network), Some(gpu)) = (Network::with_hosts(2), FakeGpu::new()) else {
        return;
    };
    let settings = [STEADY, COMPRESSED, &["--epochs=2"], &words(batches)].concat();
    let mut run = start(&network, &[SMALL, &settings, &["--device=cuda"]].concat());
    let workers = [0, 1].map(|host| {
        run.join_with(|command: &mut Command| {
            gpu.prepare_to_compute(command, &host.to_string());
            *command = network.on(host, command);
        })
    });
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    ended.assert_said(0, &["network: the all-reduce over 2 machines", "over NCCL"]);
    assert!(ended.column("one_worker_images_per_second")[0] > 0.0);
    Baseline::of(&settings).assert_within(&ended, 1e-4);
}

/// The two GPUs of the first host train, and the GPU of the second host is a spare.
#[test]
fn a_model_on_one_machine_replays_cuda_graphs_in_mixed_precision() {
    let (Some(network), Some(gpu)) = (Network::with_hosts(2), FakeGpu::new()) else {
        return;
    };
    let flags =
        words("--workers=3 --data-parallel=one-machine --device=cuda --precision=bf16 --epochs=2");
    let mut run = start(&network, &[SMALL, STEADY, &flags].concat());
    let workers = [(0, "0"), (0, "1"), (1, "2")].map(|(host, device)| {
        run.join_with(|command: &mut Command| {
            gpu.prepare_to_compute(command, device);
            command.env("FAKEGPU_TRACE", "1");
            *command = network.on(host, command);
        })
    });
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    ended.assert_said(0, &["over NCCL", "bf16"]);
    assert_eq!(ended.column("world_size"), [2.0, 2.0]);
    let count = |call: &str| gpu.traces().matches(call).count();
    assert!(count("launch graph") > count("instantiate graph"));
}

mod slow {
    use super::*;

    /// The batch is doubled only from 16,000 images on.
    #[test]
    fn a_doubled_batch_is_stored_and_survives_a_kill_and_a_resume_bit_for_bit() {
        let Some(network) = Network::with_hosts(2) else {
            return;
        };
        if !network.slow_down(1, 100) {
            return skip("`tc` cannot limit the bandwidth of a link");
        }
        let (folder, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(0));
        for number in 0..16_000 {
            let class = folder.path().join(format!("data/{}", number % 2));
            std::fs::create_dir_all(&class).unwrap();
            let pixels = std::iter::repeat_with(|| random.u8(..)).take(64);
            let file = Vec::from_iter("P5 8 8 255\n".bytes().chain(pixels));
            std::fs::write(class.join(format!("{number}.pgm")), file).unwrap();
        }
        let flags = format!(
            "{} {} --recipe=auto --candidates=1 --model=tiny --image-size=32 --head=random --augment=none --epochs=2 \
             --data-parallel=all --min-workers=2 --device=cpu --threads-per-worker=1 --precision=fp32",
            integration_tests::flag("data", folder.path().join("data")),
            pretrained(folder.path(), "tiny"),
        );
        let train = |is_disturbed: bool| {
            let mut run = start(&network, &[&words(&flags), NO_TIMEOUTS].concat());
            let [first, mut second] = [0, 1].map(|host| join(&mut run, &network, host));
            run.until("an epoch", |run| run.epochs() > 0);
            if is_disturbed {
                kill(second.id());
                second.wait().unwrap();
                second = join(&mut run, &network, 1);
                run.until("a recovery", |run| !run.events("recovered").is_empty());
                run = run
                    .kill()
                    .resume_with(&[], |command| *command = network.on(0, command));
            }
            let ended = run.finish();
            assert_succeeded([first, second]);
            ended
        };
        let undisturbed = train(false);
        undisturbed.assert_said(0, &["a shared model gets twice the batch"]);
        assert_contains(&undisturbed.text("config.toml"), &["global-batch = 64"]);
        Baseline::from(&undisturbed).assert_within(&train(true), EXACT);
    }
}
