//! `--folds K`: cross-validates a linear probe on pretrained features from one forward pass, instead of training.

use std::collections::BTreeSet;
use std::path::PathBuf;

use common::inference::Findings;
use coordinator_config::{Asked, RunConfig, TrainArgs};
use coordinator_core::event::SplitNote;
use coordinator_core::split::{Blocks, Groups, Pair, Set, UsedImages};
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::{count, few};
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::{Output, print};
use coordinator_job::request::{JobRequest, lineage};
use coordinator_job::stored::remote::config_file;
use coordinator_job::weights::{backbone, weight_check};
use dataset::manifest::{DataFile, Manifest, Part};
use input::text::printable;
use scoring::{Accuracy, Metric};

use super::pass::{self, Pass, Score, most_images};
use super::targets;
use super::text::subset_advice;

pub fn cross_validate(
    arguments: TrainArgs,
    folds: u32,
    output: &Output,
) -> Result<ExitCode, Failure> {
    refuse_unused(&arguments.settings.without_variables())?;
    let file = arguments.config.as_deref().map(config_file).transpose()?;
    let config = JobRequest::load(file, None, arguments.settings)?.config;
    let (mut manifest, mut notes) = images(&config)?;
    let published = BTreeSet::from_iter(manifest.files.iter().filter_map(|file| file.fold)).len();
    if (1..folds as usize).contains(&published) {
        return Err(error::data(format!(
            "the list's column of folds has {published}, and not {folds}; lower --folds, or ignore the column with \
             --group-column none"
        )));
    }
    notes.extend(
        (published == 0)
            .then(|| keep_validation_whole(&mut manifest))
            .flatten(),
    );
    let weights = weights(&config, output)?;
    let pass = Pass {
        weights: Some(&weights),
        folds,
        skip_label_errors: true,
        pictures: 0,
    };
    let mut found = pass.run(&config, &manifest, output)?;
    notes.extend(leave_out_trained(&config, &manifest, &mut found));
    manifest.check().map_err(error::data)?;
    notes.extend((published > 0).then(|| published_folds(&manifest, &found, published)));
    let identical = pass::duplicates(&found).identical;
    notes.extend(conflicts(&manifest.files, &identical).map(|note| note.to_string()));
    for failed in &found.unreadable {
        let problem = format!("{}: {}", manifest.files[failed.image].path, failed.error);
        if config.strict_data {
            return Err(error::data(format!("{problem} (--strict-data is on)")));
        }
        notes.push(format!("skipped {problem}"));
    }
    let groups = BTreeSet::from_iter(found.lines.iter().map(|at| found.groups[*at])).len();
    let (images, scores) = (found.lines.len(), pass::scores(&found, &manifest));
    if groups < folds as usize || scores.is_empty() {
        let of_class = match found.objective.classes(&manifest.classes) {
            [] => "",
            _ => " with two of one class,",
        };
        return Err(error::data(format!(
            "--folds {folds} needs at least {folds} groups or distinct images,{of_class} but the \
             data has {groups}, counting groups that share a duplicate as one; add images, or use fewer folds"
        )));
    }
    if groups < images {
        notes.push(format!(
            "folds: the {images} images form {groups} groups, which stay in one fold each; duplicates count once"
        ));
    }
    let model = config.training.model.name();
    notes.push(format!(
        "{folds}-fold cross-validation of a linear probe on {model} at {} px",
        config.preprocessing.image_size
    ));
    notes.extend(match found.outputs.is_empty() {
        true => summary(&scores, &manifest.classes, folds as usize),
        false => targets::summary(&found, &manifest, &scores, folds as usize),
    });
    notes.push(
        "no model or run directory was written; the same command without --folds trains one"
            .to_owned(),
    );
    print(&String::from_iter(
        notes.iter().map(|line| format!("{}\n", printable(line))),
    ))?;
    Ok(ExitCode::Success)
}

/// Refuses the `flags` that ask for a split, or for another model than the linear probe.
fn refuse_unused(flags: &Asked) -> Result<(), Failure> {
    flags.beyond_probe_folds().map_or(Ok(()), |key| {
        Err(Failure::usage(format!(
            "--{key} has no effect on `train --folds`, which cross-validates a linear probe: leave it out, or use \
             `coordinator sweep --folds`"
        )))
    })
}

/// Makes the data's own validation set one published fold, because it may be of other subjects than the training set,
/// without naming them. Returns a note if there is one.
fn keep_validation_whole(manifest: &mut Manifest) -> Option<String> {
    let given = manifest
        .files
        .iter_mut()
        .filter(|file| file.part == Part::Validation);
    let images = given.map(|file| file.fold = Some(0)).count();
    let images = (images > 0).then(|| count(images, "image"))?;
    Some(format!(
        "folds: the data's own validation set of {images} stays in one fold"
    ))
}

/// Says whether the cross-validation uses the data's `published` folds.
fn published_folds(manifest: &Manifest, found: &Findings, published: usize) -> String {
    let folds = Vec::from_iter(manifest.files.iter().map(|file| file.fold));
    let blocks = Blocks::new(Groups::by_key(found.groups.iter().map(Some)), &folds);
    match (0..folds.len() as u32).any(|image| blocks.fold(image).is_some()) {
        true => format!("folds: keeps the data's {published} folds"),
        false => SplitNote::FoldsIgnored.to_string(),
    }
}

/// Returns the warning that training gives if `identical` images have different labels.
fn conflicts(files: &[DataFile], identical: &[Pair]) -> Option<SplitNote> {
    let mut groups = Groups::separate(files.len());
    groups.join(identical);
    SplitNote::conflicting_labels(files, groups)
}

/// Removes the scores of the images that have trained the weights in an earlier run, and of their groups, unless
/// that leaves none. Returns notes for the user.
fn leave_out_trained(config: &RunConfig, manifest: &Manifest, found: &mut Findings) -> Vec<String> {
    let lineage = lineage::of(config);
    let headline = Metric::headline(found.objective);
    let (metric, is_error) = (headline.title(), headline.lower_is_better());
    let biased = if is_error { "low" } else { "high" };
    let used = lineage.used_images();
    let checksums = lineage::checksums(&used, manifest);
    // A file in the place of an earlier image that is gone is probably that image, resized or saved again.
    let vanished = used.vanished(&checksums.iter().flatten().copied().collect());
    let (mut trained, mut is_certain) = (BTreeSet::new(), true);
    for ((file, checksum), group) in manifest.files.iter().zip(checksums).zip(&found.groups) {
        let known = used.set_of(&file.path, file.size, checksum);
        if known.or(vanished
            .get(UsedImages::stem(&file.path))
            .map(|usage| usage.set))
            == Some(Set::Train)
        {
            trained.insert(*group);
            is_certain &= known.is_some();
        }
    }
    let probably = if is_certain { "" } else { " probably" };
    let has_trained = |image: &usize| trained.contains(&found.groups[*image]);
    if found.lines.iter().all(has_trained) {
        let cause = format!(
            "an earlier run{probably} trained the weights on all of these images or their groups, so the {metric} is \
             too {biased}"
        );
        let remedy = "add images, or leave out --pretrained";
        return vec![Warning::new(WarningKind::TrainedBefore, cause, remedy).line()];
    }
    let mut left_out = 0;
    for (image, recognized) in found.lines.iter().zip(&mut found.recognized) {
        if has_trained(image) {
            (*recognized, left_out) = (None, left_out + 1);
        }
    }
    let mut notes = Vec::new();
    if left_out > 0 {
        let images = count(left_out, "image");
        notes.push(format!(
            "folds: the {metric} leaves out {images} on which an earlier run{probably} trained the weights"
        ));
    }
    let is_present = |class| manifest.classes.contains(class);
    if lineage.untraced_classes.iter().any(is_present) {
        let cause = "an earlier run may have trained the weights on these images";
        let remedy = "--pretrained can only rule that out if it names that run's directory";
        notes.push(Warning::new(WarningKind::TrainedBefore, cause, remedy).line());
    }
    notes
}

/// Lists the images without those of a test set that the data defines. Returns them, and notes for the user.
fn images(config: &RunConfig) -> Result<(Manifest, Vec<String>), Failure> {
    let needs =
        || Failure::usage("--folds needs images on this machine: name them with --data".to_owned());
    let read = config.source().ok_or_else(needs)?.read();
    let mut manifest = read.map_err(error::data)?;
    let (mut notes, all) = (std::mem::take(&mut manifest.notes), manifest.files.len());
    manifest.retain(|file| file.part != Part::Test);
    let (images, most) = (manifest.files.len(), most_images(&manifest));
    if images > most {
        let objective = config.layout.objective();
        let ([_, outputs], subset) = (objective.output_nouns(), subset_advice(objective));
        return Err(Failure::usage(format!(
            "--folds supports at most {most} images with this number of {outputs}, but the data has {images}: \
             train with a split, or {subset}"
        )));
    }
    if images < all {
        let test = count(all - images, "image");
        notes.push(format!("the test set of {test} is left out"));
    }
    Ok((manifest, notes))
}

/// Returns the checked pretrained weights, after downloading them if a run would.
fn weights(config: &RunConfig, output: &Output) -> Result<PathBuf, Failure> {
    let usage = |message: &str| Err(Failure::usage(message.to_owned()));
    if config.selection.is_some() {
        return usage(
            "--folds uses one network: name it with --model, such as convnext_tiny, and without --recipe auto",
        );
    }
    let Some(file) = backbone::weights(config, output)? else {
        return usage("--folds needs a pretrained model: name its weights with --pretrained");
    };
    weight_check::check_backbone(config.training.model, &file, output)?;
    Ok(file)
}

/// Formats the accuracy over all folds and that of each fold, and names the classes that have no score.
fn summary(scores: &[Score], classes: &[String], folds: usize) -> Vec<String> {
    let (mut of_classes, mut of_folds) = (vec![(0, 0); classes.len()], vec![(0, 0); folds]);
    for score in scores {
        for (correct, total) in [&mut of_classes[score.label], &mut of_folds[score.fold]] {
            *correct += u64::from(score.is_right);
            *total += 1;
        }
    }
    let scored = of_folds.into_iter().filter(|(_, total)| *total > 0);
    let each: Vec<f64> = scored
        .map(|(correct, total)| 100.0 * correct as f64 / total as f64)
        .collect();
    let mean = each.iter().sum::<f64>() / each.len() as f64;
    let squares: f64 = each.iter().map(|score| (score - mean).powi(2)).sum();
    let deviation = (squares / (each.len().max(2) - 1) as f64).sqrt();
    let each = Vec::from_iter(each.iter().map(|score| format!("{score:.1}"))).join(", ");
    let hits = Vec::from_iter(scores.iter().map(|score| score.is_right));
    let accuracy = Accuracy::from_classes(&of_classes).in_groups(&hits, &pass::units(scores));
    let mut lines = vec![
        format!("  accuracy  {accuracy}"),
        format!("  per fold  {each} % (standard deviation {deviation:.1} points)"),
    ];
    let totals = classes.iter().zip(&of_classes);
    let unscored = totals.filter_map(|(class, (_, total))| (*total == 0).then_some(class));
    let unscored = Vec::from_iter(unscored);
    if !unscored.is_empty() {
        let cause = format!("the accuracy leaves out {}", few(&unscored));
        let remedy = "a class needs two groups or distinct images";
        lines.push(Warning::new(WarningKind::UnvalidatedClasses, cause, remedy).line());
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identical_images_with_different_labels_or_targets_get_a_warning() {
        let rows = [("a", 0, 1.0), ("b", 0, 1.0), ("c", 1, 1.0), ("d", 0, 2.0)];
        let files = rows.map(|(path, label, target)| DataFile {
            path: path.to_owned(),
            label,
            targets: [(0, target)].into_iter().collect(),
            ..DataFile::default()
        });
        assert_eq!(conflicts(&files, &[(0, 1)]), None);
        let warning = conflicts(&files, &[(0, 1), (1, 2), (0, 3)]).unwrap();
        let expected = "2 pairs of identical images with different labels, such as a and c;";
        assert!(warning.to_string().contains(expected), "{warning}");
    }

    #[test]
    fn the_summary_has_the_spread_the_baseline_and_the_classes_without_a_score() {
        // The large class is always right, and the small one only in the second fold.
        let score = |at: usize| Score {
            row: at,
            unit: at as u32,
            label: usize::from(at >= 16),
            fold: at % 2,
            is_right: at < 16 || at % 2 == 1,
        };
        let classes = ["ant", "bee", "cat"].map(str::to_owned);
        let lines = summary(&Vec::from_iter((0..20).map(score)), &classes, 2);
        for part in [
            "accuracy  90.0",
            "69.9 to 97.2",
            "balanced accuracy 75.0",
            "majority baseline 80.0",
        ] {
            assert!(lines[0].contains(part), "{}", lines[0]);
        }
        assert_eq!(
            lines[1],
            "  per fold  80.0, 100.0 % (standard deviation 14.1 points)"
        );
        assert!(lines[2].contains("leaves out cat;"), "{}", lines[2]);
    }
}
