//! What a run takes over from the one that `--pretrained` names, or whose review `--corrections` names.

use std::path::Path;

use declaration::{Declaration, Inherited, Settings};
use input::text::quoted;

use crate::{Asked, Preset, RunConfig, asked, key, recipe};

/// The most characters of a value that a note shows.
const SHOWN: usize = 30;

impl Asked {
    /// Returns whether these flags take the setting `key` from the run that they inherit from.
    pub(crate) fn inherits(&self, key: &str) -> bool {
        asked::declared(key).is_some_and(|setting| match setting.inherited {
            Inherited::WithImages if self.continues_run => self.continues_data,
            Inherited::WithMetric if self.continues_run => {
                self.metric.is_none() && !self.undoes(key::METRIC)
            }
            _ => setting.decides_model(),
        })
    }

    /// Says which of the `earlier` settings in this `file` these flags keep, as far as they are not the defaults.
    pub(crate) fn inheritance_notes(&self, file: &Path, earlier: &Self) -> Vec<String> {
        let run = if self.continues_run {
            "earlier"
        } else {
            "reviewed"
        };
        let mut notes = vec![format!(
            "settings: from the {run} run, in {}",
            file.display()
        )];
        let declared = RunConfig::defaults().to_asked();
        let own = earlier
            .unlike(&declared)
            .unlike(&recipe::recipe_values(Preset::Default));
        let is_open = |setting: &Declaration| !self.has(setting) && !self.undoes(setting.name);
        let mut kept = Vec::new();
        for (setting @ Declaration { name, .. }, value) in own.only(is_open).entries() {
            match self.inherits(name) {
                true if setting.is_path || value.chars().count() > SHOWN => kept.push(format!("--{name}")),
                true => kept.push(format!("--{name}={}", quoted(&value))),
                false if setting.inherited == Inherited::WithImages => notes.push(format!(
                    "settings: the data has other images, so repeat the {run} run's --{name} to keep using it"
                )),
                false => {}
            }
        }
        if self.continues_run && !kept.is_empty() {
            notes.insert(
                1,
                format!("settings: keeps the {run} run's {}", kept.join(" ")),
            );
        }
        notes
    }
}
