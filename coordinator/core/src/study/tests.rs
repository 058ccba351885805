//! Tests of single decisions of a study, and of the ranking.

use super::*;

const LOCAL: StudySpec = StudySpec {
    group: 1,
    max_group: 1,
    local_workers: 2,
    expected_workers: 0,
    max_remote_workers: 0,
    rejoin_timeout: Duration::from_secs(30),
    start_timeout: None,
    max_restarts: 1,
    deadline: None,
};
const REMOTE: StudySpec = StudySpec {
    local_workers: 0,
    expected_workers: 2,
    max_remote_workers: 3,
    ..LOCAL
};

fn study(spec: StudySpec, candidates: usize) -> Study {
    Study::new(spec, vec![on(&[]); candidates])
}

fn on(local_workers: &[u32]) -> Past {
    let local_workers = local_workers.to_vec();
    Past::Open { local_workers }
}

fn start(candidate: usize, workers: &[Worker]) -> Action {
    let workers = workers.to_vec();
    Action::Start {
        candidate,
        workers,
        time: None,
    }
}

impl Study {
    fn tell(&mut self, event: Event) -> Vec<Action> {
        self.step(Now::ZERO, event)
    }

    fn join(&mut self, worker: u64, former: Option<usize>) -> Vec<Action> {
        // The sessions 1, 11 and 21 are those of one process.
        self.tell(Event::Joined {
            worker,
            process: worker % 10,
            machine: 0,
            former,
        })
    }

    fn end(&mut self, candidate: usize, ending: Ending) -> Vec<Action> {
        self.tell(Event::Ended { candidate, ending })
    }
}

#[test]
fn a_worker_gets_the_next_candidate_while_the_last_still_writes_its_results() {
    let mut study = study(LOCAL, 3);
    assert_eq!(
        study.tell(Event::Tick),
        [start(0, &[Worker::Local(0)]), start(1, &[Worker::Local(1)])]
    );
    assert_eq!(
        study.tell(Event::Released { candidate: 1 }),
        [start(2, &[Worker::Local(1)])]
    );
    assert_eq!(
        study.end(1, Ending::Failed),
        [Action::Record { candidate: 1 }]
    );
    study.end(2, Ending::Finished);
    assert_eq!(
        study.end(0, Ending::Finished).last(),
        Some(&Action::End(StudyEnd::Complete))
    );
}

#[test]
fn the_time_until_the_deadline_is_divided_among_the_candidates_that_must_take_turns() {
    let seconds = |actions: Vec<Action>| {
        let times = actions.into_iter().filter_map(|action| match action {
            Action::Start { time, .. } => Some(time.map(|time| time.as_secs())),
            _ => None,
        });
        Vec::from_iter(times)
    };
    let deadline = Some(Deadline {
        at: Duration::from_secs(100),
        fine_tunings: 2,
    });
    let mut side_by_side = study(StudySpec { deadline, ..LOCAL }, 3);
    assert_eq!(seconds(side_by_side.tell(Event::Tick)), [Some(100); 2]);

    let mut in_turn = study(
        StudySpec {
            deadline,
            local_workers: 1,
            ..LOCAL
        },
        3,
    );
    assert_eq!(seconds(in_turn.tell(Event::Tick)), [Some(50)]);
    let mut release = |candidate, at| {
        seconds(in_turn.step(Duration::from_secs(at), Event::Released { candidate }))
    };
    assert_eq!(release(0, 70), [Some(30)]);
    assert_eq!(release(1, 110), [None], "a linear probe always trains");
}

#[test]
fn a_resumed_candidate_gets_the_workers_that_may_have_survived() {
    let mut local = Study::new(LOCAL, [Past::Ended, on(&[]), on(&[0])]);
    assert_eq!(
        local.tell(Event::Tick),
        [start(2, &[Worker::Local(0)]), start(1, &[Worker::Local(1)])]
    );
    let mut remote = study(REMOTE, 3);
    assert_eq!(
        remote.join(7, None),
        [],
        "the other worker is still to come"
    );
    assert_eq!(
        remote.join(8, Some(2)),
        [
            start(2, &[Worker::Remote(8)]),
            start(0, &[Worker::Remote(7)])
        ]
    );
}

#[test]
fn a_replacement_goes_to_the_candidate_that_lost_a_worker_and_no_other_is_touched() {
    let mut study = study(REMOTE, 3);
    study.join(0, None);
    study.join(1, None);
    assert_eq!(study.tell(Event::Left { worker: 1 }), []);
    assert_eq!(
        study.join(2, None),
        [Action::Assign {
            candidate: 1,
            worker: 2
        }]
    );
    assert_eq!(study.join(3, None), [start(2, &[Worker::Remote(3)])]);
    assert_eq!(study.join(4, None), [Action::Refuse { worker: 4 }]);
}

#[test]
fn a_candidate_that_does_not_fit_gets_one_more_try_on_another_worker() {
    let mut study = study(REMOTE, 2);
    study.join(0, None);
    study.join(1, None);
    assert_eq!(study.end(1, Ending::Unfit), []);
    assert_eq!(study.join(11, None), [], "this is the same process");
    study.tell(Event::Released { candidate: 0 });
    assert_eq!(study.join(10, None), [start(1, &[Worker::Remote(10)])]);
    assert_eq!(
        study.end(1, Ending::Unfit),
        [Action::Record { candidate: 1 }]
    );

    let mut alone = Study::new(
        StudySpec {
            local_workers: 1,
            ..LOCAL
        },
        [on(&[]), on(&[])],
    );
    alone.tell(Event::Tick);
    assert_eq!(
        alone.end(0, Ending::Unfit)[0],
        Action::Record { candidate: 0 }
    );
}

#[test]
fn further_workers_of_an_elastic_job_take_waiting_candidates_and_then_join_a_running_one() {
    let mut study = study(
        StudySpec {
            expected_workers: 1,
            max_group: 2,
            ..REMOTE
        },
        2,
    );
    assert_eq!(study.join(0, None), [start(0, &[Worker::Remote(0)])]);
    assert_eq!(study.join(1, None), [start(1, &[Worker::Remote(1)])]);
    assert_eq!(
        study.join(2, None),
        [Action::Assign {
            candidate: 0,
            worker: 2
        }]
    );
}

#[test]
fn a_worker_that_has_finished_its_candidate_enlarges_no_other() {
    let mut study = study(
        StudySpec {
            max_group: 2,
            ..REMOTE
        },
        2,
    );
    study.join(0, None);
    study.join(1, None);
    study.end(1, Ending::Finished);
    assert_eq!(study.join(11, None), []);
    let replaced = study.tell(Event::Left { worker: 0 });
    assert_eq!(
        replaced,
        [Action::Assign {
            candidate: 0,
            worker: 11
        }]
    );
}

#[test]
fn a_retry_avoids_an_unfit_replacement_and_waits_for_a_worker_that_is_returning() {
    let mut study = study(REMOTE, 2);
    study.join(0, None);
    study.join(1, None);
    study.tell(Event::Left { worker: 1 });
    study.join(2, None);
    study.end(1, Ending::Unfit);
    assert_eq!(study.join(12, None), [], "this is the replacement");
    assert_eq!(
        study.end(0, Ending::Finished),
        [Action::Record { candidate: 0 }]
    );
    let last_resort = study.step(RETURN_TIME, Event::Tick);
    assert_eq!(last_resort, [start(1, &[Worker::Remote(12)])]);
}

#[test]
fn a_broken_device_costs_no_candidate() {
    let mut study = study(LOCAL, 3);
    study.tell(Event::Tick);
    assert_eq!(
        study.end(1, Ending::LostWorkers),
        [start(2, &[Worker::Local(1)])]
    );
    assert_eq!(study.end(2, Ending::LostWorkers), []);
    assert_eq!(
        study.end(0, Ending::Finished)[1..],
        [start(1, &[Worker::Local(0)])]
    );
}

#[test]
fn a_candidate_that_keeps_losing_workers_is_given_up_unless_it_gets_further() {
    for gets_further in [false, true] {
        let mut study = study(
            StudySpec {
                expected_workers: 1,
                ..REMOTE
            },
            1,
        );
        let mut actions = Vec::new();
        for worker in 0..3 {
            study.join(worker, None);
            let position = Position::start_of(if gets_further { worker as u32 + 1 } else { 1 });
            study.tell(Event::Reached {
                candidate: 0,
                position,
            });
            actions.extend(study.tell(Event::Left { worker }));
        }
        assert_eq!(
            actions.contains(&Action::Stop { candidate: 0 }),
            !gets_further
        );
        let ended = study.end(0, Ending::Interrupted);
        assert_eq!(
            ended.contains(&Action::Record { candidate: 0 }),
            !gets_further
        );
    }
    let mut study = study(LOCAL, 1);
    study.tell(Event::Tick);
    let ends = [(); 3].map(|()| study.end(0, Ending::LostWorkers));
    assert_eq!(
        ends.map(|actions| actions.contains(&Action::Record { candidate: 0 })),
        [false, false, true]
    );
}

#[test]
fn an_interrupt_or_a_fatal_error_stops_all_candidates_and_fails_none() {
    let mut interrupted = study(LOCAL, 3);
    interrupted.tell(Event::Tick);
    assert_eq!(
        interrupted.tell(Event::Interrupt),
        [0, 1].map(|candidate| Action::Stop { candidate })
    );
    assert_eq!(interrupted.end(0, Ending::LostWorkers), []);
    assert_eq!(
        interrupted.end(1, Ending::Interrupted),
        [Action::End(StudyEnd::Interrupted)]
    );

    let mut fatal = study(LOCAL, 3);
    fatal.tell(Event::Tick);
    assert_eq!(fatal.end(1, Ending::Fatal), [Action::Stop { candidate: 0 }]);
    assert_eq!(
        fatal.end(0, Ending::Interrupted),
        [Action::End(StudyEnd::Fatal { candidate: 1 })]
    );
}

#[test]
fn a_study_waits_for_its_first_worker_but_not_for_ever_after_its_last() {
    let (mut study, hour) = (study(REMOTE, 1), Now::from_secs(3600));
    assert_eq!(study.step(hour, Event::Tick), []);
    assert_eq!(
        study
            .step(
                hour,
                Event::Joined {
                    worker: 0,
                    process: 0,
                    machine: 0,
                    former: None
                }
            )
            .len(),
        1
    );
    study.step(hour, Event::Left { worker: 0 });
    assert_eq!(
        study.step(hour + REMOTE.rejoin_timeout, Event::Tick),
        [Action::Stop { candidate: 0 }]
    );
    assert_eq!(
        study.end(0, Ending::LostWorkers),
        [Action::End(StudyEnd::NoWorkers)]
    );
}

fn score(loss: f64, metric: f64) -> Option<Score> {
    let interval = Some([metric - 0.05, metric + 0.05]);
    Some(Score {
        loss,
        metric,
        interval,
    })
}

#[test]
fn the_lowest_loss_leads_and_a_difference_within_the_interval_is_noise() {
    let scores = [
        score(0.5, 0.7),
        None,
        score(0.2, 0.9),
        score(0.2, 0.93),
        score(0.3, 0.84),
    ];
    let standings = rank(&scores, 1, None, |_| true)
        .into_iter()
        .map(|standing| (standing.candidate, standing.is_within_noise));
    assert_eq!(
        Vec::from_iter(standings),
        [(2, false), (3, true), (4, false), (0, false)]
    );
}

#[test]
fn a_configuration_counts_once_all_its_folds_have_finished() {
    let finished = [score(0.3, 0.8), score(0.4, 0.9), score(0.5, 0.7)];
    let standings = rank(
        &[[score(0.1, 1.0), score(0.1, 1.0), None], finished].concat(),
        3,
        None,
        |_| true,
    );
    let [
        Standing {
            candidate: 3,
            score,
            ..
        },
    ] = standings[..]
    else {
        panic!("{standings:?}")
    };
    // SciPy's `t.interval(0.95, 2, 0.8, sem([0.8, 0.9, 0.7]))` is 0.5516 to 1.0484.
    let [low, high] = score.interval.unwrap();
    for (found, expected) in [(score.loss, 0.4), (low, 0.5516), (high, 1.0484)] {
        assert!((found - expected).abs() < 1e-3, "{score:?}");
    }
}

#[test]
fn a_group_is_formed_within_one_machine() {
    let mut study = study(
        StudySpec {
            group: 2,
            max_group: 2,
            expected_workers: 4,
            max_remote_workers: 4,
            ..REMOTE
        },
        2,
    );
    let join = |worker| {
        study.tell(Event::Joined {
            worker,
            process: worker,
            machine: worker % 2,
            former: None,
        })
    };
    let actions = Vec::from_iter((0..4).flat_map(join));
    assert_eq!(
        actions,
        [
            start(0, &[0, 2].map(Worker::Remote)),
            start(1, &[1, 3].map(Worker::Remote))
        ]
    );
}
