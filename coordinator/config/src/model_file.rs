//! `--model FILE`: imports an exported model, and adds the defaults that follow from it.

use std::io::Read;
use std::path::Path;

use coordinator_core::warning::{Warning, WarningKind};
use input::text::printable;
use models::Model;
use models::graph::{FILE_NAME, METADATA_KEY};
use settings::model::is_source;
use weight_files::{Format, Unusable, metadata};

use super::{BrokenRule, ConfigError, Given, key, normalization};

const ADVICE: &str = "write a model file with finetune_rs.export_model(module, FILE), or pass weights to --pretrained";

/// Replaces a model file in `given` by the name of its model. `config` is the configuration file, if any.
pub(super) fn resolve(given: &mut Given, config: Option<&Path>) -> Result<(), ConfigError> {
    let Some(value) = given.text(key::MODEL) else {
        return Ok(());
    };
    let weights = given.text(key::PRETRAINED).filter(|from| from != "auto");
    let model = match Model::named(&value) {
        Some(model) => model,
        // The parser reports an unknown name.
        None if !is_source(&value) => return Ok(()),
        None if value.contains('@') && !Path::new(&value).exists() => {
            stored(&value, config, weights.as_deref())?
        }
        None => {
            given.set(key::PRETRAINED, weights.as_ref().unwrap_or(&value));
            let path = Path::new(&value);
            let json = metadata(path, METADATA_KEY).ok_or_else(|| why_no_model(path));
            import(path, json)?
        }
    };
    let Some(graph) = model.graph() else {
        return Ok(());
    };
    if !given.names_weights() {
        let sentence = "an exported model starts from the weights in its file: leave out pretrained; if they are random, export with pretrained=False";
        return Err(BrokenRule::new(&[key::MODEL, key::PRETRAINED], sentence.to_owned()).into());
    }
    given.set(key::MODEL, model.name());
    given.or(key::CONVOLUTION, "fused");
    if !graph.resizable || !given.is(key::RECIPE, "auto") {
        given.or(key::IMAGE_SIZE, &graph.image_size.to_string());
    }
    // Other weights, such as a `.pth` file, may not state the model's normalization.
    for key in [key::MEAN, key::STD] {
        if let Some(file) = &weights
            && normalization::stated(key, model, file.as_ref()).is_none()
            && let Some(stated) = metadata(value.as_ref(), key)
        {
            given.or(key, &stated);
        }
    }
    Ok(())
}

/// Returns what the exporter has warned of in the file that `--model` names.
pub(super) fn warning(given: &Given) -> Option<Warning> {
    let file = given.text(key::MODEL).filter(|value| is_source(value))?;
    let causes = weight_files::listed(file.as_ref(), "warnings");
    let cause = printable(&causes.join("; "));
    let remedy = "if that is not what you mean, change the model and export it again";
    let warning = Warning::new(WarningKind::ExportedModel, cause, remedy);
    (!causes.is_empty()).then(|| warning.with_count(causes.len()))
}

/// Makes `--precision auto` choose fp32 for a model that fails in mixed precision, and returns a note on that.
pub(super) fn choose_precision(given: &mut Given) -> Option<String> {
    let model = Model::named(&given.text(key::MODEL)?)?;
    let cause = printable(model.graph()?.autocast_error.as_ref()?);
    let is_auto = given
        .text(key::PRECISION)
        .is_none_or(|value| value == "auto");
    is_auto.then(|| {
        given.set(key::PRECISION, "fp32");
        format!("precision: fp32, as the model fails in mixed precision ({cause})")
    })
}

/// Returns a note on what the exporter has inferred, if `model` is an exported one.
pub(super) fn note(model: Model, given: &Given) -> Option<String> {
    let graph = model.graph()?;
    let weights = if given.is_untrained() {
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
fn stored(name: &str, config: Option<&Path>, weights: Option<&str>) -> Result<Model, ConfigError> {
    let beside = config.map(|file| file.with_file_name(FILE_NAME));
    if let Some(file) = beside.filter(|file| file.exists()) {
        let json = std::fs::read_to_string(&file);
        import(&file, json.map_err(|error| error.to_string()))?;
    }
    if let Some(file) = weights.map(Path::new)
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
    use crate::{Loaded, Precision, RunConfig};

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
                ("", frozen),
                ("recipe = 'transfer'", frozen),
                ("recipe = 'probe'", 3),
            ] {
                assert_eq!(
                    loaded(settings).config.training.freeze.len(),
                    expected,
                    "{groups} {settings}"
                );
            }
            let auto = loaded("recipe = 'auto'");
            assert_eq!(auto.origins.of("layer-decay").is_some(), decays, "{groups}");
            let constraints = auto.config.selection.unwrap().constraints.unwrap();
            assert_eq!(constraints.may_probe, may_probe, "{groups}");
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
