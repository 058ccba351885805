//! What a resume changes in the settings of a run, and whether their declarations allow that.

use declaration::OnResume::{self, Fixed, Training};
use declaration::{Declaration, Settings, Values};
use input::text::quoted;

use super::asked::toml_value;
use super::{Asked, BrokenRule, ConfigError, RunConfig, key, layer_lr};

struct Change {
    key: &'static str,
    on_resume: OnResume,
    saved: Option<String>,
    now: Option<String>,
}

impl Change {
    fn describe(self) -> String {
        let (before, now) = (or_not_set(&self.saved), or_not_set(&self.now));
        format!("{} {before} -> {now}", self.key)
    }
}

fn or_not_set(value: &Option<String>) -> &str {
    value.as_deref().unwrap_or("not set")
}

impl Asked {
    /// Returns the values of [`RunConfig::result_settings`].
    pub fn result_settings(
        &self,
    ) -> impl Iterator<Item = (&'static Declaration, toml::Value)> + use<> {
        let counts = |setting: &Declaration| {
            [key::DATA, key::WORKERS].contains(&setting.name) || setting.is_of_candidate()
        };
        let entries = self.only(counts).entries();
        entries.map(|(setting, text)| (setting, toml_value(setting.name, &text)))
    }
}

impl RunConfig {
    pub fn check_continues(&self, saved: &Self) -> Result<(), ConfigError> {
        let mut broken = Vec::new();
        for change in self.changes(saved) {
            if let (key, Fixed(why)) = (change.key, change.on_resume) {
                let (before, now) = (or_not_set(&change.saved), or_not_set(&change.now));
                let sentence = format!(
                    "{key} is {before} in the run to resume, and cannot become {now}: {why}; leave it out, or \
                     start a new run"
                );
                broken.push(BrokenRule::new(&[key], sentence));
            }
        }
        if broken.is_empty() {
            Ok(())
        } else {
            Err(ConfigError::Invalid(broken))
        }
    }

    /// Whether a hyperparameter of the training step differs from the `saved` settings.
    pub fn training_differs(&self, saved: &Self) -> bool {
        self.changes(saved)
            .any(|change| change.on_resume == Training)
    }

    /// Describes each setting that affects results and differs from `saved`, such as `epochs 8 -> 12`.
    pub fn changed(&self, saved: &Self) -> Vec<String> {
        self.changes(saved).map(Change::describe).collect()
    }

    /// Describes a `setting` as [`changed`](Self::changed) does, if it is among those.
    pub fn change_of(&self, setting: &Declaration, saved: &Self) -> Option<String> {
        let change = self
            .changes(saved)
            .find(|change| change.key == setting.name);
        change.map(Change::describe)
    }

    /// Returns the settings that affect results, plus the run's data, initial weights and number of workers.
    pub fn result_settings(&self) -> impl Iterator<Item = (&'static Declaration, toml::Value)> {
        self.saved().result_settings()
    }

    /// Returns `saved`, updated with those settings of `self` that affect results, so that a later resume
    /// continues with them.
    pub fn carried_over(&self, saved: &Self) -> Self {
        let changed = self
            .saved()
            .unlike(&saved.saved())
            .only(Declaration::affects_results);
        let mut carried = saved.clone();
        carried.apply(&changed);
        carried.layer_lr.clone_from(&self.layer_lr);
        carried.open_exchange = self.open_exchange;
        if let Some(open) = &mut carried.selection {
            open.asked = changed.or(&open.asked);
        }
        carried
    }

    /// Returns a tenth of the current learning rates, as a value for `--layer-lr`. No rate exceeds 1e-2, because a
    /// tenth of a far too large rate would diverge again.
    pub fn lower_lrs(&self) -> String {
        layer_lr::shortest(self.trained_rates().map(|lr| (lr / 10.0).min(1e-2)))
    }

    /// Returns the command that resumes the run with unchanged settings.
    pub fn resume_command(&self) -> String {
        let directory = quoted(&bucket::cache::origin(&self.run_dir).to_string_lossy());
        format!("coordinator train --resume {directory}")
    }

    /// Returns the changes of the settings that affect results.
    fn changes(&self, saved: &Self) -> impl Iterator<Item = Change> {
        let probes = self.training.head.is_probe() || saved.training.head.is_probe();
        let (saved, now) = (saved.saved(), self.saved());
        let counted = Asked::declarations()
            .iter()
            .filter(|setting| setting.affects_results());
        let changes = counted.map(move |setting| Change {
            key: setting.name,
            on_resume: match setting.name {
                key::HEAD if probes => Fixed("a linear probe is the first epoch"),
                _ => setting.on_resume,
            },
            saved: saved.text(setting.name),
            now: now.text(setting.name),
        });
        changes.filter(|change| change.saved != change.now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::config;

    /// A new setting that may affect results must state whether a resume may change it.
    #[test]
    fn every_setting_of_data_and_recipe_says_whether_a_resume_may_change_it() {
        let free = ["strict-data", "cache-size", "data-bandwidth"];
        for setting in Asked::declarations() {
            let heading = crate::asked::flag(setting.name)
                .unwrap()
                .get_help_heading()
                .unwrap();
            let counts = ["Data", "Model and recipe"].contains(&heading);
            assert!(
                !counts || setting.decides_model() || free.contains(&setting.name),
                "{}",
                setting.name
            );
        }
    }

    #[test]
    fn what_results_depend_on_stays_or_is_carried_over_and_the_rest_is_free() {
        let saved = config("data = 'demo'\nepochs = 8");
        #[rustfmt::skip]
        let changes = [
            ("seed = 43", "seed is 42 in the run to resume, and cannot become 43"),
            ("global-batch = 64", "global-batch is 32"),
            ("image-size = 48", "image-size is 64"),
            ("validation-fraction = 0.5", "validation-fraction is not set"),
            ("limit-per-class = 4", "limit-per-class is not set"),
            ("min-delta = 0.5", "min-delta is 0 in"),
            ("resize = 'letterbox'", "cannot become letterbox:"),
            ("exif-orientation = 'ignore'", "exif-orientation is"),
            ("split = 'random'", "split is"),
            ("test-fraction = 0.1", "test-fraction is"),
            ("optimizer = 'sgd'", "optimizer is adam"),
            ("batch-norm = 'frozen'", "batch-norm is per-rank"),
        ];
        for (changed, expected) in changes {
            let changed = config(&format!("data = 'demo'\nepochs = 8\n{changed}"));
            let refused = changed.check_continues(&saved).unwrap_err().to_string();
            assert!(refused.contains(expected), "{refused}");
        }
        let free = config("data = 'demo'\nepochs = 8\nworkers = 3\ngrace = 5\nlog-format = 'json'");
        free.check_continues(&saved).unwrap();
        assert_eq!(free.changed(&saved), [""; 0]);
        assert!(!free.training_differs(&saved));
        let same = free.carried_over(&saved);
        assert_eq!(same.to_toml(), saved.to_toml());

        let longer = config("data = 'demo'\nepochs = 12\npatience = 5\nworkers = 3");
        longer.check_continues(&saved).unwrap();
        assert_eq!(
            longer.changed(&saved),
            ["epochs 8 -> 12", "patience 3 -> 5"]
        );
        assert!(!longer.training_differs(&saved));
        let carried = longer.carried_over(&saved);
        let expected = config("data = 'demo'\nepochs = 12\npatience = 5");
        assert_eq!(carried.saved(), expected.saved());

        for changed in [
            "layer-lr = 'uniform=1e-4'",
            "lr-schedule = 'constant'",
            "lr-step-epochs = 6",
            "lr-gamma = 0.5",
            "warmup-epochs = 1",
            "weight-decay = 0.1",
            "precision = 'fp32'",
        ] {
            let changed = config(&format!("data = 'demo'\nepochs = 8\n{changed}"));
            changed.check_continues(&saved).unwrap();
            assert!(changed.training_differs(&saved));
        }
    }

    #[test]
    fn a_run_that_has_not_selected_its_model_carries_changes_over_too() {
        let saved = config("data = 'images'\nmodel = 'auto'");
        let longer = config("data = 'images'\nmodel = 'auto'\nepochs = 8");
        let text = longer.carried_over(&saved).to_toml();
        assert!(text.ends_with("epochs = 8\nmodel = \"auto\"\n"), "{text}");
    }

    #[test]
    fn a_run_neither_gains_nor_loses_its_linear_probe() {
        let with = |head| {
            let settings = "data = 'images'\npretrained = 'a.pth'\nrecipe = 'finetune'";
            config(&format!("{settings}\nhead = '{head}'"))
        };
        assert!(with("probe").check_continues(&with("soft")).is_err());
        assert!(with("soft").check_continues(&with("probe")).is_err());
        with("fitted").check_continues(&with("soft")).unwrap();
    }

    #[test]
    fn a_lower_rate_is_a_value_of_the_flag() {
        for (given, expected) in [
            ("uniform=0.5", "uniform=1e-2"),
            ("uniform=1e-2", "uniform=1e-3"),
            (
                "readme",
                "stem=1e-7,layer1=1e-7,layer2=1e-6,layer3=1e-5,layer4=1e-4,fc=1e-4",
            ),
        ] {
            let lower = config(&format!("data = 'demo'\nlayer-lr = '{given}'")).lower_lrs();
            layer_lr::listed(&lower).unwrap();
            assert_eq!(lower, expected);
        }
    }
}
