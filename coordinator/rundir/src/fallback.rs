//! The linear probe that `--recipe auto` trains if its provisional fine-tuning ends with a higher validation loss.
//!
//! Until the decision is final, the probe's settings wait in [`FALLBACK`], because `config.toml` has those of
//! fine-tuning. The journal records the decision first, and that file goes last, so [`RunStore::settle_fallback`]
//! can be repeated after a crash at any point.

use coordinator_core::search::Reason;

use crate::record::RunRecord;
use crate::tensorboard::TENSORBOARD;
use crate::{
    CONFIG, CURVES, REPORT, RunStore, StoreError, atomic, exports, if_there, remove_weights,
};

pub const FALLBACK: &str = "fallback.toml";

impl RunStore {
    /// Applies the decision in `record` once it is final. If the probe has won, it removes what fine-tuning has
    /// written, and makes the probe's settings those of the run.
    pub fn settle_fallback(&mut self, record: &RunRecord) -> Result<(), StoreError> {
        let (root, fallback) = (self.root.clone(), self.root.join(FALLBACK));
        let decision = record
            .decision()
            .map(|decision| (decision.reason, decision.choice.fine_tuning));
        if !fallback.exists() || matches!(decision, Some((Reason::Provisional, _))) {
            return Ok(());
        }
        if decision != Some((Reason::FinishedModels, None)) {
            return std::fs::remove_file(&fallback).map_err(StoreError::write(&fallback));
        }
        exports::set_aside(&root)?;
        remove_weights(&root)?;
        self.truncate_epochs(0)?;
        let replace = || {
            if_there(std::fs::remove_dir_all(root.join(TENSORBOARD)))?;
            for name in [CURVES, REPORT] {
                if_there(std::fs::remove_file(root.join(name)))?;
            }
            atomic::sync(&root)?;
            std::fs::rename(&fallback, root.join(CONFIG))?;
            atomic::sync(&root)
        };
        replace().map_err(StoreError::write(&root))
    }
}
