//! GPU checks of speed: the training step alone, a whole run with its GPU utilization, and a comparison with
//! PyTorch.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use integration_tests::baseline::seconds_in;
use integration_tests::table::median;
use integration_tests::{METRICS, Run, SMALL, STEADY, demo_set, events, sorted, words};
use serde_json::Value;

use crate::report::Seen;
use crate::setting::{Setting, Waits, exists, output, step};

const IMAGES: usize = 9000;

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
    // nvidia-smi samples once a second, and an epoch takes about three seconds.
    let fast = words("--image-size=224 --global-batch=128 --epochs=12 --patience=99");
    let dry = [SMALL, STEADY, &["--limit-per-class=1000", "--epochs=1"]].concat();
    let last = ["--workers=1", "--device=cuda", &data];
    let arguments = [setting.pick(&fast[..], &dry), METRICS, &last].concat();
    let mut run = Run::start_with(&arguments, |command| gpu.prepare(command, "0"));
    run.until("steps", |run| run.steps() > 0 || run.epochs() > 0);
    let monitor = (!setting.dry).then(Monitor::start);
    run.until("the last epoch", |run| {
        run.epochs() + 1 >= setting.pick(12, 1)
    });
    let busy = monitor.map(Monitor::stop);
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
    let busy = busy.unwrap_or_default();
    seen.figure("SM, %", busy);
    seen.figure("data wait, % of an epoch", 100.0 * waited);
    seen.figure("checkpoint, % of an epoch", 100.0 * written);
    assert!(busy >= 85.0, "SM at {busy:.0} %");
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

/// A running `nvidia-smi dmon`, which samples GPU utilization once a second.
struct Monitor(Child);

impl Monitor {
    fn start() -> Self {
        let mut command = Command::new("nvidia-smi");
        command
            .args(["dmon", "-s", "u", "-i", "0"])
            .stdout(Stdio::piped());
        Self(command.spawn().expect("nvidia-smi starts"))
    }

    /// Stops monitoring, and returns the median SM utilization in percent.
    fn stop(mut self) -> f64 {
        // Killing fails only if the child has already exited.
        let _ = self.0.kill();
        let output = self.0.wait_with_output().expect("a child of this process");
        median_of_dmon(&String::from_utf8_lossy(&output.stdout))
    }
}

/// Returns the median of the second column (SM utilization) in the output of `nvidia-smi dmon`.
fn median_of_dmon(text: &str) -> f64 {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let shares = lines.filter_map(|line| line.split_whitespace().nth(1)?.parse().ok());
    median(shares.collect()).unwrap_or(0.0)
}

pub(crate) fn beside_pytorch(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    if !root.join("benchmarks/speed/main.py").is_file() {
        return Err(Waits::for_("a checkout of the sources"));
    }
    if let Some(missing) = ["make", "python3"].into_iter().find(|tool| !exists(tool)) {
        return Err(Waits::for_(missing));
    }
    let mut command = Command::new("make");
    command.current_dir(&root);
    command.arg("bench-job");
    command.args(["DEVICE=cuda", "WORKERS=1", "EPOCHS=8", "ROUNDS=1"]);
    if setting.dry {
        command.arg("DRY=1");
    }
    let (good, text) = output(&mut command);
    let last = text.lines().last().unwrap_or_default();
    assert!(good, "make bench-job fails: {last}\n{text}");
    if setting.dry {
        seen.add("commands", text.matches("--device cuda").count());
        return Ok(());
    }
    let written = text.lines().find_map(|line| line.strip_prefix("written: "));
    let written = root.join(written.expect("a file of results"));
    let results = std::fs::read(written).expect("the results");
    let results: Value = serde_json::from_slice(&results).expect("results in JSON");
    let ours = images_per_second(&results, "1", "ours");
    let tuned = images_per_second(&results, "1", "tuned");
    seen.figure("images/s", ours);
    seen.figure("of tuned PyTorch", tuned);
    assert!(
        ours >= tuned,
        "{ours:.0} images/s, tuned PyTorch {tuned:.0}"
    );
    Ok(())
}

/// Returns a benchmark variant's throughput, from the median time of the epochs after the first.
fn images_per_second(results: &Value, workers: &str, variant: &str) -> f64 {
    let epochs = results["runs"][workers][variant][0]["epochs"].as_array();
    let later = epochs.into_iter().flatten().skip(1);
    let seconds = later.filter_map(|epoch| epoch["train_seconds"].as_f64());
    let median = median(seconds.collect()).unwrap_or(f64::NAN);
    results["images"].as_f64().unwrap_or(f64::NAN) / median
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_results_are_read() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../benchmarks/results");
        let revision = folder.read_dir().expect("results").flatten().next();
        let file = revision.expect("a revision").path().join("job.json");
        let text = std::fs::read(file).expect("results");
        let results: Value = serde_json::from_slice(&text).expect("JSON");
        for variant in ["ours", "tuned"] {
            let speed = images_per_second(&results, "2", variant);
            assert!(speed > 10.0 && speed < 200.0, "{variant}: {speed}");
        }
    }

    #[test]
    fn the_share_of_the_multiprocessors_is_the_second_column() {
        let text = "# gpu     sm    mem    enc\n# Idx      %      %      %\n    0     91     40      0\n\
                    \x20   0     95     41      0\n    0      -      -      -\n    0     20      1      0\n";
        assert_eq!(median_of_dmon(text), 91.0);
    }
}
