//! `coordinator compare --paired`: measures the models of two runs on the same held-out images and labels. A run with
//! `--corrections` or `--pretrained RUN` ends with this comparison.

mod correspondence;
pub mod labels;
mod scores;

use std::iter::zip;
use std::path::PathBuf;

use common::inference::Outcome;
use coordinator_config::{Criterion, RunConfig, changes};
use coordinator_core::split::Set;
use coordinator_core::words::count;
use correspondence::Correspondence;
use dataset::image_file::ImageFile;
use dataset::manifest::{DataFile, Manifest, Part};
use input::text::{printable, quoted};
use labels::RunLabels;
use report::assessment::objective;
use report::rounds::{
    describe_changes, describe_comparison, lines, round_lines, summarize_comparison, title,
    worse_than_earlier_model,
};
use rundir::{COMPARISON, ClassChange, Comparison, StoredRun};
use scores::{Decider, Image};
use scoring::{Metric, Objective};

use crate::error;
use crate::exit::Failure;
use crate::inference::candidate::before_refit;
use crate::inference::seen::{Search, TrainingImages};
use crate::inference::weights::Weights;
use crate::inference::workers::{WorkerArgs, ask_rows};
use crate::output::{Counter, Output, print};
use crate::request::corrections::repeat::effective;
use crate::request::lineage::continued_run;
use crate::stored::find;
use crate::stored::identity::{find_reviewed, reviewed};
use crate::stored::run_change::{OwnedRun, update_documents};
use crate::stored::run_data::RunData;

/// Why two runs have no comparison.
enum NotCompared {
    /// They have nothing in common to be measured on, for this reason.
    Unrelated(String),
    Failed(Failure),
}

impl<E: Into<Failure>> From<E> for NotCompared {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

pub fn run(
    names: &[PathBuf],
    workers: &WorkerArgs,
    output: &Output,
) -> Result<Comparison, Failure> {
    let [before, after] = names else {
        return Err(Failure::usage(
            "--paired compares two runs: name the earlier one first".to_owned(),
        ));
    };
    let (before, after) = (find::trained(before)?, find::trained(after)?);
    match compare_and_store(&before, &after, None, workers, output) {
        Ok(comparison) => Ok(comparison),
        Err(NotCompared::Unrelated(reason)) => Err(error::data(reason)),
        Err(NotCompared::Failed(failure)) => Err(failure),
    }
}

/// Compares the `owned` run with the one before it. The run is complete without that, so a failure is only reported.
/// Prints the comparison, and returns its result in a few words, or `None` if there is nothing to compare.
pub fn after_training(owned: &OwnedRun, config: &RunConfig, output: &Output) -> Option<String> {
    let (location, mut earlier) = (owned.location(), None);
    let mut compare = || {
        let after = find::trained(&location)?;
        if let Some(stored) = after.comparison().unwrap_or_default() {
            return Ok(stored);
        }
        let before = predecessor(&after)?.ok_or_else(|| error::data("the earlier run is gone"))?;
        let before = find::trained(earlier.insert(reviewed(&before).location))?;
        let workers = WorkerArgs::of_job(config);
        compare_and_store(&before, &after, Some(owned), &workers, output)
    };
    let (cause, has_failed) = match compare() {
        Ok(comparison) => {
            let title = title(&comparison).to_lowercase();
            let paragraph = format!("{title}: {}", describe_comparison(&comparison));
            say(output, &paragraph, &round_lines(&comparison));
            if let Some(warning) = worse_than_earlier_model(&comparison) {
                output.note(&warning.line());
            }
            return Some(summarize_comparison(&comparison));
        }
        Err(NotCompared::Unrelated(reason)) => (reason, false),
        Err(NotCompared::Failed(failure)) => (failure.message, true),
    };
    let mut paragraph = format!("not compared with the earlier run: {cause}");
    let mut lines = lines(&paragraph, &[]);
    if let Some(earlier) = earlier.filter(|_| has_failed) {
        let [before, after] = [&earlier, &location].map(|run| quoted(&run.to_string_lossy()));
        let remedy = format!("`coordinator compare --paired {before} {after}` tries again");
        // The command stays on one line, so that it can be pasted.
        lines.push(printable(&format!("  {remedy}")));
        paragraph += &format!("; {remedy}");
    }
    say(output, &paragraph, &lines);
    has_failed.then(|| "not measured".to_owned())
}

/// Prints the `lines` to a terminal, or the same as one `paragraph` to a JSON log.
fn say(output: &Output, paragraph: &str, lines: &[String]) {
    if output.is_json() {
        output.note(&printable(paragraph));
    } else {
        drop(print(&(lines.join("\n") + "\n")));
    }
}

/// Returns the run that `run` has started from or that was reviewed for it, whichever is newer.
fn predecessor(run: &StoredRun) -> Result<Option<StoredRun>, Failure> {
    let wanted = run.annotations()?.unwrap_or_default().reviewed;
    let reviewed = wanted.and_then(|wanted| find_reviewed(&wanted, None));
    let both = continued_run(run).into_iter().chain(reviewed);
    Ok(both.max_by_key(|run| run.record.began().map(str::to_owned)))
}

/// If `before` is the [predecessor] of `after`, the result becomes a part of that run and of its report. A job has
/// `owned` that run already.
fn compare_and_store(
    before: &StoredRun,
    after: &StoredRun,
    owned: Option<&OwnedRun>,
    workers: &WorkerArgs,
    output: &Output,
) -> Result<Comparison, NotCompared> {
    let mut comparison = compare(before, after, Search { workers, output })?;
    let [earlier, later] =
        [before.annotations()?, after.annotations()?].map(Option::unwrap_or_default);
    let id = reviewed(before).id;
    let is_next_round = later.reviewed.is_some_and(|run| run.id == id);
    if !is_next_round && earlier.decisions != later.decisions {
        let values = [earlier.decisions, later.decisions]
            .map(|all| Some(count(all.len(), "decision").to_string()));
        changes::add_corrections(&mut comparison.settings, values);
    }
    // A reviewed run that has moved is not found, but the user may name it.
    let is_stored = predecessor(after)?.map_or(is_next_round, |run| reviewed(&run).id == id);
    comparison.continues = is_stored && !is_next_round;
    if comparison.continues {
        changes::remove_weights(&mut comparison.settings);
    }
    if is_stored && after.comparison().unwrap_or_default().as_ref() != Some(&comparison) {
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
    search: Search<'_>,
) -> Result<Comparison, NotCompared> {
    let task = objective(after);
    if objective(before) != task {
        return Err(Failure::usage("--paired needs two runs of one --task".to_owned()).into());
    }
    let RunData {
        mut manifest,
        split,
        ..
    } = RunData::of(after, None)?;
    let earlier = RunLabels::stored(before)?;
    let later = RunLabels::current(after, &manifest)?;
    let Correspondence {
        matches,
        changes: classes,
    } = later.correspondence(&earlier, task);
    if !matches.iter().any(|found| found.is_compared) {
        return Err(nothing_in_common(task, &classes));
    }
    let validates = keep_held_out_by_both([before, after], &mut manifest, search)?;
    let files = &manifest.files;
    let images = Vec::from_iter((0..files.len() as u32).filter_map(|at| manifest.image(at)));
    let mut counter = search.output.counter("images", 2 * images.len())?;
    let models = [
        Outputs::of(before, validates[0], &images, search.workers, &mut counter)?,
        Outputs::of(after, validates[1], &images, search.workers, &mut counter)?,
    ];
    if models[0].weights.names != earlier.names || models[1].weights.names != later.names {
        return Err(
            error::data("the weights of a run have other classes than its split.json").into(),
        );
    }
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
    let images: Vec<Image<'_>> = (0..images.len()).filter_map(image).collect();
    let deciders = models.each_ref().map(|model| Decider {
        rule: model.weights.rule.clone(),
        stats: &model.weights.outputs,
    });
    let settings = effective(after)?;
    let metric = settings
        .metric
        .and_then(Criterion::metric)
        .unwrap_or(Metric::headline(task));
    let scored = scores::difference(task, metric, deciders, &matches, &images);
    let (groups, mut difference) = scored.ok_or_else(|| nothing_in_common(task, &classes))?;
    let confounded =
        !earlier.are_known() && classes.iter().any(|change| may_confound(task, change));
    if confounded {
        difference.interval = None;
    }
    Ok(Comparison {
        weights: after.weights_id(),
        continues: false,
        set: if validates[1] { "validation" } else { "test" }.to_owned(),
        images: groups.numbers().len(),
        difference,
        groups: (!groups.are_independent()).then_some(groups.count()),
        classes,
        confounded,
        settings: changes::between(&effective(before)?, &settings),
    })
}

/// Reduces the `manifest` of the later of the `runs` to held-out images that have not trained the earlier one either,
/// and prefers those that have chosen neither model. Returns for each run whether any of them are its validation images.
fn keep_held_out_by_both(
    [before, after]: [&StoredRun; 2],
    manifest: &mut Manifest,
    search: Search<'_>,
) -> Result<[bool; 2], NotCompared> {
    let (unreadable, joins_folds) = (after.bad_files()?, after.joins_folds());
    manifest.retain(|file| {
        let is_held_out = file.part == Part::Test || file.part == Part::Validation && !joins_folds;
        is_held_out && !unreadable.contains(&file.path)
    });
    let training = TrainingImages::of(before, before.joins_folds())?;
    let mut sets = training.recognize(manifest);
    if sets.contains(&None) {
        training.add_relatives(manifest, &mut sets, search)?;
    }
    let rank = |(file, set): (&DataFile, &Option<Set>)| match (file.part, set) {
        (_, Some(Set::Train)) => None,
        (Part::Test, None | Some(Set::Test)) => Some(0),
        (Part::Validation, _) => Some(1),
        _ => Some(2),
    };
    let ranks = Vec::from_iter(zip(&manifest.files, &sets).map(rank));
    let best = ranks.iter().flatten().min().copied().ok_or_else(|| {
        NotCompared::Unrelated("the two runs have held out no common images".to_owned())
    })?;
    let mut kept = ranks.iter().map(|rank| *rank == Some(best));
    let validates_earlier =
        zip(kept.clone(), sets).any(|image| image == (true, Some(Set::Validation)));
    manifest.retain(|_| kept.next() == Some(true));
    Ok([
        validates_earlier,
        manifest.files[0].part == Part::Validation,
    ])
}

fn nothing_in_common(task: Objective, changes: &[ClassChange]) -> NotCompared {
    let mut line = "the held-out images have no label that both runs predict".to_owned();
    if !changes.is_empty() {
        let [_, outputs] = task.output_nouns();
        line += &format!(
            ", because the {outputs} differ ({})",
            describe_changes(changes)
        );
    }
    NotCompared::Unrelated(printable(&line))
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
    /// Applies the model of `run` to `images`. If it `validates` on some, its heads are those from before any refit.
    fn of(
        run: &StoredRun,
        validates: bool,
        images: &[ImageFile],
        workers: &WorkerArgs,
        counter: &mut Counter,
    ) -> Result<Self, Failure> {
        let mut weights = Weights::find(&run.path)?;
        let validated = validates
            .then(|| before_refit(&run.path))
            .transpose()?
            .flatten();
        if let Some(file) = &validated {
            weights.path = file.path().to_owned();
        }
        let arguments = weights.arguments(&["--raw"]);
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
