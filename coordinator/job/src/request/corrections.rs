//! `--corrections`: reads the files of decisions, and finds the run whose review they come from.

pub mod repeat;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coordinator_config::{Asked, DataSource, RunConfig, Settings, Sources};
use coordinator_core::event::ListedFile;
use coordinator_core::warning::{Warning, WarningKind, one_per_kind};
use coordinator_core::words::count;
use dataset::manifest::annotations::Annotations;
use dataset::manifest::{Layout, Source, exists};
use decisions::{DecisionFile, EarlierRound, Resolved};
use input::text::{printable, quoted};
use rundir::{ANNOTATIONS, CONFIG, StoredRun};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::lineage;
use crate::stored::identity::{find_reviewed, lasting, reviewed};
use crate::stored::remote::{config_file, mount_data};

/// The largest file of decisions, which has room for more than 200,000.
const MAX_BYTES: u64 = 64 << 20;

fn refused(line: impl ToString) -> Failure {
    Failure::new(ExitCode::Data, printable(&line.to_string()))
}

/// Returns the configuration file of a new run: that of `--config`, or else the settings of the run whose review `--corrections`
/// names, or those of the run of `--pretrained`. A command that chooses its own model, also among the `varied` settings of a sweep, inherits nothing.
pub fn config_of(file: Option<PathBuf>, flags: &mut Asked, varied: &Asked) -> Option<PathBuf> {
    // Whatever is wrong with the settings or the files is reported when they are loaded.
    let of_reviewed = || {
        let asked = flags.clone().or(varied);
        let has_model =
            asked.recipe.is_some() || asked.training.model.is_some() || asked.pretrained.is_some();
        if has_model || asked.has_multilayer_head() || asked.teacher.is_some() || asked.has_limits()
        {
            return None;
        }
        let files = read(&asked.corrections?).ok()?;
        Some(reviewed_runs(&files, None).ok()?.pop()?.path.join(CONFIG))
    };
    if file.is_none() {
        let reviewed = of_reviewed();
        let continued = lineage::settings_to_continue(flags, varied);
        flags.continues_run = continued.is_some();
        flags.continues_data =
            (continued.as_ref()).is_some_and(|file| lineage::continues_data(file, flags));
        flags.inherits_from = reviewed.or(continued);
    }
    file.or(flags.inherits_from.clone())
}

/// Returns the corrections that `sources` ask for. The `config.toml` of a run repeats that run's own.
pub(crate) fn of_new_run(sources: &Sources) -> Result<Option<Resolved>, Failure> {
    let asked = sources.merged()?;
    if asked.teacher.is_some() {
        // A student gets them from its teacher, or from the run that it repeats.
        return mount(
            &asked,
            sources
                .stored_annotations()?
                .unwrap_or_default()
                .collections(),
        )
        .map(|()| None);
    }
    let Some(names) = asked.corrections.clone() else {
        let line = "--unlabelled images train only once they have labels: have --teacher RUN label them, or label some \
                    with `coordinator review RUN --unlabelled DATA`, and give its decisions as --corrections";
        return match asked.unlabelled.is_some() && !asked.has_limits() {
            true => Err(Failure::usage(line.to_owned())),
            false => Ok(None),
        };
    };
    let source = uncorrected(&asked)?;
    let resolved = match repeated(sources, &names)? {
        Some(stored) => {
            mount(&asked, stored.collections())?;
            match sources.file.as_deref().and_then(Path::parent) {
                Some(run) if sources.flags.continues_run => {
                    let earlier = earlier_round(&StoredRun::read(run)?)?;
                    decisions::inherit(&earlier, &source).map_err(|cause| {
                        refused(format!("{cause}, or drop them with --corrections none"))
                    })?
                }
                _ => repeat(&stored, &names, &source),
            }
        }
        None => resolve(sources, &asked, read(&names)?, &source)?,
    };
    Ok(Some(Resolved {
        corrections: resolved.corrections,
        notes: resolved.notes.iter().map(|note| printable(note)).collect(),
        warnings: one_per_kind(
            resolved
                .warnings
                .into_iter()
                .map(|warning| warning.map_text(printable)),
        ),
    }))
}

/// Warns if the new run with `config`, which `sources` have led to, has other settings than the reviewed one.
pub(crate) fn other_settings(
    sources: &Sources,
    config: &RunConfig,
) -> Result<Option<Warning>, Failure> {
    let annotations = sources.annotations.as_ref();
    let wanted = annotations.and_then(|annotations| annotations.reviewed.as_ref());
    let beside_config = sources.file.as_deref().and_then(Path::parent);
    let Some(run) = wanted.and_then(|wanted| find_reviewed(wanted, beside_config)) else {
        return Ok(None);
    };
    // The files that a stored run names may have been changed or deleted, whereas its own copy has not.
    let stored = beside_config
        .map(|run| run.join(ANNOTATIONS))
        .filter(|file| file.is_file());
    let stored = stored.map(|file| file.to_string_lossy().into_owned());
    let files = (sources.flags.corrections.clone())
        .or(stored)
        .or(sources.merged()?.corrections);
    repeat::warning(&run, config, sources, &files.unwrap_or_default())
}

/// Returns the corrections of a run if `names` is its `corrections.json`, or comes from its `config.toml`.
fn repeated(sources: &Sources, names: &str) -> Result<Option<Arc<Annotations>>, Failure> {
    let file = match sources.flags.corrections {
        None => sources.file.clone(),
        Some(_) => Some(PathBuf::from(names)).filter(|path| path.ends_with(ANNOTATIONS)),
    };
    Ok(Sources {
        file,
        ..Sources::default()
    }
    .stored_annotations()?)
}

fn repeat(stored: &Annotations, names: &str, source: &Source) -> Resolved {
    let has_changed = read(names).is_ok_and(|files| !are_those_of(&files, stored));
    let cause = format!(
        "{names} has changed since the run that this one repeats, whose decisions are used"
    );
    let warning = Warning::new(
        WarningKind::UnusedDecisions,
        cause,
        "to use the file, name it with --corrections",
    );
    Resolved {
        corrections: stored.clone(),
        notes: vec![decisions::summary(stored, source.layout.objective())],
        warnings: Vec::from_iter(has_changed.then_some(warning)),
    }
}

fn are_those_of(files: &[DecisionFile], stored: &Annotations) -> bool {
    BTreeSet::from_iter(files.iter().map(|file| file.id)) == stored.files
}

fn resolve(
    sources: &Sources,
    asked: &Asked,
    files: Vec<DecisionFile>,
    source: &Source,
) -> Result<Resolved, Failure> {
    let runs = reviewed_runs(&files, sources.file.as_deref())?;
    let earlier = runs.last().map(earlier_round).transpose()?;
    let origins = files
        .iter()
        .flat_map(|file| &file.rows)
        .filter_map(|row| row.origin.as_ref());
    let inherited = earlier
        .iter()
        .flat_map(|earlier| earlier.corrections.collections());
    mount(
        asked,
        origins
            .map(|origin| origin.collection.as_path())
            .chain(inherited)
            .collect(),
    )?;
    if let Some(path) = source
        .paths()
        .chain(source.unlabelled.as_deref())
        .find(|path| !exists(path))
    {
        return Err(refused(format!(
            "there is no {}: --corrections needs the images on the coordinator's machine",
            path.display()
        )));
    }
    let rows = files.iter().flat_map(|file| &file.rows);
    let named = BTreeSet::from_iter(rows.map(|row| row.id));
    let mut resolved = decisions::resolve(files, earlier.as_ref(), source).map_err(refused)?;

    // Only the newest reviewed run hands on its decisions, although the command may name others that have some.
    let mut others = Vec::from_iter(sources.stored_annotations()?);
    for run in &runs {
        others.extend(run.annotations()?.map(Arc::new));
    }
    let decisions = others
        .iter()
        .flat_map(|annotations| annotations.decisions.values());
    // A decision that the files have is not missing, even if a later version of its review has undone it.
    let mut dropped = &BTreeSet::from_iter(decisions.map(|decision| decision.id)) - &named;
    let inherited = earlier
        .iter()
        .flat_map(|earlier| earlier.corrections.decisions.values());
    for decision in resolved.corrections.decisions.values().chain(inherited) {
        dropped.remove(&decision.id);
    }
    resolved.warnings.extend(dropped.first().map(|_| {
        let cause = format!(
            "an earlier run, which --config or a file of decisions refers to, has {} that this one lacks",
            count(dropped.len(), "decision")
        );
        Warning::new(
            WarningKind::UnusedDecisions,
            cause,
            "add that run's files to --corrections",
        )
    }));
    Ok(resolved)
}

/// Refuses to resume a run with other decisions than its own, and mounts the images that those add.
pub(crate) fn check_resume(sources: &Sources) -> Result<(), Failure> {
    let stored = sources.stored_annotations()?.unwrap_or_default();
    if let Some(names) = &sources.flags.corrections
        && !are_those_of(&read(names)?, &stored)
    {
        let config = sources.file.clone().unwrap_or_default();
        return Err(Failure::usage(printable(&format!(
            "a resume cannot change the labels; start a new run with `coordinator train --config {} --corrections {}`",
            quoted(&config.to_string_lossy()),
            quoted(names)
        ))));
    }
    mount(&sources.merged()?, stored.collections())
}

fn mount(asked: &Asked, collections: BTreeSet<&Path>) -> Result<(), Failure> {
    mount_collections(asked.unlabelled.as_deref(), collections)
}

/// Mounts the places of added images that are URLs. If `unlabelled` names a new place, the `recorded` ones may be gone.
pub fn mount_collections(
    unlabelled: Option<&Path>,
    recorded: BTreeSet<&Path>,
) -> Result<(), Failure> {
    mount_data(unlabelled)?;
    let failures = Vec::from_iter(
        recorded
            .into_iter()
            .filter_map(|collection| mount_data([collection]).err()),
    );
    let mut failures = failures.into_iter();
    failures
        .find(|failure| unlabelled.is_none() || failure.code.is_retryable())
        .map_or(Ok(()), Err)
}

/// Returns the data as the settings name it.
fn uncorrected(asked: &Asked) -> Result<Source, Failure> {
    let lacking = |remedy| {
        Failure::usage(format!(
            "--corrections needs the images that it corrects: {remedy}"
        ))
    };
    let data = match &asked.data {
        None => {
            return Err(lacking(
                "add --config RUN/config.toml of the reviewed run, or --data",
            ));
        }
        Some(DataSource::Demo) => {
            return Err(lacking("for the demo set, add --data data/demo"));
        }
        Some(DataSource::Directory(data)) => data,
    };
    Ok(Source {
        validation: asked.validation.clone(),
        unlabelled: asked.unlabelled.as_deref().map(lasting),
        limit_per_class: asked.limit_per_class,
        ..RunConfig::source_at(&lasting(data), Layout::with_defaults(&asked.layout))
    })
}

fn read(names: &str) -> Result<Vec<DecisionFile>, Failure> {
    let file = |name: &str| {
        let path = config_file(name.as_ref())?;
        if path.metadata().is_ok_and(|file| file.len() > MAX_BYTES) {
            return Err(refused(format!(
                "{name} is larger than {} MiB: give so many labels as a list with --data",
                MAX_BYTES >> 20
            )));
        }
        let bytes = std::fs::read(path).map_err(|error| {
            refused(format!("cannot read the decisions in {name}: {error}; a browser saves them among its downloads"))
        })?;
        DecisionFile::parse(name, &bytes).map_err(refused)
    };
    match Path::new(names).is_file() {
        true => Ok(vec![file(names)?]),
        false => names.split(',').map(file).collect(),
    }
}

/// Finds the runs that the decisions are about, the newest last. The older ones may have been deleted.
fn reviewed_runs(files: &[DecisionFile], config: Option<&Path>) -> Result<Vec<StoredRun>, Failure> {
    let named = files
        .iter()
        .flat_map(|file| &file.rows)
        .filter_map(|row| row.run.as_ref());
    let named = BTreeSet::from_iter(named);
    let Some(first) = named.first() else {
        return Ok(Vec::new());
    };
    let beside_config = config.and_then(Path::parent);
    let found = named
        .iter()
        .filter_map(|run| find_reviewed(run, beside_config));
    let mut runs = Vec::from_iter(found);
    runs.sort_by(|one, other| one.record.began().cmp(&other.record.began()));
    if runs.is_empty() {
        return Err(refused(format!(
            "the decisions are about a run that is no longer in {}: name it with --config RUN/{CONFIG}, or clear their \
             column `run` to draw a new split",
            first.location.display()
        )));
    }
    Ok(runs)
}

fn earlier_round(run: &StoredRun) -> Result<EarlierRound, Failure> {
    let split = run.split()?.unwrap_or_default();
    let files = run.files()?;
    let label = |(at, file): (usize, &ListedFile)| {
        let class = split.labels.get(at);
        let targets = split.targets.get(at);
        let label = (
            class.copied().unwrap_or_default(),
            targets.cloned().unwrap_or_default(),
        );
        (class.is_some() || targets.is_some()).then(|| (file.path.clone(), label))
    };
    Ok(EarlierRound {
        labels: files.iter().enumerate().filter_map(label).collect(),
        run: reviewed(run),
        outputs: split.classes.clone(),
        images: split
            .listed(&files)
            .map(|(file, set)| (file.clone(), set))
            .collect(),
        corrections: run.annotations()?.unwrap_or_default(),
    })
}
