//! `coordinator check`: a dry run. It performs the steps of a run that need no worker, with the same
//! functions and therefore the same errors. Only `--images` writes files: the pretrained weights that a run
//! would download, and its report.

mod data;
mod forecast;
mod room;
mod text;
mod time;

use std::path::{Path, PathBuf};

use coordinator_config::{Asked, DEFAULT_RUNS, LogFormat, RunConfig, Setting, Sources};
use coordinator_core::RunSpec;
use coordinator_core::words::count;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::{Output, print, printable_path};
use coordinator_job::plan;
use coordinator_job::request::{JobRequest, corrections, lineage};
use coordinator_job::resources::reserved::Reserved;
use coordinator_job::run::spec;
use coordinator_job::stored::find::{self, Needs};
use coordinator_job::stored::{inputs, remote};
use coordinator_job::weights::{backbone, weight_check};
use mirror::WorkingCopy;
use report::survey::Survey;
use serde::Serialize;

use crate::survey;

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Run")]
pub struct CheckArgs {
    /// Print the result as one JSON object
    #[arg(long)]
    pub json: bool,

    /// Also find label errors, near-duplicates and outliers with a pretrained model, and estimate the accuracy. The
    /// estimate is that of a linear probe
    #[arg(long)]
    pub images: bool,

    /// Write the findings of --images to this HTML file, with thumbnails
    #[arg(long, value_name = "FILE.html", requires = "images")]
    pub report: Option<PathBuf>,

    /// Overwrite an existing --report file
    #[arg(long, requires = "report")]
    pub force: bool,

    /// Check resuming the run in DIR (or `latest`)
    #[arg(long, value_name = "DIR", conflicts_with_all = ["config", "run_dir"])]
    pub resume: Option<PathBuf>,

    /// TOML file with settings, as for `train`
    #[arg(long, value_name = "FILE", env = "FINETUNE_CONFIG")]
    pub config: Option<PathBuf>,

    #[command(flatten)]
    pub settings: Asked,
}

#[derive(Debug, Serialize)]
struct Report {
    notes: Vec<String>,
    data: data::Data,
    weights: weight_check::Weights,
    room: room::Resources,
    downloads: Vec<forecast::Download>,
    epoch: time::Epoch,
    /// The time of a whole new job of `--recipe auto`.
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<forecast::JobTime>,
    timeouts: Vec<time::Timeout>,
    settings: Vec<Setting>,
    #[serde(skip_serializing_if = "Option::is_none")]
    images: Option<Survey>,
}

pub async fn check(arguments: CheckArgs, output: &Output) -> Result<ExitCode, Failure> {
    let resume = arguments.resume.as_ref();
    let resume = resume.map(|name| find::run(name, Needs::Progress));
    let config = arguments.config.as_deref().map(remote::config_file);
    let mut settings = arguments.settings.clone();
    let config = corrections::config_of(config.transpose()?, &mut settings, &Asked::default());
    let asked = Sources::new(
        config.clone().filter(|_| resume.is_none()),
        settings.clone(),
    );
    if resume.is_none() {
        plan::refuse_in_check(&asked)?;
    }
    let mut request = JobRequest::load(config, resume.transpose()?, settings)?;
    let resumed = request.resumed()?;
    request.refuse_idle(&asked)?;
    let url = remote::url(&request.config.run_dir)?;
    if let Some(url) = &url {
        mirror::read::check_new(url)?;
        // The free space that matters is that of the working copy.
        request.config.run_dir = WorkingCopy::new(&RunConfig::cache_dir(), url).directory();
    }
    let mut notes = std::mem::take(&mut request.notes);
    notes.extend(request.warnings.iter().map(|warning| warning.line()));
    notes.append(&mut request.changes);
    if let Some(run) = &resumed {
        let epochs = count(run.record.epochs.len(), "epoch");
        notes.push(format!("{epochs} trained; a resume continues from there"));
    }
    // Dropping the reservation releases the addresses again.
    drop(
        Reserved::take(&request.config, None, &mut |line| {
            notes.push(line.to_owned())
        })
        .await?,
    );
    let config = &request.config;
    // A default run directory that already exists is no conflict, because the run would pick a free name.
    if resumed.is_none() && url.is_none() && (config.run_dir_asked || !config.run_dir.exists()) {
        rundir::check_new(&config.run_dir)?;
    }
    let mut run_spec = spec::run_spec(config);
    run_spec.inherited = lineage::of(config).used_images();
    let mut data = data::look(config, &run_spec, resumed.as_ref())?;
    let room = room::of(config, data.found.as_ref())?;
    let weights = weight_check::look(config, data.found.as_ref().map(|found| found.classes.len()))?;
    if let Some(found) = &mut data.found
        && (arguments.json || arguments.images)
    {
        found.list_paths();
    }
    let images = match arguments.images {
        true => Some(images(config, &mut data, &arguments, output)?),
        false => None,
    };
    let report = Report {
        notes,
        downloads: forecast::downloads(config),
        job: job_time(config, &run_spec, &data).filter(|_| resumed.is_none()),
        epoch: time::of(config, Path::new(DEFAULT_RUNS), data.found.as_ref()),
        timeouts: time::timeouts(config),
        data,
        weights,
        room,
        settings: request.settings,
        images,
    };
    let printed = if arguments.json {
        serde_json::to_string(&report).map_err(Failure::internal)? + "\n"
    } else {
        text::of(&report, config.layout.objective())
    };
    print(&printed)?;
    Ok(ExitCode::Success)
}

/// Estimates the time of the job, if it is one of `--recipe auto` that has yet to choose.
fn job_time(config: &RunConfig, spec: &RunSpec, data: &data::Data) -> Option<forecast::JobTime> {
    let space = spec.search.as_ref();
    let space = space.filter(|space| !space.constraints.chooses_only_model)?;
    let images = data.found.as_ref().map(|found| {
        let sets = [&found.sets.train, &found.sets.validation, &found.sets.test];
        (sets.map(Vec::len), found.outputs())
    });
    let hardware = forecast::Hardware::of(config);
    Some(forecast::time(
        config,
        space,
        images,
        hardware,
        Path::new(DEFAULT_RUNS),
    ))
}

/// Analyses the images with a pretrained model for `--images`, and writes the `--report` file if requested.
fn images(
    config: &RunConfig,
    data: &mut data::Data,
    asked: &CheckArgs,
    output: &Output,
) -> Result<Survey, Failure> {
    let (Some(source), Some(found)) = (config.source(), &mut data.found) else {
        let message = "--images needs images on this machine: name them with --data".to_owned();
        return Err(Failure::usage(message));
    };
    if config.selection.is_some() {
        return Err(Failure::usage(
            "--images uses one network: name it with --model, such as convnext_tiny, and without --recipe auto".to_owned(),
        ));
    }
    if let Some(file) = &asked.report {
        inputs::protect(file, config.pretrained.iter().chain(&asked.config))?;
        inputs::protect_data(file, &source)?;
        rundir::check_output(file, asked.force)?;
    }
    let config = &mut config.clone();
    config.pretrained = backbone::weights(
        config,
        &Output::new(if asked.json {
            LogFormat::Json
        } else {
            LogFormat::Text
        }),
    )?;
    found.split.assign(&mut found.manifest.files);
    let survey = survey::look(config, &found.manifest, asked.report.is_some(), output)?;
    if let Some(file) = &asked.report {
        let page = report::html::survey(&data.source, &survey);
        let destination = rundir::Destination::at(file);
        source.paths().for_each(|path| destination.protect(path));
        destination.protect_listed(&found.manifest);
        rundir::write_output(file, page.as_bytes(), asked.force)?;
        eprintln!("written: {}", printable_path(file));
    }
    Ok(survey)
}
