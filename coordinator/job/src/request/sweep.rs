//! Turns the arguments of `coordinator sweep` into a study, or refuses them before anything trains.

use coordinator_config::{Asked, AutoWeights, Point, RunConfig, Sweep, TrainArgs, fetch_command};
use coordinator_core::warning::Warning;
use coordinator_server::observe::console::Progress;
use rundir::StoreError;
use rundir::space::{Footprint, free_at};
use rundir::study::{CandidateRecord, RemoteDevices, StudyRecord};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::{JobRequest, lineage};
use crate::weights;

/// Returns the request for a new `sweep`, with the settings of its first candidate. Downloads the weights of all.
pub(crate) fn plan(
    sweep: &Sweep,
    arguments: &TrainArgs,
    progress: &mut Progress,
) -> Result<JobRequest, Failure> {
    let sources = arguments.sources();
    let fixed = sources.merged()?.of_training();
    let points = sweep.points(sources.clone())?;
    let load = |point: &Point| {
        let request = JobRequest::load(arguments.config.clone(), None, point.flags.clone());
        request
            .and_then(|request| check(&request.config).map(|()| request))
            .map_err(at(point))
    };
    let mut requests = points.iter().map(load).collect::<Result<Vec<_>, _>>()?;
    let configs = Vec::from_iter(requests.iter().map(|request| &request.config));
    sweep.check_effects(&configs)?;
    sources.refuse_idle(&configs.repeat(sweep.folds), None)?;
    check_different(&points, &configs)?;
    check_lineage(&requests, sweep.folds)?;
    check_space(&requests, sweep.folds)?;

    let mut candidates = Vec::new();
    for (point, request) in points.iter().zip(&mut requests) {
        let own = TrainArgs {
            settings: point.flags.clone(),
            ..arguments.clone()
        };
        weights::prepare(request, own, progress).map_err(at(point))?;
        let name = match point.name.as_str() {
            "" => request.config.model_name(),
            name => name,
        };
        let candidate = CandidateRecord {
            warnings: request.warnings.clone(),
            ..CandidateRecord::new(name.to_owned(), request.config.candidate_settings())
        };
        candidates.extend(vec![candidate; sweep.folds]);
    }
    check_weights(sweep, &points, &requests)?;
    let shared = shared_warnings(&candidates, progress);

    let job = &requests[0].config;
    let mut study = StudyRecord {
        ensemble: arguments.ensemble,
        varied: sweep.arguments(),
        fixed: fixed.texts(),
        folds: sweep.folds,
        remote_devices: job.no_spawn.then_some(RemoteDevices::Unknown),
        ..StudyRecord::new(candidates, 1)
    };
    study.divide_workers(
        job.workers,
        requests.iter().map(|request| request.config.global_batch),
    );
    let mut first = requests.remove(0);
    // A note that holds for only some candidates would mislead.
    first
        .notes
        .retain(|note| requests.iter().all(|other| other.notes.contains(note)));
    first.notes.extend(split_note(sweep));
    first.notes.extend(time_note(sweep, &first.config));
    first.warnings = shared;
    first.ensemble = arguments.ensemble;
    first.study = Some(study);
    Ok(first)
}

/// Returns a note if a varied setting would give a run of its own another split: the seed draws it, and the bands and
/// their range decide which images are duplicates.
fn split_note(sweep: &Sweep) -> Option<String> {
    let varied = sweep.first_values();
    let mut deciding = Asked {
        seed: varied.seed,
        ..Asked::default()
    };
    deciding.preprocessing.bands = varied.preprocessing.bands;
    deciding.preprocessing.intensity_range = varied.preprocessing.intensity_range;
    let key = deciding.entries().next()?.0.name;
    Some(format!(
        "split: all candidates use that of the first; with another --{key}, a candidate's config.toml may draw another \
         split, and then does not repeat its figures"
    ))
}

/// Says what a time limit applies to, because a run of its own has it for the whole job.
fn time_note(sweep: &Sweep, config: &RunConfig) -> Option<String> {
    let unit = if sweep.folds > 1 { "fold" } else { "candidate" };
    config.max_time.map(|_| {
        format!("time limit: --max-time applies to each {unit}, and not to the whole sweep")
    })
}

/// Returns the warnings that all `candidates` have. Prints the others with the name of their candidate.
fn shared_warnings(candidates: &[CandidateRecord], progress: &mut Progress) -> Vec<Warning> {
    let mut shared = candidates[0].warnings.clone();
    shared.retain(|warning| {
        candidates
            .iter()
            .all(|other| other.warnings.contains(warning))
    });
    for candidate in candidates {
        for warning in candidate
            .warnings
            .iter()
            .filter(|warning| !shared.contains(warning))
        {
            progress.warn(&Warning {
                cause: format!("with {}: {}", candidate.name, warning.cause),
                ..warning.clone()
            });
        }
    }
    shared
}

/// Returns a function that names `point` in a failure.
fn at(point: &Point) -> impl Fn(Failure) -> Failure {
    move |failure| match point.name.as_str() {
        "" => failure,
        name => Failure::new(failure.code, format!("with {name}: {}", failure.message)),
    }
}

fn check(config: &RunConfig) -> Result<(), Failure> {
    let refusal = if let Some(selection) = &config.selection {
        format!(
            "{} compares candidates of its own; for a sweep, leave it out",
            selection.option()
        )
    } else if config.lr_finder {
        "lr-finder trains no model to compare; for a sweep, leave it out".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::usage(refusal))
}

fn check_different(points: &[Point], configs: &[&RunConfig]) -> Result<(), Failure> {
    let effective = |config: &&RunConfig| {
        let trained = RunConfig {
            layer_lr: config.trained_rates(),
            ..(*config).clone()
        };
        trained.candidate_settings()
    };
    let settings = Vec::from_iter(configs.iter().map(effective));
    for (index, own) in settings.iter().enumerate() {
        if let Some(earlier) = settings[..index].iter().position(|other| other == own) {
            let [one, other] = [earlier, index].map(|index| &points[index].name);
            return Err(Failure::usage(format!(
                "{one} and {other} are the same configuration for the layers that train; leave one out, or separate values that contain commas by semicolons"
            )));
        }
    }
    Ok(())
}

/// On the demo set, a candidate whose pretrained weights are unavailable starts from random ones, so its rank would say
/// nothing about the varied settings.
fn check_weights(sweep: &Sweep, points: &[Point], requests: &[JobRequest]) -> Result<(), Failure> {
    let configs = || requests.iter().map(|request| &request.config);
    let compares = sweep.first_values().pretrained.is_some()
        || configs().any(|config| config.pretrained.is_some());
    let mut named = points.iter().zip(configs());
    match named.find(|(_, config)| compares && config.auto_weights == AutoWeights::Lacking) {
        None => Ok(()),
        Some((point, config)) => Err(Failure::new(
            ExitCode::Weights,
            format!(
                "{} has no pretrained weights, and random ones would make the ranking meaningless; `{}` downloads \
                 them, or give all candidates --pretrained none",
                point.name,
                fetch_command(config.training.model)
            ),
        )),
    }
}

/// The split keeps the images that trained the initial weights out of the validation set, which works for only one run's
/// weights and one fold.
fn check_lineage(requests: &[JobRequest], folds: usize) -> Result<(), Failure> {
    let weights = Vec::from_iter(
        requests
            .iter()
            .map(|request| request.config.pretrained.as_deref()),
    );
    let is_of_a_run = weights
        .iter()
        .flatten()
        .any(|weights| lineage::is_of_a_run(weights));
    if is_of_a_run && (folds > 1 || weights.iter().any(|other| *other != weights[0])) {
        let line = "a sweep that starts from an earlier run can neither vary pretrained nor use --folds, because it \
            would validate on images that the run has trained on";
        return Err(Failure::usage(line.to_owned()));
    }
    Ok(())
}

/// Each candidate keeps its checkpoints, and the run directory gets a copy of the winner.
fn check_space(requests: &[JobRequest], folds: usize) -> Result<(), Failure> {
    let usage = |JobRequest { config, .. }: &JobRequest| {
        Footprint::new(&config.training, config.preprocessing.input_shape()).needs(0)
    };
    let kept = requests
        .iter()
        .map(usage)
        .map(|usage| usage.checkpoint * usage.kept + usage.best);
    let largest = requests.iter().map(|request| usage(request).peak()).max();
    let needed = kept.sum::<u64>() * folds as u64 + largest.unwrap_or(0);
    let path = &requests[0].config.run_dir;
    match free_at(path).filter(|free| *free < needed) {
        None => Ok(()),
        Some(free) => Err(Failure::from(StoreError::NoSpace {
            path: path.clone(),
            free: free >> 20,
            needed: needed.div_ceil(1 << 20),
        })),
    }
}
