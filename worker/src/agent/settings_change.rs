//! Decides whether a worker that reconnects to its job keeps its training thread, which reads its settings only once.

use proto::v1;

/// Returns whether the session that began with `now` needs another training thread than the one started for `before`.
/// That is so in another run of the job, and if a phase of the job or a resume has changed a setting.
pub(super) fn needs_new_thread(before: &v1::Registered, now: &v1::Registered) -> bool {
    before.run_id != now.run_id || binding_settings(before) != binding_settings(now)
}

/// Returns the settings without those that are not worth a retained state. Any setting that is not listed here is
/// binding, so that no rank trains with an outdated one.
fn binding_settings(registered: &v1::Registered) -> Option<v1::Settings> {
    Some(v1::Settings {
        // The coordinator compares the files themselves, which a resume may find in another place.
        data: String::new(),
        validation: None,
        unlabelled: None,
        corrections: None,
        known_files: String::new(),
        // A retained state takes the place of the initial weights.
        pretrained: None,
        offered_weights: Vec::new(),
        // Each assignment names the precision, and the device stays that of the state.
        precision: 0,
        device: String::new(),
        // No result depends on these.
        slice: 0,
        neighbours: 0,
        earlier_copies: Vec::new(),
        feature_region: 0,
        collective_timeout_seconds: 0,
        hold_timeout_seconds: 0,
        otlp_endpoint: String::new(),
        ..registered.settings.clone()?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restarts_after(change: fn(&mut v1::Settings)) -> bool {
        let registered = |settings| v1::Registered {
            settings: Some(settings),
            ..v1::Registered::default()
        };
        let mut settings = v1::Settings::default();
        let before = registered(settings.clone());
        change(&mut settings);
        needs_new_thread(&before, &registered(settings))
    }

    #[test]
    fn a_setting_that_results_depend_on_needs_a_new_thread() {
        assert!(restarts_after(|settings| {
            settings.training = [("gradient-compression".into(), "bf16".into())].into();
        }));
        assert!(restarts_after(|settings| {
            settings.preprocessing = [("image-size".into(), "64".into())].into();
        }));
        assert!(restarts_after(|settings| settings.selects_model = true));
        assert!(restarts_after(|settings| settings.micro_batch = 8));
        assert!(restarts_after(|settings| settings.seed = 1));
    }

    #[test]
    fn a_resume_with_other_workers_or_paths_keeps_the_state() {
        assert!(!restarts_after(|settings| {
            settings.known_files = "fingerprint".to_owned();
            settings.data = "moved".to_owned();
            settings.slice = 8;
            settings.hold_timeout_seconds = 5;
        }));
    }
}
