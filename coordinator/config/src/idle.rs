//! Refuses a setting that the user gives and that would have no effect.

use coordinator_core::schedule::GroupLrs;
use declaration::Values;
use settings::augment::Augment;
use settings::training::{BatchNorm, Head};

use super::asked::{self, declared};
use super::sources::{Merged, Origin, merge};
use super::{
    Asked, BrokenRule, ConfigError, LrSchedule, Preset, RunConfig, Sources, SplitMethod, key,
    layer_lr,
};

const CROPS: &[&str] = &["standard", "randaugment"];
const FLIPS: &[&str] = &["flip", "standard", "randaugment"];

/// The settings that take effect only if another setting has certain values, each with that setting and its values.
const NEEDS: [(&str, &str, &[&str]); 13] = [
    (key::CANDIDATES, key::RECIPE, &["auto"]),
    (key::EFFORT, key::RECIPE, &["auto"]),
    (key::REFIT, key::HEAD, &["probe", "multilayer"]),
    (key::LR_GAMMA, key::LR_SCHEDULE, &["step"]),
    (key::LR_STEP_EPOCHS, key::LR_SCHEDULE, &["step"]),
    (key::MOMENTUM, key::OPTIMIZER, &["sgd"]),
    (key::AFFINE_DEGREES, key::AUGMENT, CROPS),
    (key::CROP_SCALE, key::AUGMENT, CROPS),
    (key::HFLIP, key::AUGMENT, FLIPS),
    (key::VFLIP, key::AUGMENT, FLIPS),
    (key::AUGMENT_ON, key::AUGMENT, FLIPS),
    (key::BALANCE, key::BATCH_NORM, &["sync", "frozen"]),
    (
        key::PRECISE_BATCH_NORM,
        key::BATCH_NORM,
        &["per-rank", "ghost", "sync"],
    ),
];

/// Why a setting has no effect.
pub(super) struct Idle {
    /// It is worded to follow "has no effect".
    cause: String,
    /// It is worded to follow "leave it out, or".
    remedy: &'static str,
}

impl Idle {
    fn new(cause: impl Into<String>, remedy: &'static str) -> Self {
        let cause = cause.into();
        Self { cause, remedy }
    }

    /// Returns the reason of the first of `configs`, if each of them has one.
    pub(super) fn in_all(
        configs: &[&RunConfig],
        why: impl Fn(&RunConfig) -> Option<Self>,
    ) -> Option<Self> {
        let reasons: Option<Vec<_>> = configs.iter().map(|config| why(config)).collect();
        reasons?.into_iter().next()
    }

    pub(super) fn sentence(&self, subject: &str) -> String {
        let Self { cause, remedy } = self;
        format!("{subject} has no effect {cause}: leave it out, or {remedy}")
    }
}

/// Returns why no value of the setting `key` affects a run with `config`.
pub(super) fn why_idle(config: &RunConfig, key: &str) -> Option<Idle> {
    let training = &config.training;
    let need = NEEDS.iter().find(|(setting, ..)| *setting == key);
    if declared(key).is_some_and(|setting| setting.is_of_steps)
        && training.head.is_probe()
        && config.epochs == 1
    {
        return Some(match training.head {
            Head::Multilayer => Idle::new("on a multilayer head", "fine-tune with another --head"),
            _ => Idle::new("on a linear probe", "fine-tune with --recipe default"),
        });
    }
    let of_batch_norm = [
        key::BATCH_NORM,
        key::FREEZE_BATCH_NORM,
        key::PRECISE_BATCH_NORM,
    ];
    if of_batch_norm.contains(&key) && !training.model.has_batch_norm() {
        return Some(Idle::new(
            "on a model without BatchNorm",
            "choose another --model",
        ));
    }
    let search = config.selection.as_ref().and_then(|open| open.constraints);
    if key == key::REFIT && search.is_some_and(|open| open.may_probe) {
        return None;
    }
    if let Some((_, other, needed)) = need
        && !config
            .saved()
            .text(other)
            .is_some_and(|value| needed.contains(&value.as_str()))
    {
        let cause = format!("without --{other} {}", needed.join(" or "));
        return Some(Idle::new(cause, "add that"));
    }
    why_idle_otherwise(config, key).map(|(cause, remedy)| Idle::new(cause, remedy))
}

/// Returns the cause and the remedy for the settings whose conditions fit into no table.
fn why_idle_otherwise(config: &RunConfig, key: &str) -> Option<(&'static str, &'static str)> {
    let training = &config.training;
    let never_flips = training.hflip.value() == 0.0 && training.vflip.value() == 0.0;
    let (groups, rates) = (training.model.groups(), config.trained_rates());
    let head = groups.last().map(String::as_str);
    let trains_backbone = rates.groups().any(|group| Some(group) != head);
    let caches_backbone =
        training.unfreeze_epoch == 0 && training.frozen_stages(1) == groups.len() - 1;
    let has_trials = config.selection.is_some() || config.teacher.is_some();
    let admits_others =
        config.no_spawn || config.max_workers > config.workers || !config.listen.ip().is_loopback();
    let frozen = ("on a frozen backbone", "train more of it with --freeze");
    Some(match key {
        key::AUGMENT | key::AUGMENT_ON if never_flips && training.augment <= Augment::Flip => {
            ("without --hflip or --vflip", "add one of these")
        }
        key::FILTER_BIAS_AND_NORM if training.weight_decay == 0.0 => {
            ("without --weight-decay", "add that")
        }
        key::FREEZE_BATCH_NORM if training.stages_without_gradients(1) == 0 => {
            ("without --freeze of the first layers", "add that")
        }
        key::LR_INTERVAL
            if config.lr_schedule != LrSchedule::Cosine && config.warmup_epochs == 0 =>
        {
            let cause = "without --lr-schedule cosine or --warmup-epochs";
            (cause, "add one of these")
        }
        key::LAYER_DECAY if !trains_backbone => frozen,
        key::DROP_PATH | key::BATCH_NORM | key::PRECISE_BATCH_NORM if caches_backbone => frozen,
        key::EFFORT | key::CANDIDATES if config.recipe == Preset::Auto && !has_trials => (
            "if the other settings leave --recipe auto nothing to try",
            "leave some of those open",
        ),
        key::QUARANTINE if !admits_others => ("on local workers", "use --max-restarts"),
        key::MAX_RESTARTS if config.no_spawn => ("with --no-spawn", "use --quarantine"),
        _ => return None,
    })
}

/// Returns why a run with `config` does not do what this `value` of the setting `key` asks for. A value that turns
/// something off, or that leaves it to the run, is obeyed even by a run that has nothing to turn off.
pub(super) fn why_ignored(config: &RunConfig, key: &str, value: &str) -> Option<Idle> {
    match (key, value) {
        (key::FREEZE, "none") | (key::BALANCE, "auto") => why_idle(config, key),
        (_, "0" | "none" | "false" | "off" | "auto")
        | (key::FREEZE, _)
        | (key::BATCH_NORM, "frozen")
        | (key::AUGMENT_ON, "host")
        | (key::LAYER_DECAY | key::CANDIDATES, "1") => None,
        // Such a patience turns early stopping off.
        (key::PATIENCE, _) if config.patience >= config.epochs => None,
        (key::FREEZE_BATCH_NORM, _) if config.training.first_epoch_with_statistics().is_none() => {
            None
        }
        (key::HEAD, "fitted" | "soft") if config.pretrained.is_none() => {
            Some(Idle::new("without pretrained weights", "add --pretrained"))
        }
        (key::LAYER_LR, _) => why_idle(config, key).or_else(|| frozen_groups(config, value)),
        _ => why_idle(config, key),
    }
}

/// Names the groups that this `value` of `--layer-lr` gives a rate, and that stay frozen.
fn frozen_groups(config: &RunConfig, value: &str) -> Option<Idle> {
    let (listed, trained) = (layer_lr::listed(value).ok()?, config.trained_rates());
    let frozen = listed
        .iter()
        .filter(|(group, lr)| *lr != 0.0 && trained.groups().all(|other| other != *group));
    let frozen = Vec::from_iter(frozen.map(|(group, _)| group));
    (!frozen.is_empty()).then(|| {
        Idle::new(
            format!("on {}, which the run freezes", frozen.join(", ")),
            "name the groups that stay frozen with --freeze, which may be none",
        )
    })
}

impl RunConfig {
    /// Returns the learning rates of the parameter groups that do not stay frozen.
    pub fn trained_rates(&self) -> GroupLrs {
        let training = &self.training;
        let trains = |group: &str| {
            training.unfreeze_epoch > 0 || training.freeze.iter().all(|frozen| frozen != group)
        };
        let rates = self.layer_lr.iter();
        rates.filter(|(group, _)| trains(group)).collect()
    }
}

impl Sources {
    /// Refuses each of the user's settings that has no effect on any of the runs with these `configs`, or on their
    /// candidates. The values of a stored run are exempt: those in its `config.toml`, and those that a resume repeats of
    /// its `saved` ones. So are the settings that a job has [derived](Asked::derived).
    pub fn refuse_idle(
        &self,
        configs: &[&RunConfig],
        saved: Option<&RunConfig>,
    ) -> Result<(), ConfigError> {
        if self.flags.is_derived {
            return Ok(());
        }
        let open = configs
            .iter()
            .filter_map(|config| config.selection.as_ref());
        let candidates = open.flat_map(|selection| &selection.candidates);
        let all = Vec::from_iter(configs.iter().copied().chain(candidates));
        let Merged {
            asked,
            origins,
            of_run,
            ..
        } = merge(self)?;
        let is_stored = of_run.is_some();
        let refusal = |(key, value): (String, String)| {
            let subject = match origins.of(&key)? {
                Origin::Flag => flag(&key),
                Origin::Variable(name) => name.clone(),
                Origin::File(path) if !is_stored => format!("{key} in {}", path.display()),
                Origin::File(_) | Origin::Recipe(_) => return None,
            };
            let repeats = |saved: &RunConfig| {
                let stored = saved.saved().text(&key);
                stored.as_ref() == Some(&value)
                    || configs
                        .iter()
                        .any(|config| config.saved().text(&key) == stored)
            };
            // A comparison of candidates applies this limit to remote workers too.
            let is_compared = key == key::MAX_RESTARTS && all.len() > 1;
            let idle = Idle::in_all(&all, |config| why_ignored(config, &key, &value))
                .filter(|_| !is_compared && !saved.is_some_and(repeats))?;
            Some(BrokenRule::new(&[&key], idle.sentence(&subject)))
        };
        let broken = Vec::from_iter(asked.texts().into_iter().filter_map(refusal));
        match broken.is_empty() {
            true => Ok(()),
            false => Err(ConfigError::Invalid(broken)),
        }
    }
}

impl Asked {
    /// Returns the name of a setting that asks for a split, or for another model than a cross-validated linear probe.
    pub fn beyond_probe_folds(&self) -> Option<&'static str> {
        let mut rest = self.clone();
        rest.training.head.take_if(|head| *head == Head::Probe);
        rest.training
            .batch_norm
            .take_if(|mode| *mode == BatchNorm::Frozen);
        rest.recipe.take_if(|recipe| *recipe == Preset::Probe);
        rest.epochs.take_if(|epochs| *epochs == 1);
        rest.split
            .take_if(|method| *method == SplitMethod::Stratified);
        rest.test_fraction.take_if(|fraction| *fraction == 0.0);
        let others = [
            key::HEAD,
            key::RECIPE,
            key::EPOCHS,
            key::SPLIT,
            key::TEST_FRACTION,
            key::VALIDATION_FRACTION,
            key::METRIC,
            key::MIN_RECALL,
            key::REQUIRED_SCORE,
            key::MLFLOW_URI,
        ];
        let mut unused = rest
            .entries()
            .filter(|(setting, _)| setting.is_of_steps || others.contains(&setting.name));
        unused.next().map(|(setting, _)| setting.name)
    }
}

/// Returns the flag of the setting `key` under each name that the help shows.
fn flag(key: &str) -> String {
    match asked::flag(key).and_then(|flag| flag.get_visible_aliases()?.pop()) {
        Some(alias) => format!("--{alias} (--{key})"),
        None => format!("--{key}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::config;

    const COMMON: &str = "data = 'images'\npretrained = 'a.pth'\n";

    fn flags(settings: &str) -> Sources {
        Sources {
            flags: toml::from_str(&(COMMON.to_owned() + &settings.replace("; ", "\n"))).unwrap(),
            ..Sources::default()
        }
    }

    fn refusal(sources: &Sources, saved: Option<&RunConfig>) -> String {
        let config = RunConfig::load(sources).unwrap().config;
        let refused = sources.refuse_idle(&[&config], saved).err();
        refused.map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn a_setting_without_an_effect_is_refused_with_its_flag_and_its_cause() {
        let head = "recipe = 'transfer'; freeze = 'stem,layer1,layer2,layer3,layer4'";
        #[rustfmt::skip]
        let cases = [
            ("recipe = 'probe'; augment = 'standard'", "--augment has no effect on a linear probe"),
            ("recipe = 'probe'; drop-path = 0.1", "--drop-path has no effect on a linear probe"),
            ("recipe = 'probe'; freeze = 'none'", "--freeze has no effect on a linear probe"),
            ("head = 'multilayer'; layer-lr = 1e-3", "--lr (--layer-lr) has no effect on a multilayer head"),
            ("recipe = 'transfer'; layer-lr = 'layer1=1e-4,fc=1e-3'", "no effect on layer1, which the run freezes"),
            (&format!("{head}; layer-decay = 0.5"), "--layer-decay has no effect on a frozen backbone"),
            (&format!("{head}; drop-path = 0.1"), "--drop-path has no effect on a frozen backbone"),
            ("hflip = 0.5", "--hflip has no effect without --augment flip or"),
            ("momentum = 0.9", "without --optimizer sgd"),
            ("lr-gamma = 0.5", "without --lr-schedule step"),
            ("recipe = 'notebook'; lr-interval = 'step'", "without --lr-schedule cosine"),
            ("freeze = 'layer2'; freeze-batch-norm = true", "without --freeze of the first"),
            ("recipe = 'notebook'; balance = 'auto'", "without --batch-norm sync or frozen"),
            ("model = 'convnext_tiny'; batch-norm = 'sync'", "without BatchNorm"),
            ("batch-norm = 'frozen'; precise-batch-norm = 256", "without --batch-norm per-rank"),
            ("effort = 'quick'", "without --recipe auto"),
            ("refit = true", "without --head probe"),
            ("no-spawn = true; max-restarts = 1", "with --no-spawn"),
            ("quarantine = '2:60'", "on local workers"),
        ];
        for (settings, expected) in cases {
            let refusal = refusal(&flags(settings), None);
            assert!(refusal.contains(expected), "{settings}: {refusal}");
        }
    }

    #[test]
    fn a_setting_that_is_obeyed_or_that_acts_on_some_candidate_is_accepted() {
        for settings in [
            "recipe = 'probe'; augment = 'none'; batch-norm = 'frozen'; class-weights = 'balanced'",
            "recipe = 'probe'; epochs = 3; layer-lr = 1e-3",
            "recipe = 'transfer'; layer-lr = 'stem=0,fc=1e-3'",
            "recipe = 'transfer'; layer-lr = 'stem=1e-4'; unfreeze-epoch = 2",
            "recipe = 'auto'; model = 'resnet18'; refit = true; hflip = 0.5; effort = 'quick'",
            "recipe = 'auto'; model = 'resnet18'; head = 'multilayer'; layer-lr = 1e-3",
            "recipe = 'auto'; model = 'resnet18'; head = 'soft'; no-spawn = true; max-restarts = 1",
            "model = 'convnext_tiny'; freeze-batch-norm = true",
        ] {
            assert_eq!(refusal(&flags(settings), None), "", "{settings}");
        }
    }

    #[test]
    fn the_values_of_a_stored_run_are_accepted_and_those_of_other_sources_are_not() {
        let stored = config(&format!("{COMMON}recipe = 'probe'\nlayer-lr = 1e-3"));
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config.toml");
        let mut sources = Sources {
            file: Some(file.clone()),
            ..Sources::default()
        };
        std::fs::write(&file, stored.to_toml()).unwrap();
        assert_eq!(refusal(&sources, None), "");
        sources
            .flags
            .read_variables([("FINETUNE_MIXUP".into(), "0.2".into())])
            .unwrap();
        assert!(refusal(&sources, None).starts_with("FINETUNE_MIXUP has no effect"));
        std::fs::write(&file, format!("{COMMON}momentum = 0.5")).unwrap();
        assert!(refusal(&sources, None).starts_with("momentum in "));

        let resumed = |lr| flags(&format!("recipe = 'probe'; layer-lr = {lr}"));
        assert_eq!(refusal(&resumed("1e-3"), Some(&stored)), "");
        assert_ne!(refusal(&resumed("1e-2"), Some(&stored)), "");
    }

    #[test]
    fn the_rates_that_a_divergence_suggests_are_accepted() {
        let transfer = "recipe = 'transfer'";
        let lower = config(&format!("{COMMON}{transfer}")).lower_lrs();
        let again = flags(&format!("{transfer}; layer-lr = '{lower}'"));
        assert_eq!(refusal(&again, None), "");
    }
}
