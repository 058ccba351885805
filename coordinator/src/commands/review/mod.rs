//! `coordinator review`: writes the page on which a person corrects labels and labels further images.
//!
//! `inventory` lists the images, a `worker review` process chooses among them, and `content` turns its queues into the
//! page and the summary. The page saves a CSV file, which `--corrections` reads.

mod checks;
mod content;

use std::collections::HashSet;
use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use checks::check_reviewable;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use common::review::{Queues, ReviewLine};
use coordinator_config::{Device, resolve_path};
use coordinator_job::error;
use coordinator_job::exit::Failure;
use coordinator_job::inference::inventory::{Collection, Inventory};
use coordinator_job::inference::weights::{Weights, companions_of};
use coordinator_job::inference::workers::{WorkerArgs, print_warnings, run_workers};
use coordinator_job::output::{Output, output_folder, print};
use coordinator_job::request::corrections::repeat;
use coordinator_job::request::lineage::is_of_a_run;
use coordinator_job::stored::find::{self, Needs};
use coordinator_job::stored::identity::{lasting, reviewed};
use coordinator_job::stored::latest::note_skipped_run;
use coordinator_job::stored::run_data::RunData;
use coordinator_job::weights::backbone;
use dataset::manifest::{Companions, is_list};
use input::text::quoted;
use report::assessment::Assessment;
use report::review::{Framing, Page};
use rundir::{CONFIG, Destination, StoredRun, check_output, write_output};
use scoring::{Objective, stratified_sample};

use crate::rows::file::check_extension;
use crate::survey::pass::most_images;

const PAGE: &str = "review.html";
/// The first backbone of `--recipe auto`, so the next review probably finds its features cached.
const DEFAULT_MODEL: &str = "convnext_tiny";
/// The features of this many images take 1.5 to 4 GB.
const MAX_UNLABELLED: usize = 500_000;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct ReviewArgs {
    /// Run directory, or `latest`. Without a run, the page offers a diverse first batch of --unlabelled
    #[arg(value_name = "RUN", required_unless_present = "unlabelled")]
    pub run: Option<PathBuf>,

    /// Folder, archive, shards or list of images without labels
    #[arg(long, value_name = "DIR|FILE")]
    pub unlabelled: Option<PathBuf>,

    /// Most images in each queue, up to 1000
    #[arg(long, value_name = "N", default_value_t = 120, value_parser = settings::whole::<usize>(1..=1000))]
    pub count: usize,

    /// File for the page [default: review.html in the run directory, which is overwritten; without a local run, in the
    /// working directory]
    #[arg(long, short, value_name = "FILE.html")]
    pub output: Option<PathBuf>,

    /// Overwrite an existing --output file
    #[arg(long)]
    pub force: bool,

    /// Without a run: what the images are labelled with [default: single-label]
    #[arg(long, value_name = "TASK", value_parser = PossibleValuesParser::new(Objective::ALL.map(Objective::name))
        .map(|name| Objective::named(&name).unwrap_or_default()))]
    pub task: Option<Objective>,

    /// Without a run: the pretrained model that measures similarity [default: convnext_tiny]
    #[arg(long, value_name = "NAME")]
    pub model: Option<String>,

    /// Without a run: the weights of --model [default: as in training]
    #[arg(long, value_name = "PATH", requires = "model")]
    pub pretrained: Option<String>,

    /// Without a run: the model's input size [default: as in training]
    #[arg(long, value_name = "PIXELS|HxW")]
    pub image_size: Option<String>,

    /// Without a run: the input bands, as in training [default: auto]
    #[arg(long, value_name = "auto|rgb|all|BANDS")]
    pub bands: Option<String>,

    /// Without a run: the values that become black and white, as in training [default: auto]
    #[arg(
        long,
        value_name = "auto|none|per-image|LOW:HIGH",
        allow_hyphen_values = true
    )]
    pub intensity_range: Option<String>,

    /// Device on which the workers run the model
    #[arg(long, value_enum, default_value_t = Device::Auto)]
    pub device: Device,

    /// Path of the worker program [default: `worker` next to this program]
    #[arg(long, value_name = "FILE")]
    pub worker_binary: Option<PathBuf>,
}

const AFTER_HELP: &str = "\
The page works offline, and saves your decisions as a CSV file, with which --corrections trains again. Your images \
and lists are never changed.

Examples:
  coordinator review latest
  coordinator review latest --unlabelled inbox
  coordinator review --unlabelled inbox";

impl ReviewArgs {
    pub fn run(self, output: &Output) -> Result<(), Failure> {
        match (&self.run, &self.unlabelled) {
            (None, Some(images)) => self.first_batch(images, output),
            (Some(images), None) if images.is_dir() && !images.join(CONFIG).exists() => {
                self.first_batch(images, output)
            }
            (name, _) => self.of_run(&name.clone().unwrap_or_default(), output),
        }
    }

    fn of_run(&self, name: &Path, output: &Output) -> Result<(), Failure> {
        if let Some(flag) = self.settings()?.into_keys().next() {
            return Err(Failure::usage(format!(
                "--{flag} is for a review without a run, as a run has its own: leave it out"
            )));
        }
        let run = StoredRun::read(&find::existing(name, Needs::Weights)?)?;
        note_skipped_run(name, &run.path);
        let weights = Weights::find(&find::best_weights(&run.path)?)?;
        let file = self
            .output
            .clone()
            .unwrap_or(output_folder(name, &run.path).join(PAGE));
        let force = self.force || file == run.path.join(PAGE);
        check_extension(&file, "html")?;
        check_output(&file, force)?;

        let data = RunData::of(&run, self.unlabelled.as_deref())?;
        check_reviewable(&data)?;
        let inventory = self.list(&run, &data, companions_of(&weights.path), output)?;
        let settings = report::facts::settings(&run)?;
        let mut arguments = vec!["--weights".into(), weights.path.into()];
        let initial = settings.weights().map(|path| {
            PathBuf::from(resolve_path(
                &run.settings,
                &run.path,
                &path.to_string_lossy(),
            ))
        });
        if let Some(initial) =
            initial.filter(|path| !is_of_a_run(path) && !weight_files::is_untrained(path))
        {
            arguments.extend(["--initial-weights".into(), initial.into()]);
        }
        let framing = Framing::of(&settings);
        let identity = reviewed(&run);
        let page = Page {
            name: report::facts::name(&identity.location),
            task: weights.objective.name(),
            names: weights.names,
            thresholds: weights
                .outputs
                .iter()
                .filter_map(|output| output.threshold)
                .collect(),
            run: format!("{}#{}", identity.location.display(), identity.id),
            command: repeat::command(&run, &data.source.data)?,
            framing,
            ..Page::default()
        };
        Destination::at(&file).protect(&run.path.join(rundir::CONFIG));
        self.write(page, inventory, arguments, &file, force, output)
    }

    /// Lists the images of a run and the unlabelled ones, or samples of them.
    fn list(
        &self,
        run: &StoredRun,
        data: &RunData,
        companions: Companions,
        output: &Output,
    ) -> Result<Inventory, Failure> {
        let files = &data.manifest.files;
        // Each round of corrections gets to see other images.
        let annotations = data.source.annotations.as_ref();
        let seed = annotations.map_or(0, |annotations| annotations.decisions.len() as u64);
        let images = files
            .iter()
            .map(|file| ((file.part, file.label), file.group));
        let mut sample = stratified_sample(images, most_images(&data.manifest), seed);
        let reported = reported_mistakes(run);
        sample.extend((0..files.len()).filter(|at| reported.contains(&files[*at].path)));
        sample.sort_unstable();
        sample.dedup();
        let mut inventory = Inventory::of_run(data, &sample)?;
        for image in &mut inventory.images {
            image.request.is_reported = reported.contains(&image.name);
        }
        if let Some(path) = &self.unlabelled {
            inventory.add_unlabelled(Collection::list(path, companions)?, MAX_UNLABELLED, seed)?;
            inventory.add_groups(data)?;
        }
        note_sample(inventory.describe_sample(sample.len(), files.len()), output);
        Ok(inventory)
    }

    fn first_batch(&self, collection: &Path, output: &Output) -> Result<(), Failure> {
        let file = self.output.clone().unwrap_or(PAGE.into());
        check_extension(&file, "html")?;
        check_output(&file, self.force)?;
        let mut flags = self.model_flags();
        let mut inventory = Inventory::default();
        let companions = flags
            .bands
            .or(flags.intensity_range)
            .map_or(Companions::Detected, |_| Companions::Kept);
        inventory.add_unlabelled(Collection::list(collection, companions)?, MAX_UNLABELLED, 0)?;
        note_sample(inventory.describe_sample(0, 0), output);
        flags.model.get_or_insert(DEFAULT_MODEL);
        flags.bands.get_or_insert("auto");
        let files = Vec::from_iter(
            inventory
                .images
                .iter()
                .map(|image| image.request.file.clone()),
        );
        let (config, weights) = flags.resolve("review", &files, output)?;
        let mut arguments = vec!["--weights".into(), weights.into()];
        let _architecture = backbone::add_arguments(&config, &mut arguments)?;
        let settings = String::from_iter(
            (self.settings()?.iter()).map(|(flag, value)| format!(" --{flag}={}", quoted(value))),
        );
        let page = Page {
            name: report::facts::name(collection),
            task: self.task.unwrap_or_default().name(),
            command: format!(
                "coordinator train --workers auto --recipe auto --data {}{settings}",
                argument(collection)
            ),
            ..Page::default()
        };
        self.write(page, inventory, arguments, &file, self.force, output)
    }

    fn model_flags(&self) -> backbone::Flags<'_> {
        backbone::Flags {
            model: self.model.as_deref(),
            pretrained: self.pretrained.as_deref(),
            image_size: self.image_size.as_deref(),
            bands: self.bands.as_deref(),
            intensity_range: self.intensity_range.as_deref(),
        }
    }

    /// Returns the flags that stand in for the settings of a run.
    fn settings(&self) -> Result<coordinator_config::Texts, Failure> {
        let mut asked = self.model_flags().asked()?;
        asked.layout.task = self.task;
        Ok(asked.texts())
    }

    fn write(
        &self,
        mut page: Page,
        mut inventory: Inventory,
        model: Vec<OsString>,
        file: &Path,
        force: bool,
        output: &Output,
    ) -> Result<(), Failure> {
        let mut queues = self.choose(&inventory, model, output)?;
        inventory.add_unreadable(&queues.unreadable)?;
        page.source = inventory
            .collection
            .as_deref()
            .map(lasting)
            .unwrap_or_default()
            .display()
            .to_string();
        content::fill(&mut page, &mut queues, &inventory);
        let destination = Destination::at(file);
        let lists = inventory.collection.iter().filter(|path| is_list(path));
        lists.for_each(|list| destination.protect(list));
        destination.protect_images(inventory.images.iter().map(|image| &image.request.file));
        write_output(file, page.render().as_bytes(), force)?;
        print_warnings(&[inventory.warnings("review"), queues.warnings.clone()].concat());
        print(&content::summary(&page, &queues, &inventory, file))
    }

    /// Has a worker choose the images. `model` are its arguments that name the model.
    fn choose(
        &self,
        inventory: &Inventory,
        model: Vec<OsString>,
        output: &Output,
    ) -> Result<Queues, Failure> {
        let mut arguments = vec!["review".into(), format!("--count={}", self.count).into()];
        arguments.extend(model);
        let workers = WorkerArgs {
            workers: NonZeroUsize::MIN,
            device: self.device,
            worker_binary: self.worker_binary.clone(),
        };
        let requests = inventory.requests();
        let mut counter = output.counter("images", requests.len())?;
        let mut queues = None;
        run_workers(&workers, &arguments, &requests, |line| {
            match line {
                ReviewLine::Progress(done, all) => {
                    counter.set(done, all);
                    if done == all {
                        counter.name_step("choosing the images to review");
                    }
                }
                ReviewLine::Done(found) => queues = Some(*found),
            }
            Ok(())
        })?;
        queues.ok_or_else(|| error::data("no image can be read"))
    }
}

/// Returns the paths of the mistakes that the report of `run` shows. A review does not need its figures to be readable.
fn reported_mistakes(run: &StoredRun) -> HashSet<String> {
    let results = Assessment::read(run).unwrap_or_default();
    let sets = results.iter().filter_map(Assessment::pictured);
    let examples = sets.flat_map(|set| &set.examples);
    examples.map(|example| example.path.clone()).collect()
}

fn note_sample(sample: Option<String>, output: &Output) {
    if let Some(sample) = sample {
        output.note(&format!(
            "sample: the review and its figures cover {sample}"
        ));
    }
}

fn argument(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}
