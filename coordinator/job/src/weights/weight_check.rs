//! Validates the initial weights without libtorch: tensor names, shapes and values for a `.safetensors` file,
//! but only names and shapes for a `.pth` file.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

use coordinator_config::{AutoWeights, RunConfig};
use coordinator_core::words::few;
use models::Model;
use models::state_dict::{Shapes, plan_load};
use safetensors::tensor::TensorInfo;
use scoring::Objective;
use serde::Serialize;
use weight_files::{Archive, FiniteCheck, TensorRef, Unusable, WeightsFile, state_dict};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::output::Output;

/// The most bytes of a file that are in memory at a time.
const BUFFER_BYTES: usize = 1 << 18;

#[derive(Debug, Serialize)]
pub struct Weights {
    /// The weights file, or `None` for random initialisation.
    pub file: Option<String>,
    pub bytes: u64,
    pub format: &'static str,
    pub checked: &'static str,
    /// Notes on how the tensor names are mapped and whether the head is replaced, where that is known.
    pub notes: Vec<String>,
    /// The file's head, if it was read and takes the features of the run's model.
    #[serde(skip)]
    pub head: Option<FileHead>,
}

#[derive(Debug)]
pub struct FileHead {
    /// The number of classes.
    pub rows: usize,
    /// The class of each row, if the file's metadata lists them.
    pub names: Option<Vec<String>>,
}

pub fn look(config: &RunConfig, classes: Option<usize>) -> Result<Weights, Failure> {
    let unread = |file: Option<&str>, format, checked| Weights {
        file: file.map(str::to_owned),
        bytes: 0,
        format,
        checked,
        notes: Vec::new(),
        head: None,
    };
    if let Some(selection) = &config.selection {
        let format = match selection.constraints {
            Some(_) => "chosen by --recipe auto",
            None => "chosen by --model auto",
        };
        let checked = "nothing: the run checks them";
        return Ok(unread(Some("of each candidate"), format, checked));
    }
    let Some(path) = &config.pretrained else {
        return Ok(unread(None, "random", "nothing to check"));
    };
    let pretrained = path.to_string_lossy();
    if config.auto_weights == AutoWeights::Download {
        let checked = "nothing: the run downloads it";
        return Ok(unread(Some(&pretrained), "not downloaded yet", checked));
    }
    let objective = config.layout.objective();
    read(objective, config.training.model, path, classes)
}

/// Checks that the weights at `path`, a value of `--pretrained`, fit the backbone of `model`.
pub fn check_backbone(model: Model, path: &Path, output: &Output) -> Result<(), Failure> {
    let check = || read(Objective::default(), model, path, None);
    with_repair(model, path, output, check).map(drop)
}

/// Repeats a failed `check` of the weights at `path`, if they were damaged in the cache and could be downloaded again.
pub(super) fn with_repair(
    model: Model,
    path: &Path,
    output: &Output,
    check: impl Fn() -> Result<Weights, Failure>,
) -> Result<Weights, Failure> {
    check().or_else(|failure| {
        let kept = match fetch::replace_damaged(model, path, output.is_json()) {
            Ok(Some(kept)) => kept,
            Ok(None) => return Err(failure),
            Err(error) => return Err(failure.advising(format!("a new download has failed: {error}"))),
        };
        output.note(&format!(
            "weights: downloaded again, as the cached file had the wrong checksum; that one is now {}",
            kept.display()
        ));
        check()
    })
}

fn read(
    objective: Objective,
    model: Model,
    path: &Path,
    classes: Option<usize>,
) -> Result<Weights, Failure> {
    let pretrained = path.to_string_lossy();
    let (file, key) = weight_files::named(&pretrained);
    let refuse = |path: &dyn std::fmt::Display, what: &dyn std::fmt::Display| {
        Failure::new(ExitCode::Weights, format!("{path}: {what}"))
    };
    let unusable = |error: Unusable| refuse(&file.display(), &error);
    // Report errors in the same order as a worker: the file format, the match with the model, then the
    // values.
    let opened = WeightsFile::open(file).map_err(unusable)?;
    fetch::verify_cached(model, file)
        .map_err(|error| Failure::new(ExitCode::Weights, error.to_string()))?;
    let mut contents = BufReader::with_capacity(BUFFER_BYTES, opened.file);
    let shape = |(name, tensor): &(String, TensorInfo)| (name.clone(), tensor.shape.clone());
    let (shapes, format, checked) = match &opened.header {
        None => (
            archive(&mut contents, opened.bytes, key).map_err(unusable)?,
            ".pth of torch.save",
            "names and shapes of all tensors; not the values, which a worker reads",
        ),
        Some(header) => (
            header.tensors.iter().map(shape).collect(),
            ".safetensors",
            "names, shapes and values of all tensors",
        ),
    };
    let task = weight_files::metadata(file, Objective::METADATA_KEY);
    // A head of another objective is always replaced.
    let suits = Objective::of_weights(task.as_deref()) == Some(objective);
    let classes = classes.filter(|_| suits);
    let head = head(model, &shapes, weight_files::class_names(file)).filter(|_| suits);
    let names = head.as_ref().and_then(|head| head.names.as_deref());
    let plan = plan_load(model, names.map(<[String]>::len).or(classes), &shapes);
    let mut plan = plan.map_err(|line| refuse(&pretrained, &line))?;
    plan.notes.extend(match names {
        Some(names) => Some(format!(
            "the head is for {}: {} of the same name keep their rows, except with --head probe",
            few(names),
            objective.output_nouns()[1]
        )),
        None => (plan.loads_classifier).then(|| {
            "the head has no class names: it is matched by position, except with --head probe"
                .to_owned()
        }),
    });
    if opened.header.is_some() {
        let mut check = FiniteCheck::new(|name| plan.names.contains_key(name));
        io::copy(&mut contents, &mut check).map_err(|error| unusable(Unusable::Read(error)))?;
        if let Some(tensor) = check.finish() {
            return Err(unusable(Unusable::NotFinite { tensor }));
        }
    }
    Ok(Weights {
        file: Some(pretrained.into_owned()),
        bytes: opened.bytes,
        format,
        checked,
        notes: plan.notes,
        head,
    })
}

/// Finds the head among a file's tensors. `names` count only if there is one for each of its rows.
fn head(model: Model, shapes: &Shapes, names: Option<Vec<String>>) -> Option<FileHead> {
    let backbone = plan_load(model, None, shapes).ok()?.names;
    let others = shapes
        .iter()
        .filter(|(name, _)| !backbone.contains_key(*name));
    let lengths: BTreeSet<usize> = others
        .filter_map(|(_, shape)| shape.first().copied())
        .collect();
    let loads = |rows: &usize| {
        plan_load(model, Some(*rows), shapes).is_ok_and(|plan| plan.loads_classifier)
    };
    let rows = lengths.into_iter().find(loads)?;
    let names = names.filter(|names| names.len() == rows);
    Some(FileHead { rows, names })
}

fn archive(file: &mut BufReader<File>, bytes: u64, key: Option<&str>) -> Result<Shapes, Unusable> {
    let mut archive = Archive::open(file, bytes)?;
    let pickle = archive.pickle()?;
    let tensors = state_dict(&pickle, key)?;
    let storages = tensors.iter().map(|(_, tensor)| tensor.storage.key);
    for key in storages.collect::<BTreeSet<_>>() {
        archive.check_storage(key)?;
    }
    let shape = |(name, tensor): (&str, TensorRef<'_>)| {
        let sizes = tensor.size.iter().map(|size| *size as usize);
        (name.to_owned(), sizes.collect())
    };
    Ok(tensors.into_iter().map(shape).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ::safetensors::Dtype;
    use ::safetensors::tensor::TensorView;

    use super::*;

    /// Maps each tensor's name to its shape and the value that fills it.
    type Tensors = BTreeMap<String, (Vec<usize>, f32)>;

    /// Returns a safetensors file with the demo model's tensors, modified by `change`.
    fn weights(classes: usize, change: impl FnOnce(&mut Tensors)) -> Vec<u8> {
        let tensors = Model::TINY.architecture(64).tensors(classes).into_iter();
        let mut tensors = tensors
            .map(|tensor| (tensor.name, (tensor.shape, 0.5)))
            .collect();
        change(&mut tensors);
        let bytes =
            |(shape, value): &(Vec<usize>, f32)| value.to_le_bytes().repeat(shape.iter().product());
        let data: Vec<Vec<u8>> = tensors.values().map(bytes).collect();
        let views = tensors.iter().zip(&data).map(|((name, (shape, _)), data)| {
            let view = TensorView::new(Dtype::F32, shape.clone(), data);
            (name, view.unwrap())
        });
        ::safetensors::serialize(views, None).unwrap()
    }

    fn config(settings: &str) -> RunConfig {
        let text = format!("data = 'demo'\npretrained = 'none'\n{settings}");
        RunConfig::with(&text).unwrap().config
    }

    fn look_at(path: &Path, bytes: &[u8]) -> Result<Weights, Failure> {
        std::fs::write(path, bytes).unwrap();
        let mut config = config("model = 'tiny'");
        config.pretrained = Some(path.to_owned());
        look(&config, None)
    }

    #[test]
    fn tensors_of_safetensors_are_judged() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("weights");
        let plain = look_at(&path, &weights(3, |_| ())).unwrap();
        assert_eq!(plain.format, ".safetensors");
        let note = "the head is for 3 classes: a new one is trained";
        assert_eq!(plain.notes, [note]);
        let head = plain.head.unwrap();
        assert_eq!((head.rows, head.names), (3, None));
        let same = read(Objective::SingleLabel, Model::TINY, &path, Some(3))
            .unwrap()
            .notes;
        assert!(same[0].contains("no class names"), "{same:?}");
        let wrapped = weights(3, |tensors| {
            tensors.retain(|name, _| !name.starts_with("fc."));
            let all = std::mem::take(tensors).into_iter();
            tensors.extend(all.map(|(name, tensor)| (format!("module.{name}"), tensor)));
        });
        let notes = look_at(&path, &wrapped).unwrap().notes;
        assert!(notes[0].contains("`module.`"), "{notes:?}");
        let with = |name: &str, shape: &[usize], value| {
            let tensor = (shape.to_vec(), value);
            weights(3, |tensors| drop(tensors.insert(name.to_owned(), tensor)))
        };
        #[rustfmt::skip]
        let others = [
            (with("bn1.bias", &[16], f32::NAN), "bn1.bias holds values that are infinite or not a number"),
            (with("conv1.weight", &[16, 3, 3, 3], 0.0), "conv1.weight [16, 3, 3, 3] instead of [16, 3, 7, 7]"),
            (with("layer1.0.conv3.weight", &[1], 0.0), "unexpected: layer1.0.conv3.weight"),
            (weights(3, |_| ())[..9000].to_vec(), "a damaged or incomplete .safetensors file"),
        ];
        for (bytes, words) in others {
            let refused = look_at(&path, &bytes).unwrap_err();
            assert_eq!(refused.code, ExitCode::Weights);
            assert!(refused.message.contains(words), "{}", refused.message);
            assert!(refused.message.starts_with(path.to_str().unwrap()));
        }
    }

    #[test]
    fn names_and_shapes_of_a_pth_are_judged() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("weights.pth");
        // The state dict of a single layer, written by `torch.save`.
        let layer = include_bytes!("../../../../worker/tests/fixtures/module.pth");
        let mut damaged = layer.to_vec();
        let weight = 0.5_f32.to_le_bytes();
        let place = layer.windows(4).position(|bytes| bytes == weight).unwrap();
        damaged[place] ^= 1;
        for (bytes, words) in [
            (&layer[..], "conv1.weight"),
            (&damaged, "set_crc32_options(False)"),
        ] {
            let refused = look_at(&path, bytes).unwrap_err();
            assert_eq!(refused.code, ExitCode::Weights);
            assert!(refused.message.contains(words), "{}", refused.message);
        }
        let mut config = config("no-spawn = true");
        config.pretrained = Some(folder.path().join("none.pth"));
        let absent = look(&config, None).unwrap_err().message;
        let said = "none.pth: cannot be read: No such file";
        assert!(absent.contains(said), "{absent}");
    }
}
