//! The grid of `coordinator sweep`: every combination of the values of `--vary`.

use std::str::FromStr;

use declaration::Declaration;

use super::asked::declared;
use super::idle::{Idle, why_idle, why_ignored};
use super::sources::key_of;
use super::{Asked, ConfigError, RunConfig, Sources, key, small_images};

/// The most candidates of a sweep, counting each fold. Each keeps its checkpoints.
const MAX_CANDIDATES: usize = 256;

/// A value of `--vary`: a setting, and the values that it takes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Varied {
    /// The name of the setting as the user gave it, which may be an alias.
    name: String,
    key: String,
    values: Vec<String>,
}

impl FromStr for Varied {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((name, values)) = text.split_once('=') else {
            return Err("it must be a setting and its values, such as lr=1e-4,1e-3".to_owned());
        };
        let name = name.trim();
        let key =
            key_of(name).map_err(|advice| format!("there is no setting `{name}`; {advice}"))?;
        let setting = declared(&key).copied().unwrap_or_default();
        if setting.decides_split || [key::DATA, key::VALIDATION].contains(&key.as_str()) {
            return Err(format!(
                "{key} cannot vary, because all candidates share one split of the same images"
            ));
        }
        if key == key::METRIC {
            return Err(format!(
                "{key} cannot vary, because it ranks the candidates"
            ));
        }
        if !setting.is_of_candidate()
            || [key::EFFORT, key::CANDIDATES, key::LR_FINDER].contains(&key.as_str())
        {
            return Err(format!(
                "{key} cannot vary, because it is no setting of a candidate's training"
            ));
        }
        let separator = if values.contains(';') { ';' } else { ',' };
        let values = Vec::from_iter(values.split(separator).map(|value| value.trim().to_owned()));
        if values.iter().any(String::is_empty) {
            return Err("one of its values is empty".to_owned());
        }
        let name = name.to_owned();
        Ok(Self { name, key, values })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sweep {
    pub varied: Vec<Varied>,
    /// The number of folds, or 1 without cross-validation.
    pub folds: usize,
}

/// One configuration of a sweep.
#[derive(Debug, Clone, PartialEq)]
pub struct Point {
    /// Its values, such as `lr=1e-4 model=resnet18`.
    pub name: String,
    pub flags: Asked,
}

impl Sweep {
    /// Returns whether the sweep has only one candidate.
    pub fn is_empty(&self) -> bool {
        self.varied.is_empty() && self.folds == 1
    }

    /// Returns the values of `--vary` in a canonical form, with the main key of each setting first.
    pub fn arguments(&self) -> Vec<String> {
        let argument = |varied: &Varied| format!("{}={}", varied.key, varied.values.join(";"));
        self.varied.iter().map(argument).collect()
    }

    /// Returns the configurations, each as the flags of `sources` with its values. The last setting varies fastest.
    pub fn points(&self, sources: Sources) -> Result<Vec<Point>, ConfigError> {
        // A varied setting overrides a variable, but contradicts a flag.
        let fixed = sources.flags.without_variables();
        self.grid(&sources.with_all_workers(None)?, &fixed)
    }

    pub fn varies(&self, setting: &Declaration) -> bool {
        self.varied.iter().any(|varied| varied.key == setting.name)
    }

    /// Returns the first value of each varied setting, if it is valid.
    pub fn first_values(&self) -> Asked {
        let first = |varied: &Varied| Some((varied.key.clone(), varied.values.first()?.clone()));
        Asked::from_valid_texts(&self.varied.iter().filter_map(first).collect())
    }

    /// Refuses a varied setting, or one of its values, that has no effect on any of `configs`, which are those of the
    /// points.
    pub fn check_effects(&self, configs: &[&RunConfig]) -> Result<(), ConfigError> {
        for Varied { name, key, values } in &self.varied {
            let of_all = Idle::in_all(configs, |config| why_idle(config, key))
                .filter(|_| values.len() > 1)
                .map(|idle| {
                    idle.sentence(&format!(
                        "--vary {name} would train identical models, because it"
                    ))
                });
            let of_value = |value: &String| {
                let idle = Idle::in_all(configs, |config| why_ignored(config, key, value))?;
                Some(idle.sentence(&format!("--vary {name}={value}")))
            };
            if let Some(sentence) = of_all.or_else(|| values.iter().find_map(of_value)) {
                return Err(ConfigError::Source(sentence));
            }
        }
        Ok(())
    }

    fn grid(&self, flags: &Asked, fixed: &Asked) -> Result<Vec<Point>, ConfigError> {
        self.check(fixed).map_err(ConfigError::Source)?;
        let mut points = vec![Point {
            name: String::new(),
            flags: Asked {
                is_of_sweep: true,
                compares_networks: (self.varied.iter())
                    .any(|varied| small_images::DEPENDS_ON.contains(&&*varied.key)),
                ..flags.clone()
            },
        }];
        for Varied { name, key, values } in &self.varied {
            let with = |mut point: Point, value: &String| {
                point.name = format!("{} {name}={value}", point.name)
                    .trim_start()
                    .to_owned();
                let named = |error| ConfigError::Source(format!("with {}: {error}", point.name));
                point.flags.set(key, value).map_err(named)?;
                Ok(point)
            };
            let extended = points
                .iter()
                .flat_map(|point| values.iter().map(|value| with(point.clone(), value)));
            points = extended.collect::<Result<_, ConfigError>>()?;
        }
        Ok(points)
    }

    fn check(&self, fixed: &Asked) -> Result<(), String> {
        if self.is_empty() {
            return Err("a sweep needs --vary SETTING=VALUES or --folds K".to_owned());
        }
        for (index, Varied { key, .. }) in self.varied.iter().enumerate() {
            if self.varied[..index]
                .iter()
                .any(|earlier| earlier.key == *key)
            {
                return Err(format!(
                    "--vary names {key} twice; list all its values in one"
                ));
            }
            if declared(key).is_some_and(|setting| fixed.has(setting)) {
                return Err(format!(
                    "{key} is varied, but a flag also sets it; leave one out"
                ));
            }
        }
        let sizes = self.varied.iter().map(|varied| varied.values.len());
        match sizes.fold(self.folds, usize::saturating_mul) {
            ..=MAX_CANDIDATES => Ok(()),
            count => Err(format!(
                "this sweep has {count} candidates, and at most {MAX_CANDIDATES} are allowed; vary fewer values"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(varied: &[&str], folds: usize, fixed: &str) -> Result<Vec<Point>, String> {
        let varied = varied
            .iter()
            .map(|text| text.parse())
            .collect::<Result<_, _>>()?;
        let fixed: Asked = toml::from_str(fixed).unwrap();
        Sweep { varied, folds }
            .grid(&fixed, &fixed)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_grid_has_every_combination_and_a_semicolon_separates_values_with_commas() {
        let grid = points(
            &["lr=1e-4, 1e-3", "freeze=none;stem,layer1"],
            1,
            "epochs = 2",
        )
        .unwrap();
        let names = Vec::from_iter(grid.iter().map(|point| point.name.as_str()));
        assert_eq!(
            names[..3],
            [
                "lr=1e-4 freeze=none",
                "lr=1e-4 freeze=stem,layer1",
                "lr=1e-3 freeze=none"
            ]
        );
        let last = ["layer-lr", "freeze", "epochs"].map(|key| grid[3].flags.texts()[key].clone());
        assert_eq!(last, ["uniform=1e-3", "stem,layer1", "2"]);
    }

    #[test]
    fn a_setting_that_has_no_effect_on_any_candidate_is_refused() {
        let check = |varied: &str, fixed: &str| {
            let varied = Vec::from_iter(varied.split(' '));
            let load = |Point { flags, .. }| {
                let sources = Sources {
                    flags,
                    ..Sources::default()
                };
                RunConfig::load(&sources).unwrap().config
            };
            let grid = points(&varied, 1, &format!("data = 'demo'\n{fixed}")).unwrap();
            let configs = Vec::from_iter(grid.into_iter().map(load));
            let varied = Vec::from_iter(varied.iter().map(|text| text.parse().unwrap()));
            let checked = Sweep { varied, folds: 1 }.check_effects(&Vec::from_iter(&configs));
            checked.map_err(|error| error.to_string())
        };
        let probe = "head = 'probe'\nepochs = 1";
        for (varied, fixed, cause) in [
            ("hflip=0,0.5", "", "without --augment flip or"),
            (
                "lr=1e-4,1e-3 momentum=0.8,0.9",
                "",
                "without --optimizer sgd",
            ),
            (
                "crop-scale=0.5,0.8",
                "augment = 'flip'",
                "without --augment standard",
            ),
            ("augment=none,flip", "hflip = 0", "without --hflip"),
            (
                "filter-bias-and-norm=true,false",
                "",
                "without --weight-decay",
            ),
            (
                "freeze-batch-norm=true,false",
                "freeze = 'none'",
                "without --freeze",
            ),
            (
                "lr=stem=1e-4;stem=1e-2",
                "freeze = 'stem'",
                "on stem, which",
            ),
            (
                "layer-decay=0.5,1",
                "freeze = 'stem,layer1,layer2,layer3,layer4'",
                "on a frozen backbone",
            ),
            ("lr=1e-4,1e-3", probe, "on a linear probe"),
            ("hflip=0,0.5 augment=flip", probe, "on a linear probe"),
        ] {
            let refusal = check(varied, fixed).unwrap_err();
            assert!(refusal.contains(cause), "{refusal}");
        }
        for (varied, fixed) in [
            ("hflip=0,0.5", "augment = 'flip'"),
            ("hflip=0.2,0.5 augment=none,flip", ""),
            ("augment=none,standard", "hflip = 0"),
            ("hflip=0 seed=1,2", ""),
            ("class-weights=none,balanced", probe),
        ] {
            assert_eq!(check(varied, fixed), Ok(()), "{varied}");
        }
    }

    #[test]
    fn a_sweep_that_cannot_work_is_refused_with_its_cause() {
        for (varied, folds, cause) in [
            (&["weight_decai=0,1"][..], 1, "did you mean `weight-decay`?"),
            (&["lr"], 1, "such as lr=1e-4,1e-3"),
            (&["lr=1e-4,"], 1, "is empty"),
            (&["validation-fraction=0.1,0.2"], 1, "share one split"),
            (&["task=regression,multi-label"], 1, "share one split"),
            (&["workers=1,2"], 1, "no setting of a candidate"),
            (&["lr=1,2", "layer-lr=3"], 1, "names layer-lr twice"),
            (&["epochs=1,2"], 1, "also sets it"),
            (&["seed=1,2,3"], 100, "has 300 candidates"),
            (&[], 1, "needs --vary"),
        ] {
            let refusal = points(varied, folds, "epochs = 2").unwrap_err();
            assert!(refusal.contains(cause), "{refusal}");
        }
    }
}
