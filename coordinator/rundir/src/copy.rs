//! Copies files between the directory of a study and those of its candidates. The journal, the settings and the logs
//! stay each run's own. Every file is replaced atomically, and a copy that a crash has cut short can be repeated.

use std::fs::File;
use std::io;
use std::path::Path;

use coordinator_core::event::{Position, StopReason};

use crate::checkpoints::StagedState;
use crate::checksums::declare;
use crate::journal::EVENTS;
use crate::tensorboard::TENSORBOARD;
use crate::{
    ANNOTATIONS, ARCHITECTURE, BAD_FILES, BEST_WEIGHTS, CONFIG, CURVES, Checkpoints, Checksum,
    Checksums, DELIVERED, EPOCHS, FILES, HUB_CONFIG, INHERITED, INPUTS, LABELS, METRICS, MISTAKES,
    MODEL_CARD, ORIGINAL_SIZE, PREDICTIONS, RunStore, SPLIT, StoreError, StoredRun,
    VALIDATED_HEADS, WARNINGS, epochs, exports, file_names, if_there, read_if_there,
};

/// The files that describe the data set. The split is last, because it marks the others as written.
const DATA: [&str; 6] = [FILES, INHERITED, BAD_FILES, ORIGINAL_SIZE, LABELS, SPLIT];
/// The files that describe the best weights.
const DESCRIPTIONS: [&str; 8] = [
    ARCHITECTURE,
    WARNINGS,
    MODEL_CARD,
    HUB_CONFIG,
    CURVES,
    PREDICTIONS,
    MISTAKES,
    INPUTS,
];

/// Opens and hashes the best weights of the run in `root`, if it has any. The open file keeps its contents when the run
/// replaces them.
fn open_weights(root: &Path) -> Result<Option<(File, Checksum)>, StoreError> {
    let path = root.join(BEST_WEIGHTS);
    let hashed = File::open(&path).and_then(|mut file| {
        let checksum = Checksum::read(&mut file)?;
        Ok((file, checksum))
    });
    if_there(hashed).map_err(StoreError::read(&path))
}

impl RunStore {
    /// Copies the split and the list of files of the run in `source`.
    pub fn copy_data(&self, source: &Path) -> Result<(), StoreError> {
        for name in DATA {
            if let Some(bytes) = read_if_there(&source.join(name))? {
                self.replace(name, Some(&bytes))?;
            }
        }
        Ok(())
    }

    /// Replaces this run's data, epochs and best weights with those of the run in `source`, which may be training.
    /// This run's checkpoints would no longer fit, and are removed.
    pub fn copy_results(&mut self, source: &Path) -> Result<(), StoreError> {
        // A run writes its weights after their epoch, and an epoch after its details, so these reads fit each other.
        let weights = open_weights(source)?;
        let metrics = read_if_there(&source.join(METRICS))?;
        self.directory().checked()?;
        self.checkpoints().discard_after(Position::start_of(0))?;
        self.copy_data(source)?;
        let mut names = [source, &self.root]
            .map(|root| file_names(root, EPOCHS))
            .concat();
        names.extend(DESCRIPTIONS.map(str::to_owned));
        for name in names {
            self.replace(&name, read_if_there(&source.join(&name))?.as_deref())?;
        }
        self.replace(METRICS, metrics.as_deref())?;
        self.epochs = epochs::read(&self.root)?;
        self.replace_weights(BEST_WEIGHTS, weights)?;
        self.link_event_files(source)
    }

    /// Makes this run deliver the model of the finished run in `source`, whose results it copies into [`DELIVERED`].
    pub fn deliver_candidate(
        &self,
        source: &Path,
        validated_head: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        exports::set_aside(&self.root)?;
        // timm would read it with an exported `model.safetensors`, which has another architecture from now on.
        if self.root.join(HUB_CONFIG).exists() {
            exports::set_one_aside(&self.root, HUB_CONFIG)?;
        }
        self.replace(VALIDATED_HEADS, validated_head)?;
        let epochs = file_names(source, EPOCHS);
        let names = epochs
            .iter()
            .map(String::as_str)
            .chain(DATA)
            .chain(DESCRIPTIONS);
        let copy = |name: &str| {
            let contents = read_if_there(&source.join(name))?;
            self.replace(&format!("{DELIVERED}/{name}"), contents.as_deref())
        };
        names
            .chain([ANNOTATIONS, EVENTS, METRICS])
            .try_for_each(copy)?;
        self.replace_weights(
            &format!("{DELIVERED}/{BEST_WEIGHTS}"),
            open_weights(source)?,
        )?;
        // The settings are last, because they mark the copy as complete.
        copy(CONFIG)
    }

    /// Copies the newest checkpoint of the run in `source`, whose results this run has and which is not training. The
    /// one from [before a refit](Checkpoints::before_refit) is copied too.
    pub fn copy_checkpoint(&self, source: &Path) -> Result<(), StoreError> {
        let checkpoints = Checkpoints::open(&self.directory().resolve(source)?);
        let epochs = self.epochs.len() as u32;
        let mut newest = checkpoints.newest(epochs)?.checkpoint;
        if StoredRun::read(source)?.record.end() == Some(StopReason::NonFiniteLoss) {
            // Weights from the epoch that diverged are of no use, even if they are still finite.
            let sound = self
                .epochs
                .iter()
                .take_while(|epoch| epoch.validation_loss.is_finite());
            let validated = Position::start_of(sound.count() as u32 + 1);
            newest = checkpoints
                .positions()?
                .into_iter()
                .find(|at| *at <= validated && Some(*at) <= newest);
        }
        let is_older = |at: &Position| Some(*at) < newest && checkpoints.state_path(*at).exists();
        let before_refit = checkpoints.before_refit().filter(is_older);
        for position in before_refit.into_iter().chain(newest) {
            let path = checkpoints.state_path(position);
            let state = File::open(&path).and_then(|file| StagedState::copy(&self.root, file));
            let state = state.map_err(StoreError::read(&path))?;
            self.checkpoints().commit(position, state)?;
        }
        Ok(())
    }

    /// Gives a file these `contents` unless it has them, or removes it if there are none.
    pub(crate) fn replace(&self, name: &str, contents: Option<&[u8]>) -> Result<(), StoreError> {
        self.directory().checked()?;
        let Some(bytes) = contents else {
            return declare::remove_files(&self.root, &[name]);
        };
        self.write_if_changed(name, Checksum::of(bytes), |path| {
            atomic_file::write(path, bytes)
        })
    }

    /// Is like [`replace`](Self::replace), for a file that is too large to be read into memory.
    fn replace_weights(
        &self,
        name: &str,
        weights: Option<(File, Checksum)>,
    ) -> Result<(), StoreError> {
        let Some((file, checksum)) = weights else {
            return declare::remove_files(&self.root, &[name]);
        };
        self.write_if_changed(name, checksum, |path| atomic_file::copy(&file, path))
    }

    fn write_if_changed(
        &self,
        name: &str,
        contents: Checksum,
        write: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        let (root, path) = (&self.root, self.root.join(name));
        let declared = Checksums::read(root).unwrap_or_default();
        if path.exists() && declared.contents(name).eq([&contents]) {
            return Ok(());
        }
        if name == BEST_WEIGHTS {
            exports::set_aside(root)?;
        }
        let write = || {
            std::fs::create_dir_all(atomic_file::directory(&path))?;
            declare::writing_hashed(root, [(name, contents)], || write(&path))
        };
        write().map_err(StoreError::write(&path))
    }

    /// Replaces TensorBoard's event files with hard links, which grow with the originals. Without links, there are
    /// none, and those of the candidates serve.
    fn link_event_files(&self, source: &Path) -> Result<(), StoreError> {
        let (names, mut outdated) = (
            file_names(source, TENSORBOARD),
            file_names(&self.root, TENSORBOARD),
        );
        outdated.retain(|name| !names.contains(name));
        declare::remove_files(&self.root, &outdated)?;
        for name in names {
            let path = self.root.join(&name);
            let folder = std::fs::create_dir_all(atomic_file::directory(&path));
            let _ = folder.and_then(|()| std::fs::hard_link(source.join(&name), &path));
        }
        Ok(())
    }
}
