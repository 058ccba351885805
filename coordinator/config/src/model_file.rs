//! `--model FILE`: imports an exported model, and adds the defaults that follow from it.

use std::io::Read;
use std::path::Path;

use models::Model;
use models::graph::{FILE_NAME, METADATA_KEY};
use settings::model::is_source;
use weight_files::{Format, Unusable, metadata};

use super::{BrokenRule, ConfigError, Given, normalization};

const ADVICE: &str = "write a model file with finetune_rs.export_model(module, FILE), or pass weights to --pretrained";

/// Replaces a model file in `given` by the name of its model. `config` is the configuration file, if any.
pub(super) fn resolve(given: &mut Given, config: Option<&Path>) -> Result<(), ConfigError> {
    let Some(value) = given.text("model") else {
        return Ok(());
    };
    let weights = given.text("pretrained").filter(|from| from != "auto");
    let model = match Model::named(&value) {
        Some(model) => model,
        // The parser reports an unknown name.
        None if !is_source(&value) => return Ok(()),
        None if value.contains('@') && !Path::new(&value).exists() => {
            stored(&value, config, weights.as_deref())?
        }
        None => {
            given.set("pretrained", weights.as_ref().unwrap_or(&value));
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
        return Err(BrokenRule::new(&["model", "pretrained"], sentence.to_owned()).into());
    }
    given.set("model", model.name());
    given.or("convolution", "fused");
    if !graph.resizable || !given.is("recipe", "auto") {
        given.or("image-size", &graph.image_size.to_string());
    }
    // Other weights, such as a `.pth` file, may not state the model's normalization.
    for key in ["mean", "std"] {
        if let Some(file) = &weights
            && normalization::stated(key, model, file.as_ref()).is_none()
            && let Some(stated) = metadata(value.as_ref(), key)
        {
            given.or(key, &stated);
        }
    }
    Ok(())
}

/// Returns a note on what the exporter has inferred, if `model` is an exported one.
pub(super) fn note(model: Model, given: &Given) -> Option<String> {
    let graph = model.graph()?;
    let weights = if given.is_untrained() {
        "random"
    } else {
        "pretrained"
    };
    Some(format!(
        "model: {} with {weights} weights, and the head `{}` on {} features",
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
        BrokenRule::new(&["model"], sentence).into()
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
