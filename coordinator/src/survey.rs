//! `coordinator check --images`: finds label errors, near-duplicates and outliers from pretrained features,
//! before training. A `worker survey` process does the analysis; this module maps its indices to file and
//! class names.

pub mod text;

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::iter::once;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Instant;

use coordinator::observe::mistakes::image;
use coordinator_config::RunConfig;
use dataset::manifest::{DataFile, Manifest, Part};
use report::html;
use report::survey::{Class, DuplicateGroup, Image, Outlier, Survey, Unreadable, WrongLabel};
use rundir::write_output;
use serde::Deserialize;
use serde_json::{Value, json};
use settings::preprocessing::Preprocessing;

use crate::answers::{Thumbnail, WorkerArgs, run_workers};
use crate::error::CommandError;
use crate::output::PROGRESS_INTERVAL;

/// The maximum number of images. More would take hours and too much memory.
const MOST: usize = 100_000;
/// The limit on images times classes, which is the number of probabilities that each step of fitting the
/// linear probe computes.
const MOST_PROBABILITIES: usize = 30_000_000;
/// The number of findings of each kind that get thumbnails in the report.
const SHOWN: usize = 24;
/// The side length of a thumbnail in pixels.
const SIZE: u16 = 160;

/// One line of output from `worker survey`.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Done(usize),
    Found(Found),
}

/// The worker's findings. Images are identified by their index in the list of files.
#[derive(Deserialize)]
struct Found {
    lines: Vec<usize>,
    recognized: Vec<Option<bool>>,
    labels: Vec<(usize, usize, f64)>,
    copies: Vec<(usize, usize, f64)>,
    strangers: Vec<(usize, f64)>,
    unreadable: Vec<Failed>,
    pictures: Vec<(usize, Thumbnail)>,
}

#[derive(Deserialize)]
struct Failed {
    image: usize,
    error: String,
}

/// Analyses the images of `manifest`, whose files must already be assigned to the run's splits. With
/// `pictures`, the first findings get thumbnails.
pub fn look(
    config: &RunConfig,
    manifest: &Manifest,
    pictures: bool,
) -> Result<Survey, CommandError> {
    let Some(weights) = &config.pretrained else {
        let message = "--images needs a pretrained model: name its weights with --pretrained";
        return Err(CommandError::Usage(message.to_owned()));
    };
    let all = manifest.files.len();
    let most = MOST.min(MOST_PROBABILITIES / manifest.classes.len().max(1));
    if all > most {
        return Err(CommandError::Usage(format!(
            "--images supports at most {most} images with this number of classes, but the data has {all}: \
             take a subset with --limit-per-class"
        )));
    }
    let workers = WorkerArgs {
        workers: NonZeroUsize::MIN,
        device: config.device,
        worker_binary: config.worker_binary.clone(),
    };
    let shown = if pictures { SHOWN } else { 0 };
    let options = [
        ("--weights", weights.clone().into_os_string()),
        ("--model", config.training.model.name().into()),
        ("--image-size", config.image_size.to_string().into()),
        ("--pictures", shown.to_string().into()),
        ("--thumbnails", SIZE.to_string().into()),
    ];
    let options = options
        .into_iter()
        .flat_map(|(flag, value)| [flag.into(), value]);
    let preprocessing = config.values::<Preprocessing>().into_iter();
    let options = options.chain(preprocessing.map(|(key, text)| format!("--{key}={text}").into()));
    let arguments: Vec<OsString> = once("survey".into()).chain(options).collect();
    let question =
        |(file, at): (&DataFile, u32)| json!([manifest.image(at), file.label, file.part as u32]);
    let questions: Vec<Value> = manifest.files.iter().zip(0..).map(question).collect();
    let (began, mut said, mut found) = (Instant::now(), Instant::now(), None);
    run_workers(&workers, &arguments, &questions, |line| {
        match line {
            Line::Found(all) => found = Some(all),
            Line::Done(images) if images == all && began.elapsed() >= PROGRESS_INTERVAL => {
                eprintln!("extracted the features of all {all} images; analysing them");
            }
            Line::Done(images) if said.elapsed() >= PROGRESS_INTERVAL => {
                said = Instant::now();
                eprintln!("extracted the features of {images} of {all} images");
            }
            Line::Done(_) => {}
        }
        Ok(())
    })?;
    let found =
        found.ok_or_else(|| CommandError::Worker("a worker ended without an answer".to_owned()))?;
    let mut survey = survey(manifest, found)?;
    survey.seconds = began.elapsed().as_secs_f64();
    Ok(survey)
}

fn survey(manifest: &Manifest, found: Found) -> Result<Survey, CommandError> {
    let mut jpegs = HashMap::new();
    for (at, pixels) in found.pictures {
        let drawn = image(0, 1.0, &pixels.0, SIZE);
        jpegs.insert(
            at,
            drawn
                .map_err(|error| CommandError::Internal(error.to_string()))?
                .jpeg,
        );
    }
    let class = |label: usize| manifest.classes.get(label).cloned().unwrap_or_default();
    let named = |at: usize| {
        manifest
            .files
            .get(at)
            .map_or_else(Image::default, |file| Image {
                path: file.path.clone(),
                label: class(file.label as usize),
                set: set(file.part),
                jpeg: jpegs.get(&at).cloned(),
            })
    };
    let judged = found.recognized.iter().flatten();
    let (right, judged) = (
        judged.clone().filter(|right| **right).count(),
        judged.count(),
    );
    let wrong = found
        .labels
        .into_iter()
        .map(|(at, like, times)| WrongLabel {
            image: named(at),
            looks_like: class(like),
            times,
        });
    let strangers = found.strangers.into_iter();
    let strangers = strangers.map(|(at, likeness)| Outlier {
        image: named(at),
        likeness,
    });
    let unreadable = found.unreadable.into_iter();
    let labels = found
        .lines
        .iter()
        .map(|at| manifest.files[*at].label as usize);
    Ok(Survey {
        images: found.lines.len(),
        seconds: 0.0,
        accuracy: right as f64 / judged.max(1) as f64,
        accuracy_error: standard_error(right, judged),
        wrong_labels: wrong.collect(),
        copies: groups(&found.copies, named),
        unlike_all: strangers.collect(),
        classes: classes(&manifest.classes, labels.zip(&found.recognized)),
        unreadable: unreadable
            .map(|failed| Unreadable {
                path: named(failed.image).path,
                error: failed.error,
            })
            .collect(),
    })
}

fn set(part: Part) -> &'static str {
    match part {
        Part::Any => "unused",
        Part::Train => "train",
        Part::Validation => "validation",
        Part::Test => "test",
    }
}

/// Returns the standard error of an accuracy. It stays above zero for a small sample without mistakes
/// (Agresti and Coull, "Approximate is better than exact", 1998).
fn standard_error(right: usize, images: usize) -> f64 {
    let images = images as f64 + 4.0;
    let share = (right as f64 + 2.0) / images;
    (share * (1.0 - share) / images).sqrt()
}

/// Merges pairs of near-duplicates transitively into groups. Each pair holds an image, an earlier image and
/// their similarity.
fn groups(pairs: &[(usize, usize, f64)], named: impl Fn(usize) -> Image) -> Vec<DuplicateGroup> {
    let mut pairs = pairs.to_vec();
    pairs.sort_by_key(|(image, ..)| *image);
    // Maps each image to the first image of its group.
    let mut first: HashMap<usize, usize> = HashMap::new();
    let mut groups: BTreeMap<usize, (f64, Vec<usize>)> = BTreeMap::new();
    for (image, earlier, likeness) in pairs {
        let begin = *first.entry(earlier).or_insert(earlier);
        first.insert(image, begin);
        let (least, images) = groups.entry(begin).or_insert_with(|| (1.0, vec![begin]));
        *least = least.min(likeness);
        images.push(image);
    }
    let mut groups: Vec<DuplicateGroup> = groups
        .into_values()
        .map(|(likeness, images)| DuplicateGroup {
            likeness,
            images: images.into_iter().map(&named).collect(),
        })
        .collect();
    groups.sort_by(|one, other| {
        let order = |of: &DuplicateGroup| (!of.is_in_several_sets(), !of.has_several_labels());
        order(one)
            .cmp(&order(other))
            .then(other.likeness.total_cmp(&one.likeness))
    });
    groups
}

fn classes<'a>(
    names: &[String],
    recognized: impl Iterator<Item = (usize, &'a Option<bool>)>,
) -> Vec<Class> {
    let class = |name: &String| Class {
        name: name.clone(),
        images: 0,
        recognized: 0,
    };
    let mut classes: Vec<Class> = names.iter().map(class).collect();
    for (label, right) in recognized {
        classes[label].images += 1;
        classes[label].recognized += usize::from(*right == Some(true));
    }
    classes.sort_by(|one, other| one.share().total_cmp(&other.share()));
    classes
}

/// Writes the findings to `file` as an HTML report. `title` names the data set.
pub fn write(survey: &Survey, file: &Path, force: bool, title: &str) -> Result<(), CommandError> {
    Ok(write_output(
        file,
        html::survey(title, survey).as_bytes(),
        force,
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_grouped_and_those_that_train_and_validate_come_first() {
        let named = |at: usize| Image {
            path: at.to_string(),
            label: if at == 9 { "other" } else { "same" }.to_owned(),
            set: if at == 4 { "validation" } else { "train" },
            jpeg: None,
        };
        let pairs = [
            (6, 5, 0.99),
            (9, 8, 0.93),
            (4, 2, 0.94),
            (3, 1, 0.95),
            (2, 1, 0.96),
        ];
        let groups = groups(&pairs, named);
        let paths = |of: &DuplicateGroup| {
            of.images
                .iter()
                .map(|image| image.path.clone())
                .collect::<Vec<_>>()
                .join(" ")
        };
        let found: Vec<_> = groups.iter().map(|of| (paths(of), of.likeness)).collect();
        let expected = [("1 2 3 4", 0.94), ("8 9", 0.93), ("5 6", 0.99)];
        assert_eq!(
            found,
            expected.map(|(paths, likeness)| (paths.to_owned(), likeness))
        );
    }

    #[test]
    fn a_few_images_that_are_all_right_leave_a_doubt() {
        assert!(
            (standard_error(20, 20) - 0.056).abs() < 1e-3,
            "{}",
            standard_error(20, 20)
        );
        assert!((standard_error(900, 1000) - 0.0095).abs() < 1e-3);
    }

    #[test]
    fn what_is_recognized_least_comes_first() {
        let names = ["a", "b"].map(str::to_owned);
        let found = classes(
            &names,
            [(0, &Some(true)), (1, &Some(false)), (1, &Some(true))].into_iter(),
        );
        let counts: Vec<_> = found
            .iter()
            .map(|of| (of.name.as_str(), of.images, of.recognized))
            .collect();
        assert_eq!(counts, [("b", 2, 1), ("a", 1, 1)]);
    }
}
