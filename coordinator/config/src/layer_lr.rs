//! The values of `--layer-lr`: its presets, and the parsing and formatting of per-group learning rates. These
//! are base rates, which the schedule scales over time.

use coordinator_core::schedule::GroupLrs;
use models::Model;

/// Learning rates for the six parameter groups of a ResNet, from the input to the classifier.
#[derive(Debug, Clone, Copy)]
pub struct LrPreset([f64; 6]);

/// The preset for pretrained weights: exponential from 1e-5 to 1e-3, since early layers already hold general
/// features that large steps would destroy.
pub const NOTEBOOK: LrPreset = LrPreset([1e-5, 1e-5, 4.64e-5, 2.15e-4, 1e-3, 1e-3]);

/// The default for `--head fitted`: 1e-3 undoes the linear probe, and with 1e-4 the backbone learns less.
pub const FITTED: LrPreset = LrPreset([3e-4; 6]);

/// The default for `--head soft`: with larger rates the head becomes confident before the backbone has
/// adapted.
pub const SOFT: LrPreset = LrPreset([1e-4, 1e-4, 1e-4, 1e-4, 1.5e-4, 1.5e-4]);

/// The preset from 1e-6 to 1e-3 in powers of ten, on the same four levels as [`NOTEBOOK`].
const README: LrPreset = LrPreset([1e-6, 1e-6, 1e-5, 1e-4, 1e-3, 1e-3]);

/// The preset for training from random weights.
pub const SCRATCH: LrPreset = LrPreset([1e-3; 6]);

impl LrPreset {
    /// The learning rates for `model`. Each of its groups takes the rate of the ResNet group at the same relative
    /// depth.
    pub fn of(self, model: Model) -> GroupLrs {
        let groups = model.groups();
        let (last, span) = (self.0.len() - 1, groups.len() - 1);
        let lrs = (0..).map(|index| self.0[(index * last + span / 2) / span]);
        groups.into_iter().zip(lrs).collect()
    }
}

/// A value of `--layer-lr`, before the model is known.
enum Value<'a> {
    Auto,
    Preset(LrPreset),
    Uniform(f64),
    List(Vec<(&'a str, f64)>),
}

/// Returns the name of the preset for which `text` is an alias, or else `text`.
pub(super) fn without_alias(text: &str) -> &str {
    match text.trim() {
        "layerwise" => "notebook",
        "layerwise-low" => "readme",
        _ => text,
    }
}

fn value(text: &str) -> Result<Value<'_>, String> {
    match without_alias(text).trim() {
        "auto" => return Ok(Value::Auto),
        "notebook" => return Ok(Value::Preset(NOTEBOOK)),
        "readme" => return Ok(Value::Preset(README)),
        "scratch" => return Ok(Value::Preset(SCRATCH)),
        _ => {}
    }
    if let Ok(lr) = text.trim().parse() {
        return Ok(Value::Uniform(lr));
    }
    let mut list = Vec::new();
    for item in text.split(',') {
        let (group, lr) = item.split_once('=').ok_or(
            "must be a number, a preset (auto, notebook, readme, scratch), or a list of GROUP=LR",
        )?;
        let (group, lr) = (group.trim(), lr.trim().parse());
        let lr = lr.map_err(|_| format!("must have a number for {group}"))?;
        match group {
            "uniform" if text.contains(',') => return Err("must have uniform=LR alone".to_owned()),
            "uniform" => return Ok(Value::Uniform(lr)),
            _ if list.iter().any(|(seen, _)| *seen == group) => {
                return Err(format!("must name {group} once"));
            }
            _ => list.push((group, lr)),
        }
    }
    Ok(Value::List(list))
}

/// Checks the syntax of a `--layer-lr` value, and returns the rates that it lists by group. Once the settings
/// are resolved, the list covers all groups.
pub fn listed(text: &str) -> Result<GroupLrs, String> {
    Ok(match value(text)? {
        Value::List(list) => list.into_iter().collect(),
        Value::Auto | Value::Preset(_) | Value::Uniform(_) => GroupLrs::default(),
    })
}

/// Reads one learning rate for all groups (`1e-3` or `uniform=1e-3`), a preset (`notebook`, `readme`, `scratch`), or a
/// list (`stem=1e-5,fc=1e-3`). Groups that a list leaves out keep their learning rate in `base`.
pub fn parse(text: &str, model: Model, base: GroupLrs) -> Result<GroupLrs, String> {
    let list = match value(text)? {
        Value::Auto => return Ok(base),
        Value::Preset(preset) => return Ok(preset.of(model)),
        Value::Uniform(lr) => return Ok(base.map(|_| lr)),
        Value::List(list) => list,
    };
    check_groups(model, list.iter().map(|(group, _)| *group))?;
    let given = |group| list.iter().find(|(named, _)| *named == group).copied();
    let or_base = |(group, lr)| given(group).unwrap_or((group, lr));
    Ok(base.iter().map(or_base).collect())
}

/// Refuses a name that is not a parameter group of `model`. The caller prefixes the error with the setting's
/// name.
pub fn check_groups<'a>(
    model: Model,
    mut names: impl Iterator<Item = &'a str>,
) -> Result<(), String> {
    let groups = model.groups();
    match names.find(|name| !groups.iter().any(|group| group == name)) {
        None => Ok(()),
        Some(name) => Err(format!(
            "must name parameter groups of {} ({}), not `{name}`",
            model.name(),
            groups.join(", ")
        )),
    }
}

/// Rounds a learning rate to three significant digits.
pub(super) fn rounded(lr: f64) -> f64 {
    format!("{lr:.2e}").parse().unwrap_or(lr)
}

/// Formats learning rates as the shortest text that [`parse`] accepts, rounded to three significant digits.
pub fn shortest(lrs: GroupLrs) -> String {
    let lrs = lrs.map(rounded);
    if lrs.values().eq(NOTEBOOK.0) {
        "notebook".to_owned()
    } else if lrs.values().all(|lr| lr == lrs[0]) {
        format!("uniform={:e}", lrs[0])
    } else {
        format(&lrs)
    }
}

/// Formats learning rates as a full list, which [`parse`] reads back without loss.
pub fn format(lrs: &GroupLrs) -> String {
    let items = lrs.iter().map(|(group, lr)| format!("{group}={lr:e}"));
    Vec::from_iter(items).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(model: &str, text: &str) -> Result<Vec<f64>, String> {
        let model = Model::named(model).unwrap();
        parse(text, model, NOTEBOOK.of(model)).map(|lrs| lrs.values().collect())
    }

    #[test]
    fn presets_lists_and_round_trip() {
        let parse = |text: &str| parsed("resnet18", text);
        assert_eq!(parse("readme").unwrap(), README.0);
        for uniform in ["uniform=0.01", "0.01", " 1e-2"] {
            assert_eq!(parse(uniform).unwrap(), [0.01; 6]);
        }
        assert_eq!(
            parse("stem=0, fc=2e-3").unwrap(),
            [0.0, 1e-5, 4.64e-5, 2.15e-4, 1e-3, 2e-3]
        );
        assert_eq!(parse(&format(&SOFT.of(Model::RESNET18))).unwrap(), SOFT.0);
        for (wrong, reason) in [
            ("notebok", "a preset (auto"),
            ("conv1=1e-3", "groups of resnet18 (stem, layer1"),
            ("fc=fast", "a number for fc"),
            ("fc=1,fc=2", "name fc once"),
            ("fc=1,uniform=2", "uniform=LR alone"),
        ] {
            let message = parse(wrong).unwrap_err();
            assert!(message.contains(reason), "{wrong}: {message}");
        }
    }

    #[test]
    fn a_preset_spreads_over_the_groups_of_any_model() {
        let lrs = parsed("efficientnet_b0", "readme").unwrap();
        assert_eq!(lrs, [1e-6, 1e-6, 1e-6, 1e-5, 1e-4, 1e-4, 1e-3, 1e-3, 1e-3]);
        let wrong = parsed("convnext_tiny", "fc=1e-3").unwrap_err();
        assert!(wrong.ends_with("stages.3, head), not `fc`"), "{wrong}");
    }
}
