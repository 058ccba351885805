//! Enters a generation: joins its process group and receives the initial training state.

use models::Model;
use protocol::{Activity, Assignment, Origin, Precision};
use worker_control::TrainError;
use worker_data::available_memory;

use super::Worker;
use super::failure::{internal, weights_failure};
use super::group::{self, RankHandle};
use super::link::Download;
use super::micro_batch::samples_that_fit;
use super::replica::Replica;
use crate::model::weights::Pretrained;

impl Worker<'_> {
    /// Adopts the generation, position, thread count and duplicates of `assignment`.
    fn enter(&mut self, assignment: &Assignment) {
        self.activity.enter(Activity::Forming);
        self.activity.at(assignment.generation, assignment.position);
        self.compute.use_threads(assignment.threads);
        self.data.duplicates.clone_from(&assignment.duplicates);
    }

    pub(super) fn load_checkpoint(&mut self, assignment: &Assignment) -> Result<(), TrainError> {
        self.enter(assignment);
        let file = self.fetch(Download::Checkpoint(assignment.position))?;
        self.state()?.load_checkpoint(&file)
    }

    pub(super) fn rendezvous(&mut self, assignment: &Assignment) -> Result<(), TrainError> {
        self.enter(assignment);
        self.group = group::rendezvous(
            assignment,
            self.setup,
            &self.compute,
            self.link,
            self.warm_up.step(),
        )?;
        Ok(())
    }

    /// Limits the micro-batch size on a CPU to what fits in free memory, which `sharing` ranks divide. It
    /// must run while no rank computes, or the first rank would leave less for the others.
    fn update_memory_limit(&mut self, precision: Precision, sharing: u32) {
        if self.compute.gpu().is_none()
            && let Some(free) = available_memory()
        {
            let (training, side) = (&self.settings.training, self.settings.transform.size);
            let width = if precision == Precision::Fp32 { 4 } else { 2 };
            let free = free / u64::from(sharing);
            let network = training.model.architecture(side);
            // The last epoch trains the most stages.
            let frozen = training.stages_without_gradients(u32::MAX);
            let samples = samples_that_fit(free, &network, frozen, side, width);
            self.micro_batches.update_memory_limit(samples);
        }
    }

    /// Returns a newly initialized replica, reusing the one from the warm-up if there is one.
    pub(super) fn create(&mut self, pretrained: bool) -> Result<Replica, TrainError> {
        let classes = self.data.manifest.classes.len();
        let new = || Replica::new(self.settings, classes, self.compute.device);
        let mut replica = self.warm_up.take().unwrap_or_else(new);
        self.data
            .supervision
            .initialize_head(replica.model.head(), &self.settings.training);
        let pretrained = pretrained && !self.settings.selects_model;
        if let (true, Some(path)) = (pretrained, &self.settings.pretrained) {
            let weights = self.pretrained(self.settings.training.model, path)?;
            // The rows that a file has are in the user's units, and replace only some of the head's.
            self.data
                .supervision
                .unstandardize_head(replica.model.head());
            replica.load_pretrained(weights, self.settings, &self.data.manifest.classes)?;
            self.data.supervision.standardize_head(replica.model.head());
        }
        replica.restart_ema()?;
        Ok(replica)
    }

    /// Reads the pretrained weights at `path`, or downloads them from the coordinator if this machine lacks them.
    /// Those of an exported `model` are downloaded in any case, because a local file may be an earlier export.
    pub(super) fn pretrained(&self, model: Model, path: &String) -> Result<Pretrained, TrainError> {
        let has_own = model.graph().is_none() && Pretrained::exists(path);
        if has_own || !self.settings.offered_weights.contains(path) {
            return Pretrained::read(path).map_err(weights_failure);
        }
        tracing::info!("downloading {path} from the coordinator");
        let bytes = self.fetch(Download::Pretrained(path.clone()))?;
        Pretrained::parse(path, &bytes).map_err(weights_failure)
    }

    pub(super) fn broadcast(&mut self, assignment: &Assignment) -> Result<(), TrainError> {
        let group = self.group.take();
        let retains = self.control.retained().retained.is_some();
        let replica = self.state()?;
        replica.compute_in(assignment.precision);
        match &group {
            Some(group) => replica.broadcast_state(group, assignment.source, retains)?,
            None if assignment.world_size == 1 => {}
            None => return Err(internal("there is no process group")),
        }
        // Ranks that have already trained still hold their memory, so a newcomer has the free memory to
        // itself.
        let is_newcomer = assignment.origin == Origin::Retained && !retains;
        let sharing = if is_newcomer {
            1
        } else {
            self.settings.neighbours
        };
        self.update_memory_limit(assignment.precision, sharing);
        self.rank = Some(RankHandle::new(
            assignment,
            group,
            self.settings.training.batch_norm,
            self.activity,
        ));
        Ok(())
    }
}
