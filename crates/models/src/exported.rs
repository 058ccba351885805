//! Adds exported models to the registry, and looks models up by name.
//!
//! Exported models are interned: each is parsed once, never changes, and lives as long as the process. Its name
//! contains a checksum of its architecture, so the name means the same model in every process and in every file.

use std::sync::{Mutex, MutexGuard, PoisonError};

use clap::ValueEnum;
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use crate::families::{convnext, vit};
use crate::graph::{ATTENTION, BATCH_NORM, Graph};
use crate::model::{Definition, FineTuning, Model, Spec};

fn interned() -> MutexGuard<'static, Vec<Model>> {
    static MODELS: Mutex<Vec<Model>> = Mutex::new(Vec::new());
    MODELS.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Model {
    /// The built-in or [imported](Self::import) model with this name, which may include the tag of its default weights.
    pub fn named(name: &str) -> Option<Self> {
        let imported = || {
            interned()
                .iter()
                .copied()
                .find(|model| model.name() == name)
        };
        Self::from_str(name, false).ok().or_else(imported)
    }

    /// The [title](Self::title) for a stored name, whose model need not be known to this process.
    pub fn title_of(name: &str) -> &str {
        match name.split_once('@') {
            Some((title, _)) => title,
            None => Self::named(name).map_or(name, |model| model.title()),
        }
    }

    /// Returns the exported model with this architecture.
    ///
    /// # Errors
    /// Those of [`Graph::parse`].
    pub fn import(json: &str) -> Result<Self, String> {
        let mut models = interned();
        let is_same = |model: &&Self| model.graph().is_some_and(|graph| graph.json == json);
        if let Some(model) = models.iter().find(is_same) {
            return Ok(*model);
        }
        let graph = &*Box::leak(Box::new(Graph::parse(json)?));
        let checksum = HEXLOWER.encode(&Sha256::digest(json));
        let flops_at_224 =
            graph.flops as f64 * (224.0 / (graph.image_size.area() as f64).sqrt()).powi(2);
        let model = Self(Box::leak(Box::new(Spec {
            name: format!("{}@{checksum:.12}", graph.name).leak(),
            title: &graph.name,
            definition: Definition::Exported(graph),
            patch_size: None,
            pretrained: None,
            fine_tuning: fine_tuning(graph),
            // This line passes through MobileNetV3 and ConvNeXt-T.
            cost: 0.7 + 0.7e-9 * flops_at_224,
        })));
        models.push(model);
        Ok(model)
    }
}

/// Takes the hyperparameters of the built-in family that the model resembles, and freezes three quarters of its stages.
fn fine_tuning(graph: &Graph) -> FineTuning {
    let nodes = || graph.stages.iter().flat_map(|stage| &stage.train);
    let uses = |op: &str| nodes().any(|node| node.op == op);
    let family = match (uses(BATCH_NORM), uses(ATTENTION) || uses("softmax.int")) {
        (true, false) => Model::RESNET18,
        (false, true) => vit::SMALL,
        _ => convnext::TINY,
    };
    FineTuning {
        frozen_stages: graph.stages.len() * 3 / 4,
        ..family.fine_tuning()
    }
}
