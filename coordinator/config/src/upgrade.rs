//! Upgrades the settings that earlier releases have stored, in memory. No other code knows what those lack.
//!
//! A run stores every setting, so a missing one is newer than the run, which then keeps the behaviour that it had. That is
//! the declared default, except for the values here. Only a run that has yet to choose its model stores fewer.

use declaration::Settings;
use settings::augment::{AugmentOn, FlipChance};
use settings::preprocessing::Preprocessing;
use settings::training::Convolution;

use super::{Asked, Preset, Texts, key};

/// Whether an earlier release has `stored` these settings. This one always stores `presentation`.
fn is_earlier(stored: &Texts) -> bool {
    !stored.contains_key(key::PRESENTATION)
}

fn former() -> Asked {
    let mut former = Asked {
        recipe: Some(Preset::Notebook),
        preprocessing: Preprocessing::TORCHVISION.to_asked(),
        ..Asked::default()
    };
    former.training.convolution = Some(Convolution::Direct);
    former.training.augment_on = Some(AugmentOn::Host);
    former
}

/// Upgrades the settings of a run or of a candidate.
pub(super) fn settings(stored: &mut Texts) {
    let asked = Asked::from_valid_texts(stored);
    if asked.has_to_choose() && !is_earlier(stored) {
        return;
    }
    let mut former = former();
    if asked.recipe == Some(Preset::Auto) && asked.has_to_choose() {
        let (all, reading) = (former.preprocessing, &asked.preprocessing);
        former = Asked::default();
        former.training.precise_batch_norm = Some(0);
        former.preprocessing.presentation = all.presentation;
        // A run that has chosen its bands has chosen these too, unless it is older.
        if reading.resize.is_some() || reading.bands.is_some() {
            former.preprocessing.declarations = all.declarations;
            former.preprocessing.band_names = all.band_names;
        }
    } else if asked.has_to_choose() {
        // That was the default of every candidate of `--model auto`, whose image size is still open.
        former.recipe = Some(if asked.has_multilayer_head() {
            Preset::Probe
        } else {
            Preset::Finetune
        });
        former.preprocessing.image_size = None;
    }
    for (key, value) in former.texts() {
        stored.entry(key).or_insert(value);
    }
    // Both timeouts had the default 60, a combination that validation rejects.
    let is_60 = |key| stored.get(key).is_some_and(|value| value == "60");
    if is_60(key::COLLECTIVE_TIMEOUT) && is_60(key::STALL_TIMEOUT) {
        stored.insert(key::COLLECTIVE_TIMEOUT.to_owned(), "20".to_owned());
    }
}

impl Asked {
    /// Returns the values that further candidates of a sweep need in order to be like those of its stored `candidates`
    /// that lack settings. `varied` has a value of each setting that the sweep varies.
    pub fn like_candidates<'a>(
        candidates: impl IntoIterator<Item = &'a Texts>,
        varied: &Self,
    ) -> Self {
        let upgraded = |stored: &Texts| {
            let mut stored = stored.clone();
            settings(&mut stored);
            Self::from_valid_texts(&stored)
        };
        let earlier = candidates.into_iter().filter(|stored| is_earlier(stored));
        let all = Vec::from_iter(earlier.map(upgraded));
        let Some(first) = all.first() else {
            return Self::default();
        };
        let mut former = Self {
            recipe: first.recipe,
            global_batch: first.global_batch,
            preprocessing: first.preprocessing.clone(),
            ..Self::default()
        };
        let varies_model = varied.training.model.is_some() || varied.pretrained.is_some();
        if varies_model {
            let input = &mut former.preprocessing;
            (input.image_size, input.mean, input.std) = (None, None, None);
        } else if varied.recipe.is_none() && varied.training.head.is_none() {
            former.layer_lr.clone_from(&first.layer_lr);
        }
        former.training.hflip = first.training.hflip.or(Some(FlipChance::Fixed(0.5)));
        former.training.augment_on = first.training.augment_on;
        former.training.precise_batch_norm = first.training.precise_batch_norm.or(Some(0));
        let differs = |setting: &_| all.iter().any(|other| other.unlike(first).has(setting));
        former.only(|setting| !differs(setting))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::asked::table_texts;

    fn upgraded(text: &str) -> Texts {
        let mut texts = table_texts(&text.parse().unwrap());
        settings(&mut texts);
        texts
    }

    #[test]
    fn time_outs_that_were_defaults_once_are_accepted() {
        for (stall, expected) in [(60, "20"), (61, "60")] {
            let stored = upgraded(&format!("collective-timeout = 60\nstall-timeout = {stall}"));
            assert_eq!(stored["collective-timeout"], expected);
        }
    }

    #[test]
    fn a_run_that_is_older_than_a_setting_keeps_its_behaviour() {
        let old = upgraded("exif-orientation = 'apply'");
        for (key, value) in [
            ("convolution", "direct"),
            ("augment-on", "host"),
            ("transparency", "ignore"),
            ("exif-orientation", "apply"),
            ("presentation", "ignore"),
            ("band-names", "none"),
            ("bands", "rgb"),
            ("recipe", "notebook"),
        ] {
            assert_eq!(old[key], value, "{key}");
        }
        let auto = upgraded("recipe = 'auto'");
        assert_eq!(auto["precise-batch-norm"], "0");
        assert!(!auto.contains_key("bands") && !auto.contains_key("image-size"));
        let newer = upgraded("recipe = 'auto'\nprecise-batch-norm = 128");
        assert_eq!(newer["precise-batch-norm"], "128");
        assert_eq!(upgraded("model = 'auto'")["recipe"], "finetune");
        assert_eq!(
            upgraded("model = 'auto'\nhead = 'multilayer'")["recipe"],
            "probe"
        );
        assert_eq!(upgraded("recipe = 'auto'\npresentation = 'apply'").len(), 2);
    }
}
