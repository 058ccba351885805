//! Fault injection in the simulation, including rogue clients that send arbitrary messages.

use coordinator_core::event::{
    Activity, EpochReport, Event, FailureKind, Heartbeat, Phases, Position, Prepared, Report,
    StateChecksum, StepReport, ValidationSum, WorkerId,
};

use super::cluster::{Cluster, Item};
use super::fixtures::correct_chunk;
use super::links::BrokenLink;
use super::process::{Doing, Kind, Process};

impl Cluster {
    pub(super) fn inject(&mut self) {
        self.last_fault = self.now;
        self.count("faults");
        match self.between(0, 27) {
            0..5 => self.kill(1),
            5 => {
                let count = self.between(2, 3);
                self.kill(count);
            }
            6 => self.kill(u64::MAX),
            7..10 => self.break_session(),
            10 => self.hang_thread(),
            11 => self.stop_process(),
            12..14 => self.drain_worker(),
            14 => {
                self.log(|| "fault: a worker joins late".to_owned());
                self.spawn(Kind::Normal, None, None);
            }
            15 => self.add_faulty_client(),
            16..19 => self.kill_coordinator(),
            19 => {
                if let Some(newest) = self.disk.newest() {
                    self.log(|| format!("fault: the checkpoint at {newest} is corrupt"));
                    self.disk.checkpoints.remove(&newest);
                    self.disk.was_corrupt = true;
                }
            }
            20 => {
                self.log(|| "fault: Ctrl-C".to_owned());
                self.invariants.interrupted = true;
                self.submit(Event::Interrupt);
            }
            21 => self.repeat_old_messages(),
            22 => self.break_gpu(),
            23 => self.flip_bit(),
            24 => self.break_group(),
            25..27 if self.scenario.machines > 1 => {
                let machines = self.two_machines();
                let until =
                    [self.now + self.between(500, 20_000), u64::MAX][self.between(0, 1) as usize];
                self.break_link(BrokenLink {
                    machines,
                    until,
                    passes_check: false,
                });
            }
            25..27 => self.break_session(),
            _ => {
                let stopped = self.between(1_000, 20_000);
                self.stop_coordinator_for(stopped);
            }
        }
    }

    fn pick(&mut self, fit: impl Fn(&Process) -> bool) -> Option<usize> {
        let fit: Vec<usize> = (0..self.processes.len())
            .filter(|pid| self.processes[*pid].alive && fit(&self.processes[*pid]))
            .collect();
        let at = self.between(0, fit.len().checked_sub(1)? as u64);
        Some(fit[at as usize])
    }

    fn kill(&mut self, count: u64) {
        for _ in 0..count {
            let Some(pid) = self.pick(|_| true) else {
                return;
            };
            self.log(|| format!("fault: process {pid} is killed"));
            self.invariants.losses += 1;
            self.end_process(pid, true);
        }
    }

    /// Flips a bit in one rank's state. When the checksums differ, the coordinator evicts that rank or the
    /// whole group.
    fn flip_bit(&mut self) {
        let Some(pid) = self.pick(|p| p.assignment.is_some() && p.control.state().is_some()) else {
            return;
        };
        self.log(|| format!("fault: a bit of the state of process {pid} flips"));
        self.count("flipped bits");
        self.invariants.losses += 4;
        if let Some(state) = self.processes[pid].control.state_mut() {
            state.flipped ^= 1 << (pid % 64);
        }
    }

    fn break_session(&mut self) {
        if let Some(pid) = self.pick(|p| p.session.is_some())
            && let Some(sid) = self.processes[pid].session
        {
            self.log(|| format!("fault: the session of process {pid} breaks"));
            self.invariants.losses += 1;
            self.cut(sid);
        }
    }

    fn hang_thread(&mut self) {
        let busy = |p: &Process| !matches!(p.doing, Doing::Idle | Doing::Uploading);
        if let Some(pid) = self.pick(busy) {
            let doing = self.processes[pid].doing;
            self.log(|| format!("fault: the thread of process {pid} hangs in {doing:?}"));
            self.count(match doing {
                Doing::Scanning => "threads that hang in the scan",
                Doing::Preparing => "threads that hang in decoding",
                Doing::Fetching | Doing::Rendezvous | Doing::Broadcasting | Doing::Timing => {
                    "threads that hang in rendezvous"
                }
                Doing::Computing | Doing::Reducing => "threads that hang in a step",
                Doing::Validating => "threads that hang in validation",
                _ => "threads that hang at the end",
            });
            self.invariants.losses += 1;
            self.processes[pid].hung = true;
            self.processes[pid].token += 1;
        }
    }

    /// Suspends a worker process, as SIGSTOP does. It sends nothing, so its session may time out.
    fn stop_process(&mut self) {
        if let Some(pid) = self.pick(|p| p.frozen.is_none_or(|until| until < u64::MAX)) {
            let until = if self.one_in(3) {
                u64::MAX
            } else {
                self.now + self.between(500, 20_000)
            };
            self.freeze(pid, until);
        }
    }

    pub(super) fn freeze(&mut self, pid: usize, until: u64) {
        self.log(|| format!("fault: process {pid} is stopped until {until}"));
        self.invariants.losses += 1;
        // Items deferred until the process continues must not be overtaken by later ones.
        let until = until.max(self.processes[pid].frozen.unwrap_or(0));
        self.processes[pid].frozen = Some(until);
        let silence = self.longest_silence();
        if let Some(sid) = self.processes[pid].session
            && until > self.now + silence
        {
            self.sessions[sid].cut = true;
            self.after(silence, Item::Lost(sid));
        }
    }

    fn drain_worker(&mut self) {
        let Some(pid) =
            self.pick(|p| !p.is_draining() && p.kind == Kind::Normal && p.frozen.is_none())
        else {
            return;
        };
        self.log(|| format!("fault: process {pid} is asked to end"));
        self.invariants.left += 1;
        self.ask_to_end(pid);
    }

    fn add_faulty_client(&mut self) {
        // The first worker defines the data of the run.
        let known = self.disk.split.is_some();
        let kind = match self.between(0, 3) {
            0 if known => Kind::OtherData,
            1 if known => Kind::OtherDevice,
            _ => Kind::Rogue,
        };
        let claims = kind == Kind::Rogue && self.one_in(2);
        let local_rank = claims.then(|| self.between(0, 3) as u32);
        self.log(|| format!("fault: {kind:?} joins with local rank {local_rank:?}"));
        self.invariants.misconfigured |= kind != Kind::Rogue;
        self.invariants.extra_clients += 1;
        self.spawn(kind, local_rank, None);
    }

    fn kill_coordinator(&mut self) {
        if self.coordinator.is_none() {
            return;
        }
        self.log(|| "fault: the coordinator is killed".to_owned());
        self.crash();
        self.invariants.interrupted = false;
        let delay = self.mostly((100, 2_000), (100, 40_000));
        self.after(delay, Item::Begin);
    }

    fn repeat_old_messages(&mut self) {
        self.log(|| "fault: old messages are delivered again".to_owned());
        for _ in 0..self.between(1, 6) {
            self.repeat_an_old_message();
        }
    }

    pub(super) fn repeat_an_old_message(&mut self) {
        let Some(last) = self.record.len().checked_sub(1) else {
            return;
        };
        // Recent messages are the most likely to be mistaken for new ones.
        let reach = if self.one_in(2) { 12 } else { last };
        let at = self.between(last.saturating_sub(reach) as u64, last as u64);
        let event = self.record[at as usize].clone();
        self.submit(event);
    }

    /// Breaks the links between the ranks of a process group. Their sessions with the coordinator stay up.
    fn break_group(&mut self) {
        if let Some(pid) = self.pick(|p| p.assignment.is_some())
            && let Some((ring, _)) = self.processes[pid].assignment
        {
            self.log(|| format!("fault: the group of process {pid} breaks"));
            self.break_ring(ring);
        }
    }

    /// Fails the GPU of a worker that has trained. The GPU may then take some seconds to reset.
    fn break_gpu(&mut self) {
        let trains = |p: &Process| {
            let retained = p.control.retained().retained;
            p.assignment.is_some()
                && p.frozen.is_none()
                && retained.is_some_and(|at| at > Position::start_of(1))
        };
        let Some(pid) = self.pick(trains) else {
            return;
        };
        let until = if self.one_in(2) {
            self.now + self.between(1_000, 12_000)
        } else {
            self.now
        };
        self.log(|| format!("fault: the GPU of process {pid} resets until {until}"));
        self.count("GPUs that failed");
        if let Some(local_rank) = self.processes[pid].local_rank {
            self.resetting.insert(local_rank, until);
        }
        self.end_without_gpu(pid);
    }

    /// Makes a process report a GPU failure and exit.
    fn end_without_gpu(&mut self, pid: usize) {
        self.invariants.gpus_failed = true;
        self.invariants.losses += 1;
        let failed = Report::Failed {
            kind: FailureKind::Device,
            message: "an error of CUDA".to_owned(),
        };
        self.up(pid, |worker| Event::Reported(worker, failed));
        self.end_process(pid, false);
    }

    /// Ends a process that starts while its GPU is resetting. Returns whether the process was ended.
    pub(super) fn finds_no_gpu(&mut self, pid: usize) -> bool {
        let local_rank = self.processes[pid].local_rank;
        let until = local_rank.and_then(|local_rank| self.resetting.get(&local_rank));
        let resets = until > Some(&self.now) && self.processes[pid].kind == Kind::Normal;
        if resets {
            self.log(|| format!("process {pid} finds no GPU"));
            self.count("GPUs that still reset");
            self.end_without_gpu(pid);
        }
        resets
    }

    /// Records an event for later redelivery, if it names a generation or position by which the core can
    /// recognize a stale copy.
    pub(super) fn record(&mut self, event: &Event) {
        let unidentified = matches!(
            event,
            Event::Reported(_, Report::Failed { .. } | Report::Prepared(_))
                | Event::Draining { .. }
                | Event::LinksChecked { .. }
        );
        if !unidentified {
            self.record.push(event.clone());
        }
    }

    /// Sends an arbitrary message from a rogue client, and schedules the next one.
    pub(super) fn send_rogue_message(&mut self, sid: usize) {
        let session = &self.sessions[sid];
        let pid = session.pid;
        let (Some(worker), true) = (session.worker, self.processes[pid].alive) else {
            return;
        };
        if self.one_in(6) {
            return self.end_process(pid, false);
        }
        let event = self.rogue_message(worker);
        self.up(pid, |_| event);
        self.after_between(1, 1_000, Item::Rogue(sid));
    }

    fn rogue_message(&mut self, worker: WorkerId) -> Event {
        let generation = self.between(0, 3);
        let (epoch, completed) = (self.between(0, 5) as u32, self.between(0, 9) as u32);
        let position = Position { epoch, completed };
        let report = match self.between(0, 12) {
            0 => {
                let done = completed;
                return Event::Preparing { worker, done };
            }
            1 => Report::Prepared(Prepared {
                bad: vec![(completed, "arbitrary".to_owned())],
                step: std::time::Duration::from_secs(completed.into()),
                ..Prepared::default()
            }),
            2 => {
                return Event::StoreListening {
                    worker,
                    generation,
                    address: "nowhere:1".to_owned(),
                };
            }
            3 => Report::GroupReady { generation },
            4 => Report::Step(StepReport {
                generation,
                epoch,
                completed,
                loss_sum: f64::NAN,
                samples: 7,
                micro_batch: 1,
                seconds: -1.0,
                phases: Phases::default(),
            }),
            5 => Report::EpochDone(EpochReport {
                skipped_steps: 0,
                out_of_fold: Default::default(),
                generation,
                epoch,
                loss_sum: 0.0,
                samples: 3,
                validation: vec![arbitrary(0.0)],
                phases: Phases::default(),
            }),
            6 => Report::GenerationAborted {
                generation,
                retained: Some(position),
            },
            7 => Report::Finished {
                generation,
                tested: true,
            },
            8 => Report::Tested {
                generation,
                sum: arbitrary(1e9),
            },
            9 => Report::Failed {
                kind: FailureKind::Collective,
                message: "arbitrary".to_owned(),
            },
            10 => return Event::Draining { worker },
            11 => Report::Checksum(StateChecksum {
                generation,
                epoch,
                completed,
                checksum: 1,
            }),
            _ => {
                let heartbeat = Heartbeat {
                    generation,
                    position,
                    activity: Activity::DataWait,
                    seconds: f64::NAN,
                    gpu: None,
                };
                return Event::Heartbeat { worker, heartbeat };
            }
        };
        Event::Reported(worker, report)
    }
}

fn arbitrary(loss: f64) -> ValidationSum {
    ValidationSum {
        top5_correct: 9,
        ..correct_chunk(0, 1, loss)
    }
}
