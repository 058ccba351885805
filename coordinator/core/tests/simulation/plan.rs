//! Simulates the loop that conducts a job, with a crash at any of its writes, and with resumes that train further.

use std::collections::BTreeMap;

use coordinator_core::plan::{Evidence, Plan, Stage, Subject, Task};
use proptest::prelude::*;

/// What survives a crash.
#[derive(Debug, Default)]
struct Disk {
    /// The plan in each run directory.
    plans: BTreeMap<Subject, Plan>,
    /// The files of each stage, as the number of epochs of the model that they describe.
    results: BTreeMap<Stage, u32>,
    /// The stages in the order in which their work was completed.
    history: Vec<Stage>,
}

struct Crash;

/// A coordinator process, which crashes once it has no `writes` left.
struct Process<'a> {
    disk: &'a mut Disk,
    writes: usize,
    /// The value of `--epochs`, which applies to the model that the job delivers.
    epochs: u32,
}

impl Process<'_> {
    fn write(&mut self) -> Result<&mut Disk, Crash> {
        self.writes = self.writes.checked_sub(1).ok_or(Crash)?;
        Ok(self.disk)
    }

    fn wanted(&self, stage: Stage) -> u32 {
        if stage.subject == Subject::Model && stage.task >= Task::Training {
            self.epochs
        } else {
            0
        }
    }

    fn evidence(&self, subject: Subject) -> Evidence {
        let has = |task| {
            let stage = Stage { subject, task };
            self.disk.results.get(&stage) == Some(&self.wanted(stage))
        };
        Evidence {
            has_choice: has(Task::Trials),
            has_winner: has(Task::Comparison),
            is_trained: has(Task::Training),
            has_ensemble: self.disk.results.contains_key(&Stage {
                subject,
                task: Task::Ensemble,
            }),
            has_paired_test: has(Task::PairedTest),
            has_export: has(Task::Export),
        }
    }

    /// Starts the job with the plan `new`, or resumes it in its latest directory.
    fn conduct(&mut self, new: &Plan) -> Result<(), Crash> {
        let (mut directory, mut plan) = match self.disk.plans.last_key_value() {
            Some((subject, stored)) => {
                let mut plan = stored.clone();
                plan.resume(*subject, &self.evidence(*subject));
                (*subject, plan)
            }
            None => (new.current().unwrap().subject, new.clone()),
        };
        while let Some(stage) = plan.start_next() {
            let is_first_teaching = stage.task == Task::Teaching && !plan.trains_teacher();
            if !is_first_teaching {
                self.write()?.plans.insert(directory, plan.clone());
            }
            let mut completed = vec![stage];
            let test = Stage {
                task: Task::Test,
                ..stage
            };
            if stage.task == Task::Training && plan.tests_in_training(stage.subject) {
                completed.push(test);
            }
            let wanted = self.wanted(stage);
            let disk = self.write()?;
            for stage in completed {
                disk.results.insert(stage, wanted);
                disk.history.push(stage);
                plan.finish(String::new());
            }
            if stage.task == Task::Teaching {
                directory = Subject::Model;
                disk.plans.insert(directory, plan.clone());
            }
        }
        self.write()?.plans.insert(directory, plan);
        Ok(())
    }
}

fn any_plan() -> impl Strategy<Value = Plan> {
    let tasks = || proptest::sample::subsequence(Task::ALL.to_vec(), 0..=Task::ALL.len());
    (proptest::option::of(tasks()), tasks()).prop_map(|(of_teacher, tasks)| {
        let mut plan = Plan::default();
        plan.require(
            Subject::Model,
            tasks.into_iter().chain([Task::Training, Task::Test]),
        );
        if let Some(mut tasks) = of_teacher {
            tasks.retain(|task| *task != Task::Teaching);
            plan.require(
                Subject::Teacher,
                tasks.into_iter().chain([Task::Training, Task::Test]),
            );
            plan.require(Subject::Model, [Task::Teaching]);
        }
        plan
    })
}

proptest! {
    #[test]
    fn after_any_crashes_every_stage_describes_the_final_model_and_no_training_is_repeated(
        plan in any_plan(),
        crashes in proptest::collection::vec((0..12_usize, proptest::bool::weighted(0.2)), 0..12),
    ) {
        let mut disk = Disk::default();
        let mut epochs = 1;
        for (writes, trains_further) in crashes {
            epochs += u32::from(trains_further);
            let _ = Process { disk: &mut disk, writes, epochs }.conduct(&plan);
        }
        let mut last = Process { disk: &mut disk, writes: usize::MAX, epochs };
        prop_assert!(last.conduct(&plan).is_ok());
        let expected: BTreeMap<_, _> = plan.stages.keys().map(|stage| (*stage, last.wanted(*stage))).collect();
        prop_assert_eq!(&disk.results, &expected);

        let mut first_ends: Vec<Stage> = Vec::new();
        for stage in &disk.history {
            if !first_ends.contains(stage) {
                first_ends.push(*stage);
            }
        }
        prop_assert!(first_ends.is_sorted());
        for stage in plan.stages.keys().filter(|stage| stage.task <= Task::Training) {
            let times = disk.history.iter().filter(|other| *other == stage).count() as u32;
            prop_assert!(times <= expected[stage].max(1), "{stage:?} ran {times} times");
        }

        let before = disk.history.len();
        let mut repeated = Process { disk: &mut disk, writes: usize::MAX, epochs };
        prop_assert!(repeated.conduct(&plan).is_ok());
        prop_assert_eq!(disk.history.len(), before, "a complete job has worked again");
    }
}
