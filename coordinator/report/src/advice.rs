//! What to try next if a model hardly beats its baseline.

use rundir::StoredRun;

/// Returns the next thing to try after `run`, as a clause that starts in lower case.
pub(crate) fn next_step(run: &StoredRun) -> &'static str {
    after(&toml::from_str(&run.settings).unwrap_or_default())
}

fn after(settings: &toml::Table) -> &'static str {
    let setting = |key| settings.get(key).and_then(toml::Value::as_str);
    match (setting("recipe"), setting("effort")) {
        (Some("auto"), Some("thorough")) => {
            "look for wrong labels with `coordinator check --images`, or add images, cropped to what decides the label"
        }
        (Some("auto"), _) => "try --effort thorough, which uses larger images and more backbones",
        _ => "try --recipe auto, which compares several ways to train",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_never_repeats_what_the_run_has_tried() {
        for (settings, expected) in [
            ("recipe = 'transfer'", "--recipe auto"),
            ("recipe = 'auto'", "--effort thorough"),
            ("recipe = 'auto'\neffort = 'thorough'", "check --images"),
        ] {
            let advice = after(&toml::from_str(settings).unwrap());
            assert!(advice.contains(expected), "{advice}");
        }
    }
}
