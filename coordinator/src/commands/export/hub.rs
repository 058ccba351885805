//! `coordinator export --format hf`: writes a folder in the layout of the Hugging Face Hub. It uploads nothing.

use std::path::Path;

use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::export::{best_model, unusable};
use coordinator_job::output::{print, printable_path};
use coordinator_job::run::ending::describe;
use export::Dtype;
use report::assessment::Assessment;
use rundir::{Delivered, HUB_CONFIG, MODEL_CARD, StoredRun, check_output, write_output};

const FILES: [&str; 4] = ["model.safetensors", HUB_CONFIG, "README.md", "inference.py"];

pub(super) fn export(run: &Path, folder: &Path, dtype: Dtype, force: bool) -> Result<(), Failure> {
    let refusal =
        |cause: &str| Failure::usage(format!("timm and transformers cannot load {cause}"));
    if let Delivered::Ensemble(_) = Delivered::of(run) {
        return Err(refusal(
            "an ensemble: export it as ONNX, or export one of the runs in its folder candidates",
        ));
    }
    let (path, mut trained) = best_model(run)?;
    let stored = StoredRun::read(run)?;
    let results = Assessment::read(&stored)?;
    let described =
        describe(stored).map_err(|error| Failure::new(ExitCode::RunDirectory, error))?;
    let (results, (about, course)) = results
        .zip(described)
        .ok_or_else(|| error::data("the run has no results"))?;
    if about.preprocessing.reads_measurements() {
        return Err(refusal(
            "the bands and the intensity range of this model's files: use --format onnx or safetensors",
        ));
    }
    if dtype == Dtype::F16 && about.objective == scoring::Objective::Regression {
        let line = "transformers would compute the numbers in fp16, which overflows above 65,504: leave out --half";
        return Err(Failure::usage(line.to_owned()));
    }
    let [config, mut card, inference] = about.hub_files(&results, course).ok_or_else(|| {
        refusal("a multilayer head, a model of your own or the demo's: use --format onnx, or train a built-in model with --timm-compatible")
    })?;
    if rundir::is_edited(run, MODEL_CARD)
        && let Ok(edited) = std::fs::read_to_string(run.join(MODEL_CARD))
    {
        card = edited;
    }
    trained.fold_temperature().map_err(unusable(&path))?;
    let weights = trained.to_safetensors(dtype).map_err(unusable(&path))?;
    let files = FILES.map(|name| folder.join(name));
    files
        .iter()
        .try_for_each(|file| check_output(file, force))?;
    std::fs::create_dir_all(folder).map_err(|source| error::unwritable(folder, source))?;
    for (file, contents) in files.iter().zip([
        &weights,
        config.as_bytes(),
        card.as_bytes(),
        inference.as_bytes(),
    ]) {
        write_output(file, contents, force)?;
    }
    if !trained.class_thresholds().is_empty() {
        eprintln!(
            "timm and transformers do not apply --min-recall: predict with inference.py of this folder"
        );
    }
    print(&format!(
        "{}: {}\n",
        printable_path(folder),
        trained.summary(weights.len())
    ))
}
