//! Gives the models of a finished run other thresholds, and replaces everything that has followed from the former ones.

use coordinator_core::event::TestFigures;
use scoring::{Breakdown, Mistake};
use serde_json::{Value, json};

use crate::{
    COMPARISON, CONFIG, DELIVERED, Delivered, ENSEMBLE, HUB_CONFIG, MISTAKES, PREDICTIONS,
    RunStore, StoreError, StoredRun, TRADE_OFF, breakdowns, exports,
};

/// A model of a run with other thresholds, and its figures under them.
#[derive(Debug)]
pub struct Retuned {
    pub model: Delivered,
    pub file: Vec<u8>,
    pub validation: Breakdown,
    pub validation_loss: Option<f64>,
    pub test: Option<TestFigures>,
}

impl RunStore {
    /// Stores the `models`, the one with which the run predicts first, and has `amend` record the demand in the text of
    /// the settings. Returns whether exports have moved to [`exports::PREVIOUS`].
    ///
    /// The figures of the first model change first, and its file last, so a crash in between leaves them with
    /// different thresholds, which shows.
    pub fn replace_thresholds(
        &self,
        models: &[Retuned],
        amend: impl Fn(&str) -> String,
    ) -> Result<bool, StoreError> {
        let (root, run) = (self.directory().checked()?, StoredRun::read(self.root())?);
        let mut outdated = exports::list(root);
        outdated.retain(|name| *name != ENSEMBLE);
        let has_exports = !outdated.is_empty();
        outdated.extend(
            [COMPARISON, TRADE_OFF]
                .into_iter()
                .filter(|name| root.join(name).exists()),
        );
        for name in outdated {
            exports::set_one_aside(root, name)?;
        }
        for own in models {
            match (own.model, run.delivered_candidate()?) {
                (Delivered::Ensemble(_), _) => {
                    self.write_ensemble_validation(
                        &own.validation.validation,
                        own.validation_loss,
                    )?;
                }
                (_, None) => self.replace_breakdown(&run, "", &own.validation)?,
                (_, Some(candidate)) => {
                    let folder = format!("{DELIVERED}/");
                    self.replace_breakdown(&candidate, &folder, &own.validation)?;
                    self.replace(
                        &(folder + CONFIG),
                        Some(amend(&candidate.settings).as_bytes()),
                    )?;
                }
            }
            match (own.model, own.test.clone()) {
                (_, None) => {}
                (Delivered::BestWeights, Some(test)) => self.write_test_of_best_weights(test)?,
                (_, Some(test)) => self.write_delivered_test(test)?,
            }
        }
        self.write(CONFIG, amend(&run.settings).as_bytes())?;
        for own in models.iter().rev() {
            self.write(own.model.file(), &own.file)?;
        }
        Ok(has_exports)
    }

    /// Replaces the validation of the best epoch of the `run` in this `folder`, and the files that repeat parts of it.
    fn replace_breakdown(
        &self,
        run: &StoredRun,
        folder: &str,
        new: &Breakdown,
    ) -> Result<(), StoreError> {
        let epoch = run.record.best_epoch().unwrap_or_default();
        let (name, former) = (
            breakdowns::name(epoch),
            run.breakdown(epoch)?.unwrap_or_default(),
        );
        let replace = |name: &str, text: Option<String>| {
            self.replace(
                &format!("{folder}{name}"),
                text.map(|text| text + "\n").as_ref().map(String::as_bytes),
            )
        };
        let text = breakdowns::encode(epoch, new)
            .map_err(|error| StoreError::damaged(&run.path.join(&name), error))?;
        replace(&name, Some(text))?;

        // A heat map explains one wrong prediction, so it stays only with that.
        let mistake_of = |breakdown: &Breakdown, image: u32| {
            let all = &breakdown
                .cross_validated
                .as_ref()
                .unwrap_or(&breakdown.validation)
                .mistakes;
            let found = all.iter().find(|mistake| mistake.sample == image);
            found.map(|own: &Mistake| (own.output, own.confused_with))
        };
        let mut pictures = run.mistakes()?;
        pictures.retain(|own| mistake_of(&former, own.image) == mistake_of(new, own.image));
        replace(MISTAKES, Some(json!(pictures).to_string()))?;
        replace(PREDICTIONS, None)?;

        if let Some(Ok(Value::Object(mut config))) = run
            .file(HUB_CONFIG)?
            .map(|text| serde_json::from_slice(&text))
        {
            match new.validation.output_stats().as_slice() {
                [] => config.remove("outputs"),
                stats => config.insert("outputs".to_owned(), json!(stats)),
            };
            replace(HUB_CONFIG, Some(format!("{:#}", Value::Object(config))))?;
        }
        Ok(())
    }
}
