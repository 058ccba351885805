//! `coordinator compare --paired`: measures two runs on the same held-out images and labels. A run with `--corrections`
//! ends with this comparison, because the figures that the reviewed run has stored are of the former labels.

mod correspondence;
pub mod labels;
mod scores;

use std::path::PathBuf;

use common::inference::Outcome;
use coordinator_config::{RunConfig, key};
use coordinator_core::split::Set;
use coordinator_core::words::count;
use dataset::image_file::ImageFile;
use dataset::manifest::{DataFile, Manifest, Part};
use dataset::storage::read_each;
use input::text::{printable, quoted};
use labels::RunLabels;
use report::assessment::objective;
use report::duplicates::RunFiles;
use report::rounds::{
    COMPARISON_TITLE, describe_changes, describe_comparison, lines, paired_lines, round_lines,
    summarize_comparison,
};
use rundir::{COMPARISON, ClassChange, Comparison, StoredRun};
use scores::Image;
use scoring::Objective;

use crate::error;
use crate::exit::Failure;
use crate::inference::candidate::{temporary_file, validated_model};
use crate::inference::weights::Weights;
use crate::inference::workers::{WorkerArgs, ask_rows};
use crate::output::{Counter, Output, print};
use crate::request::corrections::repeat::{changed_settings, effective};
use crate::request::corrections::{find_reviewed, reviewed};
use crate::stored::find;
use crate::stored::run_change::{OwnedRun, update_documents};
use crate::stored::run_data::RunData;

pub fn run(names: &[PathBuf], workers: &WorkerArgs, output: &Output) -> Result<(), Failure> {
    let [before, after] = names else {
        return Err(Failure::usage(
            "--paired compares two runs: name the earlier one first".to_owned(),
        ));
    };
    let comparison = compare_and_store(
        &find::trained(before)?,
        &find::trained(after)?,
        None,
        workers,
        output,
    )?;
    print(&(paired_lines(&comparison).join("\n") + "\n"))
}

/// Compares the `owned` run with the one that was reviewed for it. The run is complete without that, so a failure
/// is only reported. Prints the comparison, and returns its result in a few words.
pub fn after_training(owned: &OwnedRun, config: &RunConfig, output: &Output) -> String {
    let location = &owned.location();
    let workers = WorkerArgs::of_job(config);
    let Some(earlier) = config
        .annotations
        .as_ref()
        .and_then(|annotations| annotations.reviewed.as_ref())
    else {
        return "no run was reviewed".to_owned();
    };
    let compare = || {
        let after = find::trained(location)?;
        if let Some(stored) = after.comparison().unwrap_or_default() {
            return Ok(stored);
        }
        let before =
            find_reviewed(earlier, None).ok_or_else(|| error::data("the reviewed run is gone"))?;
        compare_and_store(
            &find::trained(&reviewed(&before).location)?,
            &after,
            Some(owned),
            &workers,
            output,
        )
    };
    let title = COMPARISON_TITLE.to_lowercase();
    let (result, paragraph, lines) = match compare() {
        Ok(comparison) => (
            summarize_comparison(&comparison),
            describe_comparison(&comparison),
            round_lines(&comparison),
        ),
        Err(failure) => {
            let [before, after] =
                [&earlier.location, location].map(|run| quoted(&run.to_string_lossy()));
            let cause = format!("not measured: {}", failure.message);
            let remedy = format!("`coordinator compare --paired {before} {after}` tries again");
            // The command stays on one line, so that it can be pasted.
            let mut lines = lines(&format!("{title}: {cause}"), &[]);
            lines.push(printable(&format!("  {remedy}")));
            (
                "not measured".to_owned(),
                format!("{cause}; {remedy}"),
                lines,
            )
        }
    };
    if output.is_json() {
        output.note(&printable(&format!("{title}: {paragraph}")));
    } else {
        drop(print(&(lines.join("\n") + "\n")));
    }
    result
}

/// If `before` was reviewed for `after`, the result becomes a part of that run and of its report. A job has `owned`
/// that run already.
fn compare_and_store(
    before: &StoredRun,
    after: &StoredRun,
    owned: Option<&OwnedRun>,
    workers: &WorkerArgs,
    output: &Output,
) -> Result<Comparison, Failure> {
    let mut comparison = compare(before, after, workers, output)?;
    let [earlier, later] =
        [before.annotations()?, after.annotations()?].map(Option::unwrap_or_default);
    let is_next_round = later
        .reviewed
        .is_some_and(|run| run.id == reviewed(before).id);
    if !is_next_round && earlier.decisions != later.decisions {
        let values = [earlier.decisions, later.decisions]
            .map(|all| Some(count(all.len(), "decision").to_string()));
        comparison
            .settings
            .insert(key::CORRECTIONS.to_owned(), values);
    }
    if is_next_round && after.comparison().unwrap_or_default().as_ref() != Some(&comparison) {
        let owned = owned
            .cloned()
            .map_or_else(|| OwnedRun::take(&after.path), Ok);
        let stored = owned.and_then(|owned| {
            owned.change(|store| {
                store.write(
                    COMPARISON,
                    serde_json::json!(comparison).to_string().as_bytes(),
                )?;
                update_documents(store);
                Ok(())
            })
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
    output: &Output,
) -> Result<Comparison, Failure> {
    if objective(before) != objective(after) {
        return Err(Failure::usage(
            "--paired needs two runs of one --task".to_owned(),
        ));
    }
    let RunData {
        manifest, split, ..
    } = RunData::of(after, None)?;
    let (set, files, images) = held_out_by_both(before, &manifest)?;
    let mut counter = output.counter("images", 2 * images.len())?;
    let models = [
        Outputs::of(before, set, &images, workers, &mut counter)?,
        Outputs::of(after, set, &images, workers, &mut counter)?,
    ];
    let earlier = RunLabels::stored(before)?;
    let later = RunLabels::current(after, &manifest)?;
    if models[0].weights.names != earlier.names || models[1].weights.names != later.names {
        return Err(error::data(
            "the weights of a run have other classes than its split.json",
        ));
    }
    let task = objective(after);
    let correspondence = later.correspondence(&earlier, task);
    let named: Vec<_> = files
        .iter()
        .map(|file| (file.path.as_str(), file.group))
        .collect();
    let groups = split.groups(&named);
    let image = |at: usize| {
        let outputs = models.each_ref().map(|model| model.rows[at].as_slice());
        let (earlier, targets) = later.in_both(&earlier, &files[at].path)?;
        outputs.iter().all(|row| !row.is_empty()).then_some(Image {
            outputs,
            targets,
            earlier,
            group: groups.numbers()[at],
        })
    };
    let images: Vec<Image<'_>> = (0..files.len()).filter_map(image).collect();
    let classes = correspondence.changes;
    let scored = scores::difference(
        task,
        &models[1].weights.outputs,
        &correspondence.matches,
        &images,
    );
    let (groups, mut difference) = scored.ok_or_else(|| nothing_in_common(task, &classes))?;
    let confounded =
        !earlier.are_known() && classes.iter().any(|change| may_confound(task, change));
    if confounded {
        difference.interval = None;
    }
    Ok(Comparison {
        weights: after.weights_id(),
        set: if set == Set::Test {
            "test"
        } else {
            "validation"
        }
        .to_owned(),
        images: groups.numbers().len(),
        difference,
        groups: (!groups.are_independent()).then_some(groups.count()),
        classes,
        confounded,
        settings: changed_settings(&effective(before)?, &effective(after)?),
    })
}

/// Returns the test images of the later run's `manifest` that the run `before` has tested too, or else the validation
/// images of both.
fn held_out_by_both<'a>(
    before: &StoredRun,
    manifest: &'a Manifest,
) -> Result<(Set, Vec<&'a DataFile>, Vec<ImageFile>), Failure> {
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
    [(Part::Test, Set::Test), (Part::Validation, Set::Validation)]
        .into_iter()
        .find_map(shared)
        .ok_or_else(|| error::data("the two runs have held out no common images"))
}

fn nothing_in_common(task: Objective, changes: &[ClassChange]) -> Failure {
    let mut line = "the held-out images have no label that both runs predict".to_owned();
    if !changes.is_empty() {
        let [_, outputs] = task.output_nouns();
        line += &format!(
            ", because the {outputs} differ ({})",
            describe_changes(changes)
        );
    }
    error::data(printable(&line))
}

/// Returns whether a `change` that only the names show may have changed the meaning of a name that both runs have. A
/// removed class may have been merged into it, and an added label split off it.
fn may_confound(task: Objective, change: &ClassChange) -> bool {
    match task {
        Objective::SingleLabel => change.after.is_empty(),
        Objective::MultiLabel => true,
        Objective::Regression => false,
    }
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
        counter: &mut Counter,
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
            counter.advance();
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
