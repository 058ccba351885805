//! `coordinator compare --paired`: measures two runs on the same held-out images and labels. A run with `--corrections`
//! ends with this comparison, because the figures that the reviewed run has stored are of the former labels.

use std::iter::zip;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use common::inference::Outcome;
use coordinator::app::corrections::{find_reviewed, reviewed};
use coordinator::app::exit::Failure;
use coordinator::app::find::{self, Needs};
use coordinator_config::{LogFormat, RunConfig};
use coordinator_core::split::Set;
use dataset::image_file::ImageFile;
use dataset::manifest::{DataFile, Part};
use dataset::storage::read_each;
use input::class_name::positions;
use input::text::{printable, quoted};
use report::assessment::objective;
use report::duplicates::RunFiles;
use report::rounds::{COMPARISON_TITLE, describe_comparison};
use rundir::{COMPARISON, Comparison, StoredRun};
use scoring::difference::Difference;
use scoring::{Targets, Truth};

use crate::answers::{WorkerArgs, ask_rows};
use crate::ensemble::candidate::{temporary_file, validated_model};
use crate::error;
use crate::output::print;
use crate::predict::weights::Weights;
use crate::run_change::{change_run, update_documents};
use crate::run_data::RunData;

pub(super) fn run(names: &[PathBuf], workers: &WorkerArgs) -> Result<(), Failure> {
    let [before, after] = names else {
        return Err(Failure::usage(
            "--paired compares two runs: name the earlier one first".to_owned(),
        ));
    };
    let comparison = compare_and_store(&open(before)?, &open(after)?, workers)?;
    print(&format!("{}\n", describe_comparison(&comparison)))
}

/// Compares the run at `location` with the one that was reviewed for it. The run is complete without that, so a failure
/// is only reported.
pub fn after_training(location: &Path, config: &RunConfig) {
    let workers = WorkerArgs {
        workers: NonZeroUsize::MIN,
        device: config.device,
        worker_binary: config.worker_binary.clone(),
    };
    let Some(earlier) = config
        .resolved_corrections
        .as_ref()
        .and_then(|corrections| corrections.reviewed.as_ref())
    else {
        return;
    };
    let compare = || {
        let after = open(location)?;
        if let Some(stored) = after.comparison().unwrap_or_default() {
            return Ok(stored);
        }
        let before =
            find_reviewed(earlier, None).ok_or_else(|| error::data("the reviewed run is gone"))?;
        compare_and_store(&open(&reviewed(&before).location)?, &after, &workers)
    };
    let result = compare().map_or_else(
        |failure| {
            let [before, after] =
                [&earlier.location, location].map(|run| quoted(&run.to_string_lossy()));
            format!(
                "not measured: {}; `coordinator compare --paired {before} {after}` tries again",
                failure.message
            )
        },
        |comparison| describe_comparison(&comparison),
    );
    let line = printable(&format!("{}: {result}", COMPARISON_TITLE.to_lowercase()));
    match config.log_format {
        LogFormat::Json => tracing::info!("{line}"),
        LogFormat::Text => drop(print(&(line + "\n"))),
    }
}

fn open(name: &Path) -> Result<StoredRun, Failure> {
    Ok(StoredRun::read(&find::existing(name, Needs::Weights)?)?)
}

/// If `before` was reviewed for `after`, the result becomes a part of that run and of its report.
fn compare_and_store(
    before: &StoredRun,
    after: &StoredRun,
    workers: &WorkerArgs,
) -> Result<Comparison, Failure> {
    let comparison = compare(before, after, workers)?;
    let earlier = after
        .corrections()?
        .and_then(|corrections| corrections.reviewed);
    if earlier.is_some_and(|earlier| earlier.id == reviewed(before).id)
        && !matches!(after.comparison(), Ok(Some(_)))
    {
        let stored = change_run(&bucket::cache::origin(&after.path), |store| {
            store.write(
                COMPARISON,
                serde_json::json!(comparison).to_string().as_bytes(),
            )?;
            update_documents(store);
            Ok(())
        });
        if let Err(failure) = stored {
            eprintln!(
                "the comparison is not stored in the run: {}",
                failure.message
            );
        }
    }
    Ok(comparison)
}

fn compare(
    before: &StoredRun,
    after: &StoredRun,
    workers: &WorkerArgs,
) -> Result<Comparison, Failure> {
    if objective(before) != objective(after) {
        return Err(Failure::usage(
            "--paired needs two runs of one --task".to_owned(),
        ));
    }
    let manifest = RunData::of(after, None)?.manifest;
    let known = RunFiles::read(before, &before.split()?.unwrap_or_default())?;
    let shared = |(part, set)| {
        let own = Vec::from_iter(
            manifest
                .files
                .iter()
                .zip(0..)
                .filter(|(file, _)| file.part == part),
        );
        let both = read_each(&own, |(file, at)| {
            let earlier = known.set_of(&file.path, file.size, || manifest.read(*at).ok());
            (earlier == Some(set)).then_some((*file, manifest.image(*at)?))
        });
        let (files, images): (Vec<_>, Vec<_>) = both.into_iter().flatten().unzip();
        (!files.is_empty()).then_some((set, files, images))
    };
    let (set, files, images) = [(Part::Test, Set::Test), (Part::Validation, Set::Validation)]
        .into_iter()
        .find_map(shared)
        .ok_or_else(|| error::data("the two runs have held out no common images"))?;
    let mut models = [
        Outputs::of(before, set, &images, workers)?,
        Outputs::of(after, set, &images, workers)?,
    ];
    let readable = Vec::from_iter(
        (0..files.len()).filter(|at| models.iter().all(|model| !model.rows[*at].is_empty())),
    );
    for model in &mut models {
        model.rows = readable
            .iter()
            .map(|at| std::mem::take(&mut model.rows[*at]))
            .collect();
    }
    let files = Vec::from_iter(readable.iter().map(|at| files[*at]));
    let difference = difference(&models, &files, &manifest.classes).filter(Difference::is_defined);
    Ok(Comparison {
        weights: after.weights_id(),
        set: if set == Set::Test {
            "test"
        } else {
            "validation"
        }
        .to_owned(),
        images: files.len(),
        difference: difference.ok_or_else(|| {
            error::data("the held-out images have no label that both runs predict")
        })?,
    })
}

struct Outputs {
    weights: Weights,
    /// The logits or regression values of each image. The row of an unreadable image is empty.
    rows: Vec<Vec<f32>>,
}

impl Outputs {
    /// Applies the best weights of `run` to `images` of this `set`, with a head that has not been fitted to them.
    fn of(
        run: &StoredRun,
        set: Set,
        images: &[ImageFile],
        workers: &WorkerArgs,
    ) -> Result<Self, Failure> {
        let mut weights = Weights::find(&find::best_weights(&run.path)?)?;
        let validated;
        if set == Set::Validation && run.is_refitted() {
            let gone = || {
                error::data(
                    "a head has seen the validation images, and the checkpoint from before is gone",
                )
            };
            validated = temporary_file(
                &validated_model(&bucket::cache::origin(&run.path))?.ok_or_else(gone)?,
            )?;
            weights.path = validated.path().to_owned();
        }
        let mut arguments = weights.arguments(&["--raw", "--cache-dir"]);
        arguments.push(RunConfig::cache_dir().into());
        let mut rows = Vec::new();
        ask_rows(workers, &arguments, images, |response| {
            rows.push(match response.outcome {
                Outcome::Done(row) => row.values().collect(),
                Outcome::Failed { .. } => Vec::new(),
            });
            Ok(())
        })?;
        rows.resize(images.len(), Vec::new());
        Ok(Self { weights, rows })
    }
}

/// Matches the outputs of both `models` with the `names` of the data. A model is wrong on a class that it lacks, but a
/// label or a target counts only if both have it.
fn difference(models: &[Outputs; 2], files: &[&DataFile], names: &[String]) -> Option<Difference> {
    let columns = models
        .each_ref()
        .map(|model| positions(&model.weights.names, names));
    let Weights {
        objective,
        outputs: stats,
        ..
    } = &models[1].weights;
    if objective.has_classes() {
        let [before, after] = [0, 1].map(|model| {
            let is_right = |(row, file): (&Vec<f32>, &&DataFile)| {
                let predicted =
                    (0..row.len()).min_by(|one, other| row[*other].total_cmp(&row[*one]));
                predicted == columns[model][file.label as usize]
            };
            Vec::from_iter(zip(&models[model].rows, files).map(is_right))
        });
        return Some(Difference::of_accuracies(&before, &after));
    }
    let shared = Vec::from_iter(
        (0..names.len()).filter_map(|at| Some((at as u32, [columns[0][at]?, columns[1][at]?]))),
    );
    shared.first().and(files.first())?;
    let targets = |file: &&DataFile| {
        Targets::from_iter((0..).zip(shared.iter().map(|(at, _)| file.targets.get(*at))))
    };
    let [before, after] = [0, 1].map(|model| {
        let rows = models[model].rows.iter();
        Vec::from_iter(
            rows.flat_map(|row| shared.iter().map(move |(_, columns)| row[columns[model]])),
        )
    });
    let truth = Truth {
        objective: *objective,
        labels: &[],
        targets: &Vec::from_iter(files.iter().map(targets)),
        stats: &Vec::from_iter(shared.iter().map(|(_, [_, column])| stats[*column])),
    };
    Some(Difference::of_outputs(truth, &before, &after))
}
