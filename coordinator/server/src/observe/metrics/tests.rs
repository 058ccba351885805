//! Tests that metric names follow the conventions, that series exist at startup, and that facts update them.

use coordinator_core::Fact;
use coordinator_core::early_stopping::{Best, EarlyStoppingState};
use coordinator_core::event::{
    BadFile, FinishedEpoch, Location, LossCause, Phases, Position, StepReport, StopReason,
};
use coordinator_core::plan::{Plan, Subject, Task};
use prometheus::TextEncoder;
use rundir::record::{JournalEntry, RunRecord};
use scoring::{Metric, Objective};

use super::*;
use crate::observe::fixture::{group, member, report, run_without_classes};
use crate::observe::view::RunView;

fn config() -> RunConfig {
    let flags = "data = 'demo'\npretrained = 'none'\nmodel = 'resnet18'\nworkers = 2\npatience = 3";
    RunConfig::with(flags).unwrap().config
}

/// Returns the metrics and the view of a new run after `facts`.
fn after(facts: &[Fact]) -> (Registry, Metrics, RunView) {
    let registry = Registry::new();
    let metrics = Metrics::new(&registry, &config()).unwrap();
    let mut view = RunView::new(15, 2, RunRecord::default());
    metrics.show_scores(&view);
    for fact in facts {
        apply(&metrics, &mut view, fact);
    }
    (registry, metrics, view)
}

fn scrape(registry: &Registry) -> Vec<String> {
    let text = TextEncoder::new()
        .encode_to_string(&registry.gather())
        .unwrap();
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .map(str::to_owned)
        .collect()
}

fn expect(lines: &[String], expected: &[&str]) {
    for expected in expected {
        assert!(
            lines.iter().any(|line| line == expected),
            "{expected} is missing in {lines:#?}"
        );
    }
}

#[test]
fn names_obey_the_conventions() {
    for spec in TABLE {
        let name = spec.name;
        let words = |text: &str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        assert!(words(name), "{name}");
        assert!(spec.labels.iter().all(|label| words(label)), "{name}");
        let is_counter = spec.kind == Kind::Counter;
        assert_eq!(name.ends_with("_total"), is_counter, "{name}");
        if name.contains("duration") || name.contains("timestamp") {
            assert!(name.ends_with("_seconds"), "{name}");
        }
        for wrong in ["_ms", "_s", "_percent", "_millis"] {
            assert!(!name.ends_with(wrong), "{name}");
        }
        assert!(!name.starts_with(PREFIX), "{name}");
        assert!(spec.help.ends_with('.'), "{name}");
    }
}

#[test]
fn every_series_exists_before_anything_happens() {
    let (registry, ..) = after(&[]);
    let mut plan = Plan::default();
    plan.require(Subject::Model, [Task::Training]);
    let mut families = registry.gather();
    families.extend(stage_families(&plan).unwrap());
    // The labels of `worker_info` are unknown until a process group has formed. `validation_score` is for other tasks,
    // the series of candidates are for a study, and those of GPUs need one.
    let later = |spec: &&MetricSpec| {
        ["worker_info", "validation_score"].contains(&spec.name)
            || spec.name.starts_with("candidate")
            || spec.name.starts_with("gpu_")
    };
    for spec in TABLE.iter().filter(|spec| !later(spec)) {
        let name = spec.full_name();
        let family = families.iter().find(|family| family.name() == name);
        let family = family.unwrap_or_else(|| panic!("{name} has no series"));
        for series in family.get_metric() {
            let mut labels = Vec::from_iter(series.get_label().iter().map(|label| label.name()));
            let mut expected = spec.labels.to_vec();
            labels.sort_unstable();
            expected.sort_unstable();
            assert_eq!(labels, expected, "{name}");
        }
    }
    assert_eq!(families.len(), TABLE.len() - 10);

    let lines = scrape(&registry);
    let expected = [
        "finetune_run_state{state=\"waiting\"} 1",
        "finetune_stop_reason_info{reason=\"patience\"} 0",
        "finetune_loss{split=\"validation\"} NaN",
        "finetune_workers{state=\"expected\"} 2",
        "finetune_phase_duration_seconds_bucket{phase=\"validation\",rank=\"0\",le=\"16.384\"} 0",
        "finetune_early_stop_patience_epochs 3",
    ];
    expect(&lines, &expected);
}

/// The expected samples of a two-rank run that has validated its second epoch and lost a worker.
const SHOWN: &[&str] = &[
    "finetune_run_state{state=\"waiting\"} 0",
    "finetune_run_state{state=\"validating\"} 1",
    "finetune_epoch 2",
    "finetune_batch_share_ratio{rank=\"0\"} 0.75",
    "finetune_batch_share_ratio{rank=\"1\"} 0.25",
    "finetune_learning_rate{group=\"fc\"} 0.001",
    "finetune_steps_total 1",
    "finetune_samples_total{split=\"train\"} 48",
    "finetune_samples_total{split=\"validation\"} 20",
    "finetune_step_duration_seconds_sum{rank=\"1\"} 0.5",
    "finetune_phase_duration_seconds_sum{phase=\"forward_backward\",rank=\"1\"} 0.25",
    "finetune_phase_duration_seconds_sum{phase=\"allreduce_wait\",rank=\"1\"} 0.125",
    "finetune_phase_duration_seconds_count{phase=\"validation\",rank=\"1\"} 1",
    "finetune_phase_duration_seconds_sum{phase=\"validation\",rank=\"1\"} 2",
    "finetune_loss{split=\"train\"} 0.75",
    "finetune_loss{split=\"validation\"} 0.5",
    "finetune_accuracy_ratio{split=\"validation\"} 0.875",
    "finetune_top_five_accuracy_ratio{split=\"validation\"} 1",
    "finetune_best_epoch 1",
    "finetune_best_validation_loss 0.25",
    "finetune_early_stop_wait_epochs 1",
    "finetune_workers{state=\"lost\"} 1",
    "finetune_workers_lost_total 1",
    "finetune_generation 2",
    "finetune_worker_info{device=\"cuda:0\",gpu_uuid=\"GPU-b\",host=\"b\",rank=\"1\"} 1",
    "finetune_worker_last_heartbeat_timestamp_seconds{rank=\"1\"} 1002",
    "finetune_epoch_steps 7",
    "finetune_epoch_steps_target 7",
    "finetune_checkpoint_lag_steps 14",
    "finetune_recovery_duration_seconds_sum{cause=\"worker_died\"} 1.5",
    "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Upload\",\
     grpc_service=\"trainer.v1.Trainer\",grpc_type=\"client_stream\"} 1",
    "grpc_server_handling_seconds_sum{grpc_method=\"Upload\",\
     grpc_service=\"trainer.v1.Trainer\",grpc_type=\"client_stream\"} 0.25",
    "finetune_driver_queue_length 4",
    "finetune_driver_events_total 1",
    "finetune_driver_busy_seconds_total 0.5",
    "finetune_decode_errors_total 1",
    "finetune_stop_reason_info{reason=\"patience\"} 1",
];

const PHASES: Phases = Phases {
    data_wait: 0.0,
    forward_backward: 0.25,
    allreduce_wait: 0.125,
    optimizer: 0.0625,
    validation: 2.0,
};

fn facts_of_a_run() -> Vec<Fact> {
    let path = "a/1.jpg".to_owned();
    let error = "empty".to_owned();
    let mut confusion = scoring::Confusion::new(2);
    (0..20).for_each(|at| confusion.add(at % 2, 0));
    let epoch = FinishedEpoch {
        epoch: 2,
        validation_loss: 0.5,
        scores: [(Metric::Accuracy, 0.875), (Metric::Top5Accuracy, 1.0)].into(),
        ..FinishedEpoch::default()
    };
    // This is the last of the epoch's 7 steps.
    let step = |rank| {
        let report = StepReport {
            seconds: 0.5,
            phases: PHASES,
            ..report(2, 7, 24, 18.0)
        };
        Fact::Step { rank, report }
    };
    let best = Some(Best {
        epoch: 1,
        loss: 0.25,
    });
    vec![
        Fact::BadFiles(vec![BadFile { path, error }]),
        group(2, &["a", "b"]),
        Fact::Recovered {
            cause: OutageCause::WorkerDied,
            broken: None,
            generation: 2,
            position: Position::start_of(2),
            world_size: 2,
            seconds: 1.5,
            steps_lost: 0,
        },
        Fact::EpochStarted {
            epoch: 2,
            epochs: 15,
            completed: 0,
            steps: 7,
            world_size: 2,
            slices: vec![3, 1],
            lrs: [("stem", 0.0), ("fc", 1e-3)].into_iter().collect(),
        },
        step(0),
        step(1),
        Fact::EpochEnded {
            epoch,
            breakdown: Box::new(scoring::Evaluation::from(confusion).into()),
            ranks: vec![PHASES; 2],
            stopping: EarlyStoppingState { best, wait: 1 },
        },
        Fact::Lost {
            member: member(1, Some(1)),
            location: Location::Ending,
            cause: LossCause::SessionBroke,
        },
    ]
}

fn apply(metrics: &Metrics, view: &mut RunView, fact: &Fact) {
    if let Some(entry) = JournalEntry::of(fact) {
        metrics.happened(&entry);
    }
    view.apply(fact);
    metrics.update(fact, view);
}

#[test]
fn facts_reach_their_series_and_add_none() {
    let before = scrape(&after(&[]).0).len();
    let (registry, metrics, mut view) = after(&facts_of_a_run());
    // A counted step has its loss before the gauges are refreshed.
    let loss = "finetune_loss{split=\"train\"} 0.75";
    expect(&scrape(&registry), &["finetune_steps_total 1", loss]);
    metrics.show(&view);
    metrics.set_workers(WorkerState::Lost, 1);
    metrics.heard(1, 1002.0);
    metrics.record_rpc(Method::Upload, Code::Ok, 0.25);
    metrics.record_driver_work(1, 0.5, 4);
    metrics.set_stop_reason(StopReason::Patience.label());
    let lines = scrape(&registry);
    // Only the two `worker_info` series are new, because their labels were unknown at startup.
    assert_eq!(lines.len(), before + 2);
    expect(&lines, SHOWN);
    view.apply(&Fact::RolledBack {
        position: Position::start_of(1),
        stopping: EarlyStoppingState::default(),
    });
    metrics.show(&view);
    let best = ["finetune_best_epoch 0", "finetune_best_validation_loss NaN"];
    expect(&scrape(&registry), &best);
}

#[test]
fn the_speed_up_is_relative_to_the_timed_worker() {
    let mut facts = facts_of_a_run();
    expect(&scrape(&after(&facts).0), &["finetune_speedup_ratio NaN"]);
    for fact in &mut facts {
        if let Fact::EpochEnded { epoch, .. } = fact {
            (epoch.world_size, epoch.phases) = (8, PHASES);
            (epoch.images_per_second, epoch.one_worker_images_per_second) = (30.0, Some(20.0));
        }
    }
    expect(&scrape(&after(&facts).0), &["finetune_speedup_ratio 1.5"]);
}

#[test]
fn a_rank_that_is_gone_takes_its_series_with_it() {
    let (registry, metrics, _) = after(&[]);
    let of_rank = |rank: &str| {
        let label = format!("rank=\"{rank}\"");
        let lines = scrape(&registry);
        lines.iter().filter(|line| line.contains(&label)).count()
    };
    let form = |generation, hosts: &[&str]| {
        let mut view = RunView::new(15, 2, RunRecord::default());
        apply(&metrics, &mut view, &group(generation, hosts));
        ["0", "1", "2"].map(of_rank)
    };
    let [each, ..] = form(1, &["a", "b", "c"]);
    assert!(each > 0);
    assert_eq!(form(1, &["a", "b", "c"]), [each, each, each]);
    assert_eq!(form(2, &["c"]), [each, 0, 0]);
    let lines = scrape(&registry);
    let retained = lines.iter().filter(|line| line.contains("GPU-"));
    assert_eq!(retained.count(), 1, "{lines:#?}");
    assert_eq!(form(3, &["c", "a"]), [each, each, 0]);
}

#[test]
fn a_regression_exports_its_errors_and_no_accuracy() {
    let registry = Registry::new();
    let metrics = Metrics::new(&registry, &config()).unwrap();
    metrics.show(&run_without_classes(Objective::Regression));
    let lines = scrape(&registry);
    expect(
        &lines,
        &[
            "finetune_validation_score{metric=\"mae\"} 1.25",
            "finetune_validation_score{metric=\"r2\"} -8",
        ],
    );
    assert!(!lines.concat().contains("accuracy"));
}

/// Returns the metrics of a study, and a function that scrapes it while it shows a candidate.
fn study() -> (Metrics, impl Fn(Option<&Registry>) -> Vec<String>) {
    let (job, metrics, _) = after(&[]);
    let (shown, candidate) = tokio::sync::watch::channel(None);
    let served = Registry::new();
    let collector = StudyCollector { job, candidate };
    served.register(Box::new(collector)).unwrap();
    let scrape_with = move |candidate: Option<&Registry>| {
        shown.send_replace(candidate.cloned());
        scrape(&served)
    };
    (metrics, scrape_with)
}

fn candidate_after(job: &Metrics, facts: &[Fact]) -> (Registry, Metrics) {
    let (registry, metrics) = job.of_run(&config(), true).unwrap();
    let mut view = RunView::new(15, 2, RunRecord::default());
    for fact in facts {
        apply(&metrics, &mut view, fact);
    }
    (registry, metrics)
}

fn lacks_training_loss(lines: &[String]) -> bool {
    let is_loss = |line: &String| line.starts_with("finetune_loss{split=\"train\"}");
    !lines.iter().any(is_loss)
}

#[test]
fn counters_and_histograms_add_up_all_runs_of_a_job() {
    let (job, scrape_with) = study();
    let (first, _) = candidate_after(&job, &facts_of_a_run());
    let (second, _) = candidate_after(&job, &facts_of_a_run());
    let (new, _) = candidate_after(&job, &[group(1, &["alone"])]);
    let sums = [
        "finetune_steps_total 2",
        "finetune_step_duration_seconds_count{rank=\"1\"} 2",
    ];
    for shown in [Some(&first), Some(&second), Some(&new), None] {
        expect(&scrape_with(shown), &sums);
    }
    let (last_run, _) = job.of_run(&config(), true).unwrap();
    expect(&scrape(&last_run), &sums);
    assert!(lacks_training_loss(&scrape(&last_run)));
}

#[test]
fn a_candidate_that_fails_or_diverges_is_not_the_job() {
    let (job, scrape_with) = study();
    let (registry, candidate) = candidate_after(&job, &facts_of_a_run());
    let loss = "finetune_loss{split=\"train\"} 0.75";
    expect(&scrape_with(Some(&registry)), &[loss]);
    set(&candidate.series.loss, &[TRAIN], f64::INFINITY);
    candidate.set_stop_reason(StopReason::NonFiniteLoss.label());
    candidate.set_run_state(RunState::Failed);
    job.show_study_state(&[RunState::Failed, RunState::Training]);
    let lines = scrape_with(Some(&registry));
    let healthy = [
        "finetune_run_state{state=\"failed\"} 0",
        "finetune_run_state{state=\"training\"} 1",
        "finetune_stop_reason_info{reason=\"non_finite_loss\"} 0",
    ];
    expect(&lines, &healthy);
    assert!(lacks_training_loss(&lines) && lacks_training_loss(&scrape_with(None)));
    job.show_study_state(&[RunState::Failed]);
    expect(&scrape_with(Some(&registry)), &healthy[..1]);
}
