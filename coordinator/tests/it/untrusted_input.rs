//! Checks that invalid configuration is refused with a one-line error, and that no configuration or message
//! causes a panic.

use std::path::PathBuf;
use std::time::Duration;

use coordinator_config::{RunConfig, Sources};
use coordinator_core::event::WorkerId;
use coordinator_core::split::Signature;
use coordinator_core::{Action, Command, Event, Run};
use coordinator_job::run::spec;
use coordinator_server::rpc::convert;
use proptest::prelude::*;
use proptest::sample::Index;
use prost::Message;
use proto::v1;
use v1::worker_message::Message as Up;

fn corpus() -> Vec<Vec<u8>> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/corpus/config");
    let files = std::fs::read_dir(folder).unwrap();
    files
        .map(|file| std::fs::read(file.unwrap().path()).unwrap())
        .collect()
}

fn load(file: &[u8], variable: Option<(&str, String)>) -> Result<RunConfig, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("run.toml");
    std::fs::write(&path, file).unwrap();
    let mut sources = Sources {
        file: Some(path),
        root: directory.path().to_owned(),
        ..Sources::default()
    };
    let variables = variable.map(|(name, value)| (name.into(), value.into()));
    let read = sources.flags.read_variables(variables);
    read.and_then(|()| RunConfig::load(&sources))
        .map(|loaded| loaded.config)
        .map_err(|error| error.to_string())
}

type Damage = Vec<(Index, u8)>;

fn damage() -> impl Strategy<Value = Damage> {
    prop::collection::vec((any::<Index>(), any::<u8>()), 0..6)
}

fn damaged(mut bytes: Vec<u8>, damage: &Damage, keep: f64) -> Vec<u8> {
    for (place, byte) in damage {
        if !bytes.is_empty() {
            let place = place.index(bytes.len());
            bytes[place] = *byte;
        }
    }
    bytes.truncate((bytes.len() as f64 * keep) as usize);
    bytes
}

#[test]
fn the_corpus_is_read_or_refused_in_one_line() {
    for file in corpus() {
        if let Err(message) = load(&file, None) {
            assert!(!message.contains('\n'), "{message}");
        }
    }
}

/// Returns a worker's `Scanned` message for a data set of this size.
pub(super) fn scanned(images: u32, classes: u32, file_size: fn(u32) -> u64) -> Up {
    let file = |at: u32| v1::FileEntry {
        path: format!("class {:04}/image_{at:06}.jpg", at % classes),
        size: file_size(at),
        label: at % classes,
        ..v1::FileEntry::default()
    };
    Up::Scanned(v1::Scanned {
        fingerprint: "f".to_owned(),
        classes: (0..classes).map(|at| format!("class {at:04}")).collect(),
        files: (0..images).map(file).collect(),
        device: "cpu".to_owned(),
        ..Default::default()
    })
}

fn epoch_report() -> Up {
    Up::EpochReport(v1::EpochReport {
        generation: 1,
        epoch: 1,
        loss_sum: 15.0,
        samples: 15,
        validation: vec![v1::ValidationSum {
            chunk: 0,
            losses: vec![1.0; 4],
            top5_correct: 4,
            predicted: vec![0; 4],
            ..v1::ValidationSum::default()
        }],
        phases: None,
        skipped_steps: 1,
        out_of_fold: Some(v1::OutOfFold {
            samples: vec![0],
            sum: None,
        }),
    })
}

fn valid_messages() -> Vec<Up> {
    let position = v1::Position {
        epoch: 1,
        completed: 1,
    };
    vec![
        scanned(20, 2, u64::from),
        Up::Preparing(v1::Preparing { done: 3 }),
        Up::Prepared(v1::Prepared {
            bad: vec![v1::BadFile {
                sample: 1,
                reason: "empty".to_owned(),
            }],
            checksums: vec![1, 0, u64::MAX - 1],
            signatures: vec![vec![7; Signature::BYTES], Vec::new()],
            step_seconds: 1.5,
            original_width: 640,
            original_height: 480,
        }),
        Up::StoreListening(v1::StoreListening {
            generation: 1,
            port: 1,
            host: "node-a".to_owned(),
        }),
        Up::GroupReady(v1::GroupReady { generation: 1 }),
        Up::StepReport(v1::StepReport {
            generation: 1,
            epoch: 1,
            completed: 1,
            samples: 4,
            micro_batch: 1,
            seconds: 0.1,
            loss_sum: 4.0,
            phases: Some(v1::PhaseSeconds::default()),
        }),
        Up::Heartbeat(v1::Heartbeat {
            generation: 1,
            epoch: 1,
            completed: 1,
            phase: v1::Phase::Backward.into(),
            seconds: 0.5,
            gpu: Some(v1::GpuUsage::default()),
        }),
        epoch_report(),
        Up::StateChecksum(v1::StateChecksum {
            generation: 1,
            epoch: 1,
            completed: 1,
            checksum: 7,
        }),
        Up::GenerationAborted(v1::GenerationAborted {
            generation: 1,
            retained: Some(position),
        }),
        Up::Failure(v1::Failure {
            kind: v1::FailureKind::Collective.into(),
            message: "connection closed".to_owned(),
        }),
        Up::Draining(v1::Draining {}),
        Up::Tested(v1::Tested {
            generation: 1,
            sum: None,
        }),
        Up::Finished(v1::Finished {
            generation: 1,
            tested: false,
        }),
    ]
}

fn encoded(message: Up) -> Vec<u8> {
    let message = Some(message);
    v1::WorkerMessage { message }.encode_to_vec()
}

/// Returns a new run with this global batch size, which `workers` workers have joined.
pub(super) fn run_of(batch: usize, workers: u64) -> Run {
    let file =
        format!("data = 'x'\nno-spawn = true\nglobal-batch = {batch}\nepochs = 2\nmax-workers = 2");
    let mut run = Run::new(spec::run_spec(&load(file.as_bytes(), None).unwrap()));
    for worker in 0..workers {
        let event = Event::Joined {
            worker: WorkerId(worker),
            host: "host".to_owned(),
            pid: 100 + worker as u32,
            instance: worker,
            local_rank: None,
        };
        run.step(Duration::ZERO, event);
    }
    run
}

/// Passes an encoded message to the run, and checks that it causes a bounded number of actions.
fn feed(run: &mut Run, now: u64, worker: u64, bytes: &[u8]) -> Vec<Action> {
    let message = v1::WorkerMessage::decode(bytes).unwrap_or_default().message;
    let event = message.and_then(|message| convert::event(WorkerId(worker), "127.0.0.1", message));
    let Some(event) = event else {
        return Vec::new();
    };
    let actions = run.step(Duration::from_millis(now), event);
    assert!(actions.len() < 200, "{} actions", actions.len());
    actions
}

#[test]
fn variables_as_scripts_and_compose_files_write_them_are_read() {
    let refused = std::process::Command::new(env!("CARGO_BIN_EXE_coordinator"))
        .args(["--workers=0", "--data=demo"])
        .env("FINETUNE_RESUME_IF_EXISTS", "1")
        .env("FINETUNE_CONFIG", "")
        .output()
        .unwrap();
    let message = String::from_utf8(refused.stderr).unwrap();
    assert!(message.contains("'0' for '--workers <N>'"), "{message}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn no_configuration_panics(
        which in any::<Index>(), damage in damage(), keep in 0.3..1.2f64,
        variable in "[A-Z_]{0,12}", value in "\\PC{0,12}",
    ) {
        let corpus = corpus();
        let file = damaged(corpus[which.index(corpus.len())].clone(), &damage, keep);
        let variable = format!("FINETUNE_{variable}");
        if let Err(message) = load(&file, Some((&variable, value))) {
            prop_assert!(message.lines().count() == 1, "{}", message);
        }
    }

    /// A run does not panic when corrupted messages, under any worker id, are mixed with those of a correct
    /// worker.
    #[test]
    fn no_message_panics_the_run(
        garbage in prop::collection::vec(
            (any::<Index>(), damage(), 0.5..1.1f64, 0u64..3, 0usize..12), 1..30,
        ),
    ) {
        let mut run = run_of(4, 2);
        for (at, message) in valid_messages().into_iter().enumerate() {
            feed(&mut run, at as u64 * 100, 0, &encoded(message));
            for (which, damage, keep, worker, when) in &garbage {
                if *when == at {
                    let messages = valid_messages();
                    let message = messages[which.index(messages.len())].clone();
                    let bytes = damaged(encoded(message), damage, *keep);
                    feed(&mut run, at as u64 * 100, *worker, &bytes);
                }
            }
            run.step(Duration::from_secs(at as u64), Event::Tick);
        }
    }
}

#[test]
fn a_correct_worker_gets_a_plan() {
    let mut run = run_of(4, 1);
    let actions: Vec<Action> = valid_messages()
        .into_iter()
        .take(5)
        .flat_map(|message| feed(&mut run, 1, 0, &encoded(message)))
        .collect();
    let planned = |action: &Action| matches!(action, Action::Send(_, Command::Plan(_)));
    assert!(actions.iter().any(planned), "{actions:?}");
}
