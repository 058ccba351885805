//! GPU checks of speed: the training step alone, and a whole run with its GPU utilization.

use std::path::Path;
use std::process::Command;

use integration_tests::baseline::seconds_in;
use integration_tests::{METRICS, Run, SMALL, STEADY, demo_set, events, sorted, words};
use serde_json::Value;

use crate::report::Seen;
use crate::setting::{Setting, Waits, exists, output, step};

const IMAGES: usize = 9000;
/// Enough for many samples of the utilization, although an epoch may take only a quarter of a second.
const EPOCHS: usize = 20;

pub(crate) fn bare_step(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.gpu()?;
    let mut medians = Vec::new();
    for batch in ["128", "16"] {
        let mut command = Command::new(step()?);
        gpu.prepare(&mut command, "0");
        // The arguments are the batch size, image size, threads and steps.
        let numbers = setting.pick([batch, "224", "4", "60"], ["2", "32", "1", "2"]);
        let (good, text) = output(command.args(numbers).arg("cuda"));
        assert!(good, "the steps fail: {text}");
        let speeds = text
            .lines()
            .filter_map(|line| line.split(" images/s").next()?.parse().ok());
        let speeds: Vec<f64> = speeds.collect();
        assert_eq!(speeds.len().to_string(), numbers[3], "steps:\n{text}");
        if setting.dry {
            return Ok(());
        }
        let mut last = speeds[speeds.len() - 40..].to_vec();
        last.sort_by(f64::total_cmp);
        let (median, spread) = (last[20], (last[35] - last[4]) / last[20]);
        seen.figure(format!("images/s in batches of {batch}"), median);
        seen.figure(format!("spread at {batch}"), spread);
        medians.push((median, spread));
    }
    seen.figure("ratio of the two", medians[0].0 / medians[1].0);
    for (_, spread) in medians {
        assert!(spread <= 0.1, "a spread of {spread:.2}");
    }
    Ok(())
}

pub(crate) fn training(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    if !setting.dry && !exists("nvidia-smi") {
        return Err(Waits::for_("nvidia-smi"));
    }
    let folder = tempfile::tempdir_in(integration_tests::scratch()).expect("a folder");
    let images = setting.pick(IMAGES, 60);
    multiply(&demo_set(), folder.path(), images);
    let gpu = setting.gpu()?;
    let data = format!("--data={}", folder.path().display());
    let epochs = format!("--epochs={}", setting.pick(EPOCHS, 1));
    let fast = words("--image-size=224 --global-batch=128 --patience=99");
    let dry = [SMALL, STEADY, &["--limit-per-class=1000"]].concat();
    // Most images are duplicates, which the default split would keep together.
    let last = [
        "--workers=1",
        "--device=cuda",
        "--pretrained=none",
        "--split=random",
        &data,
        &epochs,
    ];
    let arguments = [setting.pick(&fast[..], &dry), METRICS, &last].concat();
    let mut run = Run::start_with(&arguments, |command| gpu.prepare(command, "0"));
    run.until("an epoch", |run| run.epochs() > 0);
    let mut samples = Vec::new();
    while !setting.dry && run.epochs() + 1 < EPOCHS && !run.has_ended() {
        samples.extend(utilization());
    }
    let ended = run.finish().left_no_process();

    let epochs = ended.epochs();
    // Skip the first epoch, which includes all warm-up costs.
    let later = &epochs[if epochs.len() > 1 { 1 } else { 0 }..];
    let total = seconds_in(later, "total");
    let waited = seconds_in(later, "data_wait") / total;
    let written = checkpoints(&ended.path()) / (total / later.len() as f64);
    if setting.dry {
        assert!(waited.is_finite() && written.is_finite(), "{epochs:?}");
        return Ok(());
    }
    let speed_of = |epoch: &Value| epoch["images_per_second"].as_f64();
    let speed: f64 = later.iter().filter_map(speed_of).sum();
    seen.figure("images/s", speed / later.len() as f64);
    // The earliest readings of GPU utilization include the warm-up in the first epoch, so a quarter is dropped.
    let samples = &samples[samples.len() / 4..];
    let busy = samples.iter().sum::<f64>() / samples.len().max(1) as f64;
    seen.figure("utilization, %", busy);
    seen.figure("data wait, % of an epoch", 100.0 * waited);
    seen.figure(
        "checkpoint, in the background, % of an epoch",
        100.0 * written,
    );
    assert!(busy >= 85.0, "a utilization of {busy:.0} %");
    assert!(
        waited < 0.02 && written < 0.1,
        "data wait or checkpoints take too long"
    );
    Ok(())
}

/// Returns the mean time that a run took to write a checkpoint, in seconds.
fn checkpoints(run_dir: &Path) -> f64 {
    let entries = events(run_dir, "checkpoint");
    let seconds = entries.iter().filter_map(|entry| entry["seconds"].as_f64());
    let seconds: Vec<f64> = seconds.collect();
    seconds.iter().sum::<f64>() / seconds.len().max(1) as f64
}

/// Builds a data set of `images` images in `to` by hard-linking those in `from` repeatedly.
fn multiply(from: &Path, to: &Path, images: usize) {
    let mut found = Vec::new();
    for class in sorted(from) {
        let target = to.join(class.file_name().unwrap_or_default());
        std::fs::create_dir_all(&target).expect("a folder");
        let files = sorted(&class).into_iter();
        found.extend(files.map(|path| (target.clone(), path)));
    }
    found.sort_by_key(|(_, path)| path.file_name().map(ToOwned::to_owned));
    for (number, (class, path)) in (0..images).zip(found.iter().cycle()) {
        std::fs::hard_link(path, class.join(format!("{number:05}.jpg"))).expect("a link");
    }
}

/// Returns the percentage of the driver's last sampling period in which a kernel ran.
fn utilization() -> Option<f64> {
    let query = [
        "--id=0",
        "--query-gpu=utilization.gpu",
        "--format=csv,noheader,nounits",
    ];
    output(Command::new("nvidia-smi").args(query))
        .1
        .trim()
        .parse()
        .ok()
}
