//! Tests of the console's messages, and of its output to a pipe.

use coordinator_core::Fact;
use coordinator_core::event::{Location, LossCause, StopReason, TestFigures};
use coordinator_core::search::{Choice, Trial, TrialKind, TrialResult, TrialScore};
use coordinator_core::study::RETURN_TIME;
use report::assessment::Assessment;
use report::timing::{SpeedUp, StepTime};
use rundir::record::{JournalEntry, JournalLine};
use rundir::study::{CandidateRecord, CandidateResult, Figures, StudyRecord};
use scoring::{Breakdown, Confusion, Evaluation, Metric};

use super::*;
use crate::assert_contains;
use crate::observe::fixture::{member, run_without_classes};
use crate::observe::view::RunView;

fn display(out: impl Write + Send + 'static) -> Progress {
    let screen = MultiProgress::with_draw_target(ProgressDrawTarget::hidden());
    Progress::with(Out::Text(Box::new(out)), screen).unwrap()
}

fn view(step: u64) -> CompletedStep {
    CompletedStep {
        epoch: 2,
        epochs: 15,
        step,
        steps: 50,
        made: step,
        loss: 0.43215,
        images_per_second: 12.55,
        elapsed: 10.0,
        samples: 0,
    }
}

fn row(epoch: u32) -> FinishedEpoch {
    FinishedEpoch {
        epoch,
        train_loss: 1.5,
        validation_loss: 0.25,
        scores: [(Metric::Accuracy, 0.9512)].into(),
        images_per_second: 123.45,
        seconds: 65.0,
        ..FinishedEpoch::default()
    }
}

#[test]
fn what_goes_on_is_told_with_what_is_left_of_the_run_or_with_its_time() {
    let activity = Activity::step(&view(10), Some(60.0));
    let line = "epoch 2/15, step 10/50 [=       ]  loss 0.432  12.6 images/s  up to 13:40 left";
    assert_eq!(activity.text(true), line);
    assert_eq!(activity.text(false), line.replace(" [=       ]", ""));
    // Before the first epoch ends, the estimate uses the current pace: 40 + 13 × 50 seconds.
    let text = Activity::step(&view(10), None).text(true);
    assert!(text.ends_with("  up to 11:30 left"), "{text}");
    // After a recovery in mid-epoch, the pace is still one second per step.
    let recovered = CompletedStep {
        step: 40,
        ..view(10)
    };
    let text = Activity::step(&recovered, None).text(true);
    assert!(text.ends_with("  up to 11:00 left"), "{text}");
    let mut first = Activity::step(&view(0), None);
    first.began = Instant::now().checked_sub(Duration::from_secs(60)).unwrap();
    let text = first.text(true);
    let is_in_second_minute = text.contains("images/s  1:") && text.ends_with(" so far");
    assert!(is_in_second_minute, "{text}");
}

#[test]
fn lines_say_what_happens() {
    let row = row(10);

    assert_eq!(
        format::sentence(Objective::SingleLabel, &row, 15, true),
        "epoch 10/15: training loss 1.5000, validation loss 0.2500, accuracy 95.12%, \
             123.5 images/s, 1 min 05 s, the best so far",
    );
    assert_eq!(
        format::heading(scoring::Metric::Accuracy),
        "  epoch  train loss    val loss  accuracy   images/s          time",
    );
    assert_eq!(
        format::row(Objective::SingleLabel, &row, 15, true),
        "  10/15      1.5000      0.2500    95.12%      123.5    1 min 05 s  best so far",
    );

    // The Ctrl-C hint is omitted from logs.
    assert!(format::stopping(false).contains("Ctrl-C"));
    assert!(!format::stopping(true).contains("Ctrl-C"));
}

#[test]
fn a_loss_that_rose_is_not_the_best_so_far() {
    let epochs =
        [(1, 0.5), (2, 0.7), (3, 0.6), (4, 0.4)].map(|(epoch, validation_loss)| FinishedEpoch {
            validation_loss,
            ..row(epoch)
        });
    let marks = [0, 1, 2, 3].map(|last| apply::is_unbeaten(&epochs[last], &epochs[..=last]));
    assert_eq!(marks, [true, false, false, true]);
}

#[test]
fn the_clock_moves_while_a_step_is_long() {
    let (pipe, writer) = io::pipe().unwrap();
    let mut progress = display(writer);
    progress.counted("decoding images", 0, 0);
    make_due(&mut progress);
    progress.tick();
    progress.counted("decoding images", 400, 400);
    progress.epoch_started(1, 15, 0, 4);
    for _ in 0..2 {
        make_due(&mut progress);
        progress.tick();
    }
    progress.step(&view(50));
    make_due(&mut progress);
    progress.tick();
    drop(progress);
    let text = io::read_to_string(pipe).unwrap();
    assert_eq!(
        text.lines().collect::<Vec<_>>(),
        [
            "decoding images 400/400  0:00 so far",
            "epoch 1/15, step 0/4  0:00 so far",
            "epoch 1/15, step 0/4  0:00 so far",
            "epoch 2/15, validating  0:00 so far",
        ]
    );
}

#[test]
fn a_long_progress_line_keeps_its_count_and_its_time() {
    let activity = Activity::new("candidates".to_owned()).counted(0, 40);
    let text = activity
        .with_figures("1: epoch 2/15, ".repeat(8))
        .text(true);
    assert_eq!(text.chars().count(), 100);
    assert!(text.starts_with("candidates 0/40 ["), "{text}");
    assert!(text.contains("…  ") && text.ends_with(" so far"), "{text}");
}

#[test]
fn progress_lines_become_rarer_until_an_epoch_ends() {
    let mut progress = display(io::sink());
    progress.begin("probing".to_owned());
    let mut seconds = Vec::new();
    for _ in 0..6 {
        make_due(&mut progress);
        progress.tick();
        seconds.push(progress.interval.as_secs());
    }
    assert_eq!(seconds, [20, 40, 80, 160, 300, 300]);
    progress.epoch(&row(1), 15, true);
    assert_eq!(progress.interval, PROGRESS_INTERVAL);
}

fn assessed(breakdown: Option<Breakdown>, test: Option<TestFigures>) -> Assessment {
    let best = FinishedEpoch {
        epoch: 5,
        validation_loss: 0.208,
        scores: [(Metric::Accuracy, 0.951)].into(),
        ..FinishedEpoch::default()
    };
    Assessment::new(Objective::SingleLabel, &best, breakdown, test)
}

fn ended() -> Summary {
    Summary {
        metric: None,
        objective: Objective::SingleLabel,
        model: "resnet18 at 224 px, fine-tuned".to_owned(),
        reason: StopReason::Patience,
        epochs: 8,
        patience: 3,
        min_delta: 0.0,
        lower_lrs: "uniform=1e-4".to_owned(),
        is_fp16: false,
        best_epoch: Some(5),
        improves: true,
        diverged: false,
        is_test_missed: false,
        results: Some(assessed(None, None)),
        seconds: 211.0,
        steps: None,
        speed_up: None,
        shares_cores: false,
        program: "target/release/coordinator".to_owned(),
        demo: true,
        unused_gpus: None,
        ensemble_advice: None,
        auto_seconds: None,
        run_dir: "runs/one".into(),
        files: vec!["best.safetensors".to_owned()],
        size: rundir::surplus::JobSize {
            total: 2_000_000_000,
            surplus: 50_000_000,
        },
    }
}

fn verbose(summary: &Summary) -> String {
    summary::text(summary, Style::Verbose)
}

/// Returns what the default console prints for `work`.
fn by_default(work: impl FnOnce(&mut Progress)) -> String {
    let (pipe, writer) = io::pipe().unwrap();
    let mut progress = display(writer).verbose(false);
    work(&mut progress);
    drop(progress);
    io::read_to_string(pipe).unwrap()
}

#[test]
fn the_default_summary_has_every_warning_and_ends_with_one_figure_and_one_command() {
    let confusion = Confusion::recorded(2, [(0, 0, 80), (1, 0, 4)], Vec::new()).unwrap();
    let breakdown = Breakdown::from(Evaluation::from(confusion));
    let mut end = Summary {
        results: Some(assessed(Some(breakdown.clone()), None)),
        files: vec!["report.html".to_owned()],
        demo: false,
        ..ended()
    };
    let text = by_default(|progress| progress.summary(&end));
    let last = "
  time             3 min 31 s
  model            resnet18 at 224 px, fine-tuned, weights of epoch 5
  accuracy         95.24 % of 84 validation images (95 % CI 88.4 to 98.1 %; baseline 95.24 %)
  report           runs/one/report.html
  next             target/release/coordinator review runs/one
";
    assert!(text.ends_with(last), "{text}");
    assert_eq!(text.matches("\n  warning  ").count(), 3, "{text}");
    assert!(text.lines().all(|line| line.len() <= 100), "{text}");

    let test = TestFigures {
        epoch: 5,
        loss: 0.25,
        scores: [(Metric::Accuracy, 0.9375)].into(),
        evaluation: None,
        samples: 16,
    };
    end.results = Some(assessed(Some(breakdown), Some(test)));
    end.reason = StopReason::Interrupted;
    end.run_dir = "a long name ".repeat(9).into();
    let text = summary::text(&end, Style::Brief);
    assert_eq!(text.matches("95 % CI").count(), 1, "{text}");
    let report = format!(" {}\n", end.run_dir.join("report.html").display());
    let resume = format!("coordinator train --resume '{}'", end.run_dir.display());
    assert_contains(&text, &["93.75 % of 16 test images", &report, &resume]);
}

#[test]
fn a_measured_speed_up_is_the_only_figure_of_scaling_except_in_the_log() {
    let mut end = Summary {
        steps: Some(StepTime {
            compute: 87.0,
            all_reduce: 13.0,
            data_wait: 0.0,
            scaling_efficiency: Some(0.87),
        }),
        shares_cores: true,
        ..ended()
    };
    let estimate = "data wait 0.0 s: estimated scaling efficiency 87%\n";
    assert_contains(&verbose(&end), &[estimate]);
    end.speed_up = Some(SpeedUp {
        ranks: 2,
        factor: 0.71,
        is_upper_bound: false,
        range: None,
        faster_ranks: None,
    });
    for style in [Style::Brief, Style::Verbose] {
        let text = summary::text(&end, style);
        let line = "0.71 times as fast as one; they share the cores of a machine\n";
        assert!(text.contains(line) && !text.contains("87%"), "{text}");
    }
    let logged = summary::text(&end, Style::Log);
    assert_contains(&logged, &[estimate, "0.71 times as fast as one\n"]);
}

#[test]
fn each_trial_with_a_score_gets_its_numbered_row_as_it_ends() {
    let mut view = RunView::new(1, 1, Default::default());
    let text = by_default(|progress| {
        for kind in [
            TrialKind::Pilot,
            TrialKind::CrossValidated,
            TrialKind::AllStages,
        ] {
            let choice = Choice {
                model: "net".to_owned(),
                image_size: 64.into(),
                is_letterboxed: false,
                is_multilayer: false,
                fine_tuning: None,
            };
            let fact = Fact::TrialEnded(TrialResult {
                trial: Trial {
                    choice,
                    kind,
                    images: [80, 20],
                },
                score: TrialScore {
                    loss: 0.5,
                    metric: 0.75,
                    ..TrialScore::default()
                },
            });
            let entry = JournalEntry::of(&fact).unwrap();
            view.record.events.push(JournalLine::now(entry));
            progress.update(&fact, &view);
            progress.say("ended");
        }
    });
    assert_eq!(
        text,
        "ended
      trial  accuracy     loss       images  cross-validated linear probe
          1   75.00 %   0.5000          100  net, 64 px
ended
          2   75.00 %   0.5000          100  net, 64 px, all stages
ended
"
    );
}

#[test]
fn each_candidate_gets_one_row_as_it_ends_and_folds_get_their_means() {
    let names = ["lr=1e-3", "lr=1e-3", "lr=1", "lr=1"];
    let candidates = names.map(|name| CandidateRecord::new(name.to_owned(), [].into()));
    let mut study = StudyRecord::new(candidates.into(), 1);
    study.folds = 2;
    let text = by_default(|progress| {
        for (index, loss, metric) in [(1, 0.5, 0.75), (2, 2e6, 0.25), (0, 0.25, 1.0)] {
            study.candidates[index].result = Some(CandidateResult::Finished(Figures {
                loss,
                metric,
                seconds: 65.0,
                ..Figures::default()
            }));
            progress.list_candidates(Objective::SingleLabel, &study);
            progress.say("tick");
        }
        study.winner = Some(1);
        progress.conclude_study(Objective::SingleLabel, &study);
    });
    assert_eq!(
        text,
        "  candidate  accuracy     loss         time  configuration, scored on the held-out fold
        2/4   75.00 %   0.5000   1 min 05 s  lr=1e-3, fold 2 of 2
tick
        3/4   25.00 %    2.0e6   1 min 05 s  lr=1, fold 1 of 2
tick
        1/4  100.00 %   0.2500   1 min 05 s  lr=1e-3, fold 1 of 2
tick
     1 to 2   87.50 %   0.3750               lr=1e-3, mean of the folds
winner by loss: candidate 1 (lr=1e-3)
"
    );
}

#[test]
fn the_summary_says_why_how_good_and_where() {
    let mut end = ended();
    assert_eq!(
        summary::text(&end, Style::Log),
        "stopped after 8 epochs: the validation loss did not improve for 3 epochs\n  \
         accuracy         95.10 % of the validation images, after epoch 5\n  \
         validation loss  0.2080\n  time             3 min 31 s\n  results          runs/one\n    \
         best.safetensors the trained weights\n\
         to classify an image:\n  target/release/coordinator predict runs/one photo.jpg\n\
         to train on your own images, with a folder in DIR for each class:\n  \
         target/release/coordinator train DIR --recipe auto --workers auto"
    );
    let says = |end: &Summary, expected| assert_contains(&verbose(end), &[expected]);
    let with_delta = Summary {
        min_delta: 0.2,
        ..ended()
    };
    says(&with_delta, "did not fall by more than --min-delta 0.2");
    let test = TestFigures {
        epoch: 5,
        loss: 0.25,
        scores: [(Metric::Accuracy, 0.9375)].into(),
        evaluation: None,
        samples: 16,
    };
    end.results = Some(assessed(None, Some(test)));
    says(
        &end,
        "3 epochs\n  test accuracy    93.75 % of 16 test images (95 % CI 71.7 to 98.9 %)\n  test loss        0.2500\n  accuracy  ",
    );
    end.steps = Some(StepTime {
        compute: 50.0,
        all_reduce: 0.0,
        data_wait: 2.0,
        scaling_efficiency: None,
    });
    let line = "31 s\n  training steps   compute 50 s, data wait 2.0 s\n  results";
    says(&end, line);
    end.unused_gpus = Some("6 of 8 visible GPUs".to_owned());
    says(&end, "\n  unused           6 of 8 visible GPUs\n  results");
    end.size.surplus *= 10;
    let line = "disk space       2.0 GB; `coordinator cache clean --run runs/one` frees 500.0 MB";
    says(&end, line);
    end.reason = StopReason::MaxEpochs;
    says(&end, "coordinator train --resume runs/one --epochs 16\n");
    end.diverged = true;
    let line = "coordinator train --config runs/one/config.toml --lr uniform=1e-4\n";
    says(&end, line);
    end.is_test_missed = true;
    says(&end, "\n  test             not evaluated: no worker");
    (end.reason, end.epochs, end.best_epoch) = (StopReason::Interrupted, 1, None);
    says(&end, "interrupted after 1 epoch\n");
    says(&end, "none yet");
    says(
        &end,
        "\n  target/release/coordinator train --resume runs/one",
    );
    end.reason = StopReason::NonFiniteLoss;
    let line = "`coordinator train --resume runs/one --lr uniform=1e-4` continues";
    says(&end, line);
    end.is_fp16 = true;
    let line = "`coordinator train --resume runs/one --precision fp32` continues";
    says(&end, line);
}

#[test]
fn a_model_that_always_predicts_the_largest_class_is_shown_as_such() {
    let confusion = Confusion::recorded(2, [(0, 0, 80), (1, 0, 4)], Vec::new()).unwrap();
    let results = Assessment {
        names: vec!["sound".to_owned(), "faulty\n".to_owned()],
        ..assessed(Some(Evaluation::from(confusion).into()), None)
    };
    let text = verbose(&Summary {
        results: Some(results),
        ..ended()
    });
    assert_eq!(
        text.lines().skip(1).take(8).collect::<Vec<_>>(),
        [
            "  accuracy         95.24 % of 84 validation images (95 % CI 88.4 to 98.1 %; baseline 95.24 %), after epoch 5",
            "                   balanced accuracy 50.00 % (baseline 50.00 %)",
            "                   F1 48.78 %",
            "  validation loss  0.2080",
            "  worst class      faulty\\n: 4 of 4 missed; balanced accuracy 50.00 %",
            "  warning          the validation balanced accuracy is not clearly above chance (50.0 %); check the labels, and that the images show what decides them [not_above_baseline]",
            "  warning          no validation image is predicted as faulty\\n; add training images of these, and check their labels [unlearned_outputs]",
            "  warning          the validation accuracy may look too good: always predicting the largest class does as well; judge by the balanced accuracy [optimistic_result]",
        ]
    );
}

/// Makes the next progress update print a line, as if the interval had elapsed.
fn make_due(progress: &mut Progress) {
    let earlier = progress.last_line.checked_sub(progress.interval);
    progress.last_line = earlier.expect("a clock that began earlier");
}

#[test]
fn a_pipe_gets_plain_lines_and_few_of_them() {
    let (pipe, writer) = io::pipe().unwrap();
    let mut progress = display(writer);
    progress.say("two workers");
    progress.counted("decoding images", 32, 2000);
    make_due(&mut progress);
    for step in 0..50 {
        progress.step(&view(step));
    }
    progress.epoch(&row(1), 15, true);
    progress.epoch(&row(2), 15, false);
    drop(progress);
    let text = io::read_to_string(pipe).unwrap();
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 5, "{text}");
    assert!(
        lines[1].starts_with("epoch 2/15, step 0/50  loss 0.432"),
        "{text}"
    );
    assert!(!text.contains(['\x1b', '\r']), "{text:?}");
}

/// A pipe whose writes block until the channel receives a message or disconnects.
struct Full(std::sync::mpsc::Receiver<()>, io::PipeWriter);

impl Write for Full {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.0.recv();
        self.1.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_terminal_that_takes_no_output_misses_only_progress() {
    let (open, full) = std::sync::mpsc::channel();
    let (pipe, writer) = io::pipe().unwrap();
    let mut progress = display(Full(full, writer));
    for line in 0..100 {
        progress.say(&format!("line {line}"));
        make_due(&mut progress);
        progress.step(&view(line));
    }
    drop(open);
    drop(progress);
    let text = io::read_to_string(pipe).unwrap();
    let lasting = text.lines().filter(|line| line.starts_with("line"));
    assert_eq!(lasting.count(), 100, "{text}");
    assert!(text.lines().count() <= 100 + 16, "{text}");
}

#[test]
fn a_multi_label_summary_has_a_row_for_each_label() {
    let objective = Objective::MultiLabel;
    let results = Assessment {
        names: vec!["rust\n".to_owned()],
        ..run_without_classes(objective).results.unwrap()
    };
    let files = ["report.html", "predictions.png", "metrics.jsonl"]
        .map(str::to_owned)
        .into();
    let text = verbose(&Summary {
        objective,
        results: Some(results),
        files,
        demo: false,
        ..ended()
    });
    for said in [
        "Label        AP  Baseline    AUROC  Precision    Recall       F1  Threshold  Support",
        "rust\\n  83.33 %   50.00 %  75.00 %    66.67 %  100.00 %  80.00 %     0.5000        2",
        "mAP              83.33 % on 4 validation images (95 % CI ",
        "does not clearly beat the baseline",
    ] {
        assert!(text.contains(said), "{said} in {text}");
    }
    assert!(!text.contains("accura"), "{text}");
    assert!(!text.contains("class"), "{text}");
}

#[test]
fn a_worker_that_joins_and_is_lost_between_two_counts_is_asked_for_again() {
    let mut progress = display(io::sink());
    progress.ask_for_workers(1, String::new());
    let lost = Fact::Lost {
        member: member(0, Some(0)),
        location: Location::Ending,
        cause: LossCause::SessionBroke,
    };
    progress.update(&lost, &RunView::new(1, 1, Default::default()));
    progress.count_workers(Some(0));
    let shortage = progress.shortage.as_mut().unwrap();
    let later = Instant::now() + RETURN_TIME;
    let (reason, _) = shortage.observe(Some(0), later).unwrap();
    assert_eq!(reason.to_string(), "1 more worker");
}
