//! `--model FILE`: imports an exported model, and adds the defaults that follow from it.

use std::io::Read;
use std::path::Path;

use coordinator_core::warning::{Warning, WarningKind};
use input::text::printable;
use models::Model;
use models::graph::{FILE_NAME, METADATA_KEY};
use settings::model::AskedModel;
use weight_files::{Format, Unusable, metadata};

use super::facts::InitialWeights;
use super::{Asked, BrokenRule, ConfigError, Precision, Preset, Weights, key, normalization};

const ADVICE: &str = "write a model file with finetune_rs.export_model(module, FILE), or pass weights to --pretrained";

/// Replaces a model file in `asked` by its model. `config` is the configuration file, if any.
pub(super) fn resolve(asked: &mut Asked, config: Option<&Path>) -> Result<(), ConfigError> {
    let weights = asked.weights().map(Path::to_owned);
    let (model, file) = match (asked.model(), asked.training.model.clone()) {
        (Some(model), _) => (model, None),
        (None, Some(AskedModel::Source(name)))
            if name.contains('@') && !Path::new(&name).exists() =>
        {
            (stored(&name, config, weights.as_deref())?, None)
        }
        (None, Some(AskedModel::Source(file))) => {
            let path = Path::new(&file);
            if matches!(asked.pretrained, None | Some(Weights::Auto)) {
                asked.pretrained = Some(Weights::Named(path.to_owned()));
            }
            let json = metadata(path, METADATA_KEY).ok_or_else(|| why_no_model(path));
            (import(path, json)?, Some(path.to_owned()))
        }
        (None, _) => return Ok(()),
    };
    asked.training.model = Some(model.into());
    let Some(graph) = model.graph() else {
        return Ok(());
    };
    if asked.weights().is_none() {
        let sentence = "an exported model starts from the weights in its file: leave out pretrained; if they are random, export with pretrained=False";
        return Err(BrokenRule::new(&[key::MODEL, key::PRETRAINED], sentence.to_owned()).into());
    }
    let kernels = super::recipe::fp32_kernels(asked.precision.unwrap_or(Precision::Auto));
    asked.training.convolution.get_or_insert(kernels);
    let input = &mut asked.preprocessing;
    if !graph.resizable || asked.recipe != Some(Preset::Auto) {
        input.image_size.get_or_insert(graph.image_size);
    }
    // Other weights, such as a `.pth` file, may not state the model's normalization.
    if let Some((file, weights)) = file.zip(weights) {
        let [of_model, of_weights] =
            [file, weights].map(|file| normalization::stated(model, &file));
        input.mean = input
            .mean
            .or(of_model[0].filter(|_| of_weights[0].is_none()));
        input.std = input
            .std
            .or(of_model[1].filter(|_| of_weights[1].is_none()));
    }
    Ok(())
}

/// Returns what the exporter has warned of in the file that `--model` names.
pub(super) fn warning(asked: &Asked) -> Option<Warning> {
    let Some(AskedModel::Source(file)) = &asked.training.model else {
        return None;
    };
    let causes = weight_files::listed(file.as_ref(), "warnings");
    let cause = printable(&causes.join("; "));
    let remedy = "if that is not what you mean, change the model and export it again";
    let warning = Warning::new(WarningKind::ExportedModel, cause, remedy);
    (!causes.is_empty()).then(|| warning.with_count(causes.len()))
}

/// Makes `--precision auto` choose fp32 for a model that fails in mixed precision, and returns a note on that.
pub(super) fn choose_precision(asked: &mut Asked) -> Option<String> {
    let cause = printable(asked.model()?.graph()?.autocast_error.as_ref()?);
    matches!(asked.precision, None | Some(Precision::Auto)).then(|| {
        asked.precision = Some(Precision::Fp32);
        format!("precision: fp32, as the model fails in mixed precision ({cause})")
    })
}

/// Returns a note on what the exporter has inferred, if `model` is an exported one.
pub(super) fn note(model: Model, weights: &InitialWeights) -> Option<String> {
    let graph = model.graph()?;
    let weights = if weights.is_untrained {
        "random weights"
    } else {
        "pretrained weights"
    };
    Some(format!(
        "model: {} with {weights}, and the head `{}` on {} features",
        graph.name, graph.classifier, graph.features
    ))
}

/// Finds the model that a run has stored under `name`: beside the configuration file, or in the initial weights.
fn stored(name: &str, config: Option<&Path>, weights: Option<&Path>) -> Result<Model, ConfigError> {
    let beside = config.map(|file| file.with_file_name(FILE_NAME));
    if let Some(file) = beside.filter(|file| file.exists()) {
        let json = std::fs::read_to_string(&file);
        import(&file, json.map_err(|error| error.to_string()))?;
    }
    if let Some(file) = weights
        && Model::named(name).is_none()
        && let Some(json) = metadata(file, METADATA_KEY)
    {
        import(file, Ok(json))?;
    }
    Model::named(name).ok_or_else(|| {
        let sentence = format!("model {name} is neither in {FILE_NAME} beside the settings nor in the initial weights: pass its file to --model");
        BrokenRule::new(&[key::MODEL], sentence).into()
    })
}

fn import(path: &Path, json: Result<String, String>) -> Result<Model, ConfigError> {
    json.and_then(|json| Model::import(&json))
        .map_err(|reason| ConfigError::Source(format!("{}: {reason}", path.display())))
}

/// Explains why the file at `path` has no architecture, from its first bytes.
fn why_no_model(path: &Path) -> String {
    let mut start = Vec::new();
    let length = std::fs::File::open(path).and_then(|file| {
        (&file).take(4096).read_to_end(&mut start)?;
        Ok(file.metadata()?.len())
    });
    let header = start.first_chunk().copied().map_or(0, u64::from_le_bytes);
    match (length, weight_files::format(&start)) {
        (Err(error), _) => format!(
            "is no built-in model, and cannot be read as a model file: {error}; timm:NAME and hf:REPO name other models"
        ),
        (Ok(length), Ok(Format::Safetensors)) if length - 8 < header => {
            "is truncated; copy or export it again".to_owned()
        }
        (_, Ok(Format::Safetensors)) => format!("holds no architecture; {ADVICE}"),
        (_, Ok(Format::Archive) | Err(Unusable::Legacy)) => {
            format!("is a pickle or an archive of PyTorch, which is never run as a model; {ADVICE}")
        }
        (_, Err(Unusable::NoWeights(cause))) => cause.to_owned(),
        (_, Err(_)) => format!("is not a model file; {ADVICE}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use settings::training::BatchNorm;

    use super::*;
    use crate::{Loaded, RunConfig};

    /// It has BatchNorm, and the groups `stem`, `blocks.0`, `blocks.1` and `fc`.
    const RESIDUAL: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../benchmarks/own-models/residual.safetensors"
    );

    /// Loads the settings for the pretrained `RESIDUAL`, with further entries in its architecture and its metadata.
    fn load(architecture: Value, mut entries: Value, settings: &str) -> Loaded {
        let mut graph: Value =
            serde_json::from_str(&metadata(RESIDUAL.as_ref(), METADATA_KEY).unwrap()).unwrap();
        for (key, value) in architecture.as_object().unwrap() {
            graph[key] = value.clone();
        }
        entries[METADATA_KEY] = graph.to_string().into();
        let header = json!({"__metadata__": entries}).to_string();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            [&(header.len() as u64).to_le_bytes(), header.as_bytes()].concat(),
        )
        .unwrap();
        RunConfig::with(&format!(
            "data = 'images'\nmodel = {:?}\n{settings}",
            file.path()
        ))
        .unwrap()
    }

    #[test]
    fn an_exported_model_keeps_its_batch_norm_at_32_pixels() {
        for (settings, expected) in [
            ("recipe = 'strong'", BatchNorm::Sync),
            ("recipe = 'auto'", BatchNorm::Ghost),
        ] {
            let loaded = load(
                json!({"resizable": true}),
                json!({}),
                &format!("image-size = 32\n{settings}"),
            );
            assert_eq!(loaded.config.training.batch_norm, expected);
        }
        for model in Model::ALL {
            assert_eq!(
                model.lacks_variance_at(32),
                model.has_batch_norm(),
                "{model:?}"
            );
            assert!(!model.lacks_variance_at(33), "{model:?}");
        }
    }

    #[test]
    fn no_recipe_but_probe_leaves_untrained_layers_random() {
        for (groups, frozen, may_probe, decays) in [
            (json!([]), 2, true, true),
            (json!(["blocks.1"]), 2, false, true),
            (json!(["blocks.0", "blocks.1"]), 1, false, false),
            (json!(["stem"]), 0, false, false),
        ] {
            let loaded = |settings| {
                load(
                    json!({}),
                    json!({"untrained_groups": groups.to_string()}),
                    settings,
                )
            };
            for (settings, expected) in [
                ("", 0),
                ("recipe = 'transfer'", frozen),
                ("recipe = 'probe'", 3),
            ] {
                assert_eq!(
                    loaded(settings).config.training.freeze.len(),
                    expected,
                    "{groups} {settings}"
                );
            }
            let rates = loaded("").config.layer_lr;
            assert_eq!(rates[0] < rates[3], decays, "{groups}");
            let auto = loaded("recipe = 'auto'");
            let constraints = auto.config.selection.unwrap().constraints.unwrap();
            assert_eq!(constraints.may_probe, may_probe, "{groups}");
        }
    }

    #[test]
    fn asking_for_bf16_alone_does_not_select_the_unmeasured_kernels() {
        use settings::training::Convolution::{Auto, Fused};
        for (settings, expected) in [
            ("recipe = 'auto'", Fused),
            ("precision = 'bf16'", Auto),
            ("recipe = 'auto'\nprecision = 'bf16'", Auto),
            ("precision = 'bf16'\nconvolution = 'fused'", Fused),
        ] {
            let config = load(json!({}), json!({}), settings).config;
            assert_eq!(config.training.convolution, expected, "{settings}");
        }
    }

    #[test]
    fn only_the_automatic_precision_avoids_autocast_for_a_model_that_fails_under_it() {
        for (error, settings, expected) in [
            (None, "", Precision::Auto),
            (Some("no kernel"), "", Precision::Fp32),
            (
                Some("no kernel"),
                "recipe = 'auto'\nprecision = 'auto'",
                Precision::Fp32,
            ),
            (Some("no kernel"), "precision = 'bf16'", Precision::Bf16),
        ] {
            let Loaded { config, notes, .. } =
                load(json!({"autocast_error": error}), json!({}), settings);
            assert_eq!(config.precision, expected, "{settings}");
            let is_noted = notes
                .concat()
                .contains("fails in mixed precision (no kernel)");
            assert_eq!(is_noted, expected == Precision::Fp32, "{notes:?}");
        }
    }

    #[test]
    fn the_warnings_of_the_exporter_become_a_printable_warning() {
        let entries = json!({"warnings": json!(["one", "two\nlines"]).to_string()});
        for settings in ["", "recipe = 'auto'"] {
            let warnings = load(json!({}), entries.clone(), settings).warnings;
            assert_eq!(warnings[0].cause, "one; two\\nlines");
        }
    }
}
