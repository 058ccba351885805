//! `coordinator evaluate --min-recall`: shows what thresholds for these recalls cost, and with `--save` stores them.

use std::path::Path;

use coordinator_config::ClassRecalls;
use coordinator_job::exit::Failure;
use coordinator_job::inference::judge::Problems;
use coordinator_job::mlflow;
use coordinator_job::output::{Output, print};
use coordinator_job::stored::run_change::OwnedRun;
use coordinator_job::thresholds::Chooser;
use report::assessment::{Assessment, SetKind};
use report::html;
use rundir::{CONFIG, Destination, StoredRun, write_output};
use scoring::MISTAKES;

use super::EvaluateArgs;

/// Parses a value of `--min-recall`, of which `none` demands no recall.
pub(super) fn parse(text: &str) -> Result<ClassRecalls, &'static str> {
    match text {
        "none" => Ok(ClassRecalls::default()),
        text => text.parse(),
    }
}

pub(super) fn choose(arguments: &EvaluateArgs, run: &Path, output: &Output) -> Result<(), Failure> {
    let recalls = ClassRecalls::sum(&arguments.min_recall);
    let owned = arguments.save.then(|| OwnedRun::take(run)).transpose()?;
    let stored = StoredRun::read(run)?;
    let chooser = Chooser {
        run: &stored,
        recalls: &recalls,
        workers: &arguments.workers,
        output,
    };
    let choice = chooser.choose()?;
    let mut results = choice.results(&stored)?;
    let set = results.sets[0].clone();
    if let Some(owned) = owned {
        chooser.save(&owned, &choice)?;
        let location = owned.location();
        drop(owned);
        let saved = Assessment::of_delivered(&coordinator_job::stored::find::trained(&location)?);
        results.sets.splice(..0, saved.set(SetKind::Test).cloned());
        mlflow::send_changes(&location, output)?;
    }
    print(&arguments.formatted(&results, &set, &Problems::default(), 0)?)?;
    if let Some(file) = &arguments.report {
        results
            .sets
            .iter_mut()
            .for_each(|set| set.examples.truncate(MISTAKES));
        Destination::at(file).protect(&run.join(CONFIG));
        write_output(
            file,
            html::evaluation(run, &set.images(), &results).as_bytes(),
            arguments.force,
        )?;
    }
    eprintln!(
        "{}",
        match arguments.save {
            true => "saved: the run predicts with these thresholds from now on",
            false => "the run is unchanged: --save makes it predict with these thresholds",
        }
    );
    Ok(())
}
