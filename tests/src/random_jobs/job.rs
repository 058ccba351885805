//! Draws a whole job from a seed. Nothing here starts a process.

use std::fmt;

use fastrand::Rng;

use crate::fault::{Fault, Target};

/// What every job has, unless it draws something else. The timeouts are so long that no busy machine triggers them.
const COMMON: &str = "--model=tiny --image-size=36 --global-batch=16 --precision=fp32 --threads-per-worker=1 \
    --metrics-listen=127.0.0.1:0 --metrics-linger=0 --rejoin-timeout=170 --hold-timeout=170";
/// With these, `--recipe auto` has nothing left to try.
const WITHOUT_TRIALS: &str = "--recipe=auto --freeze=none --lr=4e-4 --hflip=0 --vflip=0";
const RECIPES: [&str; 6] = [
    "notebook", "probe", "finetune", "transfer", "strong", "quick",
];
/// Each schedules a phase for the third epoch, or for the fourth after a linear probe.
const PHASES: [&str; 4] = [
    "--freeze=stem,layer1 --unfreeze-epoch=3",
    "--warmup-epochs=2",
    "--image-size-schedule=33:2,36",
    "--lr-schedule=step --lr-step-epochs=2",
];
/// One or two images of a class suffice for these.
const RECALLS: [&str; 2] = ["--min-recall=red=0.2", "--min-recall=green=0.04,red=0.04"];
/// No epoch improves by so much, so early stopping ends the run as soon as it may.
const IMPATIENT: &str = "--patience=1 --min-delta=99";
const SETTINGS: &[&str] = &[
    "--resize=crop",
    "--resize=letterbox",
    "--image-size=36x48",
    "--test-fraction=0.2",
    "--split=random",
    "--streaming=on",
    "--cache-size=1",
    "--patience=1",
    "--early-stopping-start=2",
    "--global-batch=20",
    "--global-batch=32",
    "--lr=3e-4",
    "--layer-decay=0.7",
    "--lr-interval=step",
    "--head=probe",
    "--head=probe --refit",
    "--head=soft",
    "--head=fitted",
    "--head=random",
    "--augment=flip",
    "--augment=randaugment",
    "--augment=standard --augment-on=device",
    "--random-erasing=0.3",
    "--mixup=0.2",
    "--cutmix=1",
    "--drop-path=0.2",
    "--optimizer=sgd",
    "--weight-decay=0.01",
    "--clip-grad-norm=1",
    "--label-smoothing=0.1",
    "--class-weights=balanced",
    "--freeze=stem,layer1 --freeze-batch-norm",
    "--ema=0.8",
    "--batch-norm=ghost",
    "--batch-norm=sync",
    "--batch-norm=frozen",
    "--precise-batch-norm=32",
    "--gradient-compression=bf16",
    "--data-parallel=one-machine",
    "--balance=auto",
    "--micro-batch=16",
    "--micro-batch=5",
    "--verify-every=2",
    "--checkpoint-every=2",
    "--max-time=1s",
    "--max-time=10m",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Task {
    SingleLabel,
    MultiLabel,
    Regression,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// One run of a fixed recipe.
    Plain,
    AutoWithTrials,
    AutoWithoutTrials,
    Sweep,
    /// The student of an earlier run.
    Student,
    /// A run that starts from an earlier one.
    Continued,
}

/// Who starts the workers, and where.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    Spawned { workers: usize, spares: usize },
    External(External),
}

/// Workers that the coordinator does not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct External {
    pub workers: usize,
    /// The number of hosts that have workers.
    pub hosts: usize,
    /// The bandwidth between two hosts in Mbit/s, if it is limited.
    pub megabits: Option<u32>,
    /// Whether each host has a launcher, instead of plain workers.
    pub has_launchers: bool,
    /// Whether the workers get the images from the coordinator.
    pub downloads: bool,
}

const SIGNALS: [(Target, Fault); 3] = [
    (Target::Worker(0), Fault::Kill),
    (Target::Coordinator, Fault::Kill),
    (Target::Coordinator, Fault::Interrupt),
];
const HALF_BROKEN: [(Target, Fault); 3] = [
    (Target::LastHost, Fault::BrokenLink),
    (Target::Newcomer, Fault::Firewall),
    (Target::Newcomer, Fault::StaleCopy),
];
const PARTIAL: [(Target, Fault); 4] = [
    (Target::LastHost, Fault::FlappingLink),
    (Target::LastHost, Fault::BlackHole),
    (Target::Worker(0), Fault::RotateToken),
    (Target::Coordinator, Fault::RotateToken),
];

/// Whether the job has more workers than its `--workers`.
pub(super) fn adds_a_worker(fault: Fault) -> bool {
    matches!(fault, Fault::Firewall | Fault::StaleCopy)
}

/// Whether it cuts hosts off from each other, none of which may then have the coordinator.
pub(super) fn breaks_links(fault: Fault) -> bool {
    fault == Fault::Firewall || costs_a_host(fault)
}

/// Whether the job has to go on without its last host.
pub(super) fn costs_a_host(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::BrokenLink | Fault::FlappingLink | Fault::BlackHole
    )
}

/// The first event in any journal of the job after which it is disturbed, or the end of its first `epoch`. A short job
/// has often finished training by the time of its first checkpoint.
const MOMENTS: [&str; 4] = ["joined", "formed", "epoch", "checkpoint"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    pub task: Task,
    pub kind: Kind,
    pub placement: Placement,
    pub has_fake_gpus: bool,
    /// Whether some of the job's images are truncated.
    pub has_corrupt_image: bool,
    /// What happens to the job, and after which event.
    pub disturbance: Option<(Target, Fault, &'static str)>,
    /// Whether a resume repeats the first command with `--resume-if-exists`, instead of using `--resume`.
    pub repeats_command: bool,
    /// The flag with which the finished run gets other thresholds.
    pub(super) later_recalls: Option<&'static str>,
    /// The drawn flags. A later one overrides an earlier one.
    settings: Vec<&'static str>,
    recipe: Option<&'static str>,
}

fn pick<T: Copy>(random: &mut Rng, options: &[T]) -> T {
    options[random.usize(..options.len())]
}

fn one_in(random: &mut Rng, cases: u32) -> bool {
    random.u32(..cases) == 0
}

impl Kind {
    fn draw(random: &mut Rng) -> Self {
        match random.u32(..12) {
            0..3 => Self::Plain,
            3..5 => Self::AutoWithTrials,
            5..8 => Self::AutoWithoutTrials,
            8..10 => Self::Sweep,
            10 => Self::Student,
            _ => Self::Continued,
        }
    }
}

impl Placement {
    fn draw(random: &mut Rng) -> Self {
        let spawned = |workers, spares| Self::Spawned { workers, spares };
        let hosts = match random.u32(..12) {
            0..3 => return spawned(1, 0),
            3..5 => return spawned(2, 0),
            5 => return spawned(2, 1),
            6..8 => 1,
            _ => 2,
        };
        let megabits = pick(random, &[Some(50), Some(200), Some(1000), None]);
        Self::External(External {
            workers: 2,
            hosts,
            megabits: megabits.filter(|_| hosts > 1),
            has_launchers: one_in(random, 3),
            downloads: one_in(random, 3),
        })
    }
}

impl Job {
    pub fn draw(seed: u64) -> Self {
        use Kind::{AutoWithTrials, AutoWithoutTrials, Continued, Plain, Student, Sweep};
        use Task::{MultiLabel, Regression, SingleLabel};

        let random = &mut Rng::with_seed(seed);
        let task = pick(random, &[SingleLabel, SingleLabel, MultiLabel, Regression]);
        let kind = Kind::draw(random);
        let placement = Placement::draw(random);
        let has_fake_gpus = one_in(random, 7);
        let (target, fault) = pick(random, &SIGNALS);
        let moment = pick(random, &MOMENTS);
        let is_disturbed = one_in(random, 3);
        let repeats_command = random.bool();
        let recipe = pick(random, &RECIPES);
        let recipe = matches!(kind, Plain | Sweep | Continued).then_some(recipe);

        let mut settings = match kind {
            Plain | Continued => Vec::new(),
            AutoWithTrials => vec![
                "--recipe=auto",
                pick(random, &["", "--candidates=1", "--candidates=2"]),
            ],
            AutoWithoutTrials => vec![WITHOUT_TRIALS],
            Sweep => vec![pick(
                random,
                &[
                    "--vary=seed=1,2",
                    "--vary=seed=1,2 --ensemble=2",
                    "--vary=seed=1 --folds=2",
                ],
            )],
            Student => vec!["--unlabelled=inbox"],
        };
        if recipe != Some("probe") {
            if one_in(random, 3) {
                settings.extend(["--epochs=5", pick(random, &PHASES), IMPATIENT]);
            } else {
                settings.push("--epochs=2");
            }
        }
        // The auto recipe would otherwise leave so small a model on one machine, whatever the link.
        if matches!(placement, Placement::External(External { hosts: 2, .. })) && random.bool() {
            settings.push("--data-parallel=all");
        }
        for _ in 0..random.u32(1..=3) {
            settings.push(pick(random, SETTINGS));
        }
        // The fake GPU computes with the CPU's kernels, which lack those of SyncBatchNorm.
        let may_synchronize = matches!(recipe, Some("strong" | "quick"))
            || settings.contains(&"--batch-norm=sync")
            || settings.contains(&"--balance=auto");
        if has_fake_gpus && may_synchronize {
            settings.push("--batch-norm=per-rank");
        }
        if (recipe == Some("probe") || kind == AutoWithTrials) && one_in(random, 3) {
            // This head has a single epoch.
            settings.retain(|flags| !flags.starts_with("--epochs") && !PHASES.contains(flags));
            settings.push("--head=multilayer");
        }
        let job = Self {
            task,
            kind,
            placement,
            has_fake_gpus,
            has_corrupt_image: false,
            disturbance: is_disturbed.then_some((target, fault, moment)),
            repeats_command,
            later_recalls: None,
            settings,
            recipe,
        };
        job.with_cluster(random, moment)
            .with_scoring(random)
            .with_partial_fault(random)
    }

    /// Gives some jobs with external workers a fault that no check can see beforehand, instead of any other.
    fn with_partial_fault(mut self, random: &mut Rng) -> Self {
        let (target, fault) = pick(random, &PARTIAL);
        // Every worker has joined by then, and training is still to come.
        let moment = pick(random, &["formed", "formed", "epoch"]);
        if let Placement::External(external) = &mut self.placement
            && one_in(random, 3)
        {
            self.disturbance = Some((target, fault, moment));
            if costs_a_host(fault) {
                external.workers = external.workers.max(3);
                external.hosts = external.workers;
                // A step then takes longer than breaking the link.
                external.megabits = Some(20);
            }
        }
        self
    }

    /// Draws what may make the figures of a run differ from those of its predictions.
    fn with_scoring(mut self, random: &mut Rng) -> Self {
        let has_own_images = self.kind != Kind::Student;
        if random.bool() && has_own_images {
            self.settings.push("--test-fraction=0.25");
        }
        if one_in(random, 3) && !self.has_fake_gpus && !self.settings.contains(&"--head=multilayer")
        {
            self.settings.push("--precision=bf16");
        }
        if random.bool() && self.settings.contains(&"--vary=seed=1 --folds=2") {
            self.settings.push("--ensemble=2");
        }
        self.has_corrupt_image |= one_in(random, 8) && has_own_images;
        let metrics = match self.task {
            Task::SingleLabel => [
                "--metric=balanced_accuracy",
                "--metric=f1_macro",
                "--metric=roc_auc",
            ],
            Task::MultiLabel => [
                "--metric=average_precision",
                "--metric=f1_macro",
                "--metric=roc_auc",
            ],
            Task::Regression => [
                "--metric=mean_absolute_error",
                "--metric=r2",
                "--metric=loss",
            ],
        };
        let metric = pick(random, &metrics);
        self.settings.extend(one_in(random, 3).then_some(metric));
        if self.task != Task::Regression && !self.settings.contains(&"--vary=seed=1 --folds=2") {
            let [first, later] = [(); 2].map(|()| pick(random, &RECALLS));
            self.settings.extend(one_in(random, 3).then_some(first));
            self.later_recalls = one_in(random, 3).then_some(later);
        }
        self
    }

    /// Draws the number of workers, and the faults of a machine that is half broken.
    fn with_cluster(mut self, random: &mut Rng, moment: &'static str) -> Self {
        let count = pick(
            random,
            &[
                None,
                None,
                None,
                Some(1),
                Some(3),
                Some(3),
                Some(4),
                Some(5),
            ],
        );
        match (&mut self.placement, count) {
            (Placement::Spawned { workers, .. }, Some(count)) => *workers = count,
            (Placement::External(external), Some(count)) => {
                (external.workers, external.hosts) = (count, external.hosts.min(count));
                external.megabits = external.megabits.filter(|_| count > 1);
            }
            (_, None) => {}
        }
        // A student reads the images of its teacher's run.
        let has_own_images = self.kind != Kind::Student;
        if one_in(random, 8) && has_own_images {
            self.has_corrupt_image = true;
            self.settings.push("--streaming=on");
        }
        let (target, fault) = pick(random, &HALF_BROKEN);
        match (&mut self.placement, self.disturbance) {
            (_, Some(_)) => {}
            _ if one_in(random, 8) => {
                self.disturbance = Some((Target::Worker(0), Fault::Throttle, moment))
            }
            (Placement::External(external), None) if !one_in(random, 3) => {
                if fault == Fault::BrokenLink {
                    external.workers = external.workers.max(2);
                    external.hosts = external.workers;
                }
                self.disturbance = (fault != Fault::StaleCopy || has_own_images)
                    .then_some((target, fault, moment));
            }
            _ => {}
        }
        self
    }

    pub(super) fn suffers(&self, holds: impl Fn(Fault) -> bool) -> bool {
        self.disturbance.is_some_and(|(_, fault, _)| holds(fault))
    }

    /// Returns the same job without its disturbance, if that must end with the same weights, bit for bit. Otherwise the
    /// number of ranks or a measured time may differ.
    pub(super) fn undisturbed_twin(&self) -> Option<Self> {
        let keeps_its_ranks = self.suffers(|fault| !adds_a_worker(fault) && !breaks_links(fault));
        let is_one_run = matches!(self.kind, Kind::Plain | Kind::Student | Kind::Continued);
        let adapts = |flags: &&str| {
            flags.starts_with("--max-time")
                || ["--balance=auto", "--data-parallel=one-machine"].contains(flags)
        };
        let twin = Self {
            disturbance: None,
            ..self.clone()
        };
        // A student has the auto recipe, which times the network.
        let times_network =
            self.recipe.is_none() && matches!(self.placement, Placement::External(_));
        (keeps_its_ranks && is_one_run && !times_network && !self.settings.iter().any(adapts))
            .then_some(twin)
    }

    fn drawn_flags(&self) -> Vec<String> {
        let recipe = self.recipe.map(|name| format!("--recipe={name}"));
        let settings = self
            .settings
            .iter()
            .flat_map(|flags| flags.split_whitespace());
        // Only a timeout ends a collective whose packets are lost.
        let timeouts = ["--collective-timeout=5", "--rejoin-timeout=1"];
        let settings = settings.chain(timeouts.into_iter().filter(|_| self.suffers(breaks_links)));
        recipe
            .into_iter()
            .chain(settings.map(str::to_owned))
            .collect()
    }

    /// Returns the flags that depend neither on the data nor on the workers.
    pub(super) fn flags(&self) -> Vec<String> {
        let common = COMMON.split_whitespace().map(str::to_owned);
        common.chain(self.drawn_flags()).collect()
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, {:?}, {:?}", self.task, self.kind, self.placement)?;
        if self.has_fake_gpus {
            f.write_str(", fake GPUs")?;
        }
        if self.has_corrupt_image {
            f.write_str(", corrupt images")?;
        }
        if let Some((target, fault, moment)) = self.disturbance {
            write!(f, ", {}, {} after `{moment}`", target.name(), fault.name())?;
        }
        if let Some(recalls) = self.later_recalls {
            write!(f, ", later {recalls}")?;
        }
        write!(f, ": {}", self.drawn_flags().join(" "))
    }
}
