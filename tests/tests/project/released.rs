//! Tests that the current programs open run directories written by the releases before f9b7219a. `released/`
//! holds those files unchanged. Their images and weights, which are large, are generated here.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use integration_tests::{Run, coordinator, copied, flag, json_lines, printed, sorted, words};
use safetensors::Dtype;
use safetensors::tensor::{TensorView, serialize_to_file};
use serde_json::{Value, json};

const RUNS: [&str; 4] = [
    "213237d-finished",
    "213237d-stopped",
    "9a8e42e-finished",
    "9a8e42e-stopped",
];

/// Runs of `--model tiny` with the default recipe, `transfer`, on images of the demo set.
const TRANSFER_RUNS: [&str; 2] = ["362d424-finished", "362d424-stopped"];

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn lines(path: &Path) -> Vec<Value> {
    json_lines(&text(path))
}

fn released() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/project/released")
}

/// Returns a temporary directory with copies of these runs, and stand-ins for their images and weights.
fn folder(runs: &[&str]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    for run in runs {
        let source = released().join(run);
        printed(Command::new("cp").arg("-r").arg(source).arg(root), 0);
        weights(&root.join(run));
    }
    let image = std::fs::read(released().join("../../data/twins/jpeg/red/0.jpg")).unwrap();
    for file in lines(&released().join("213237d-stopped/files.jsonl")) {
        // Only the file size is checked, and decoders ignore padding after the end of an image.
        let mut image = image.clone();
        image.resize(file["bytes"].as_u64().unwrap() as usize, 0);
        let path = root.join("data").join(file["path"].as_str().unwrap());
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, image).unwrap();
    }
    folder
}

/// Returns a temporary directory with the `TRANSFER_RUNS` and their images, but not their pretrained weights.
fn transfer_folder() -> tempfile::TempDir {
    let folder = folder(&TRANSFER_RUNS);
    std::fs::rename(copied(&[8; 4]).keep(), folder.path().join("shapes")).unwrap();
    folder
}

/// Whether the run's `config.toml` has this line.
fn has_setting(run: &Path, setting: &str) -> bool {
    let config = text(&run.join("config.toml"));
    config.lines().any(|line| line == setting)
}

fn is_tiny(run: &Path) -> bool {
    has_setting(run, r#"model = "tiny""#)
}

/// Writes a run's `best.safetensors` with all-zero weights and the metadata of its best epoch.
fn weights(run: &Path) {
    let epochs = lines(&run.join("metrics.jsonl"));
    let loss = |epoch: &&Value| epoch["validation_loss"].as_f64().unwrap();
    let best = epochs
        .iter()
        .min_by(|a, b| loss(a).total_cmp(&loss(b)))
        .unwrap();
    let split: Value = serde_json::from_str(&text(&run.join("split.json"))).unwrap();
    let about = [
        ("classes", split["classes"].to_string()),
        ("epoch", best["epoch"].to_string()),
        ("image_size", "48".to_owned()),
        ("validation_loss", best["validation_loss"].to_string()),
    ];
    let mut about: HashMap<String, String> =
        about.map(|(key, value)| (key.to_owned(), value)).into();
    if is_tiny(run) {
        let added = [
            ("model", "tiny"),
            ("resize", "squash"),
            ("exif_orientation", "ignore"),
        ];
        about.extend(added.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    let path = run.join("best.safetensors");
    write(&path, tensors(run), Some(about), &[]);
}

type Tensors = Vec<(String, Vec<usize>)>;

/// Returns the tensor names and shapes of the run's four-class ResNet18. `tiny` has a quarter of the
/// channels.
fn tensors(run: &Path) -> Tensors {
    let divisor = if is_tiny(run) { 4 } else { 1 };
    let dimension = |word: &str| {
        let size: usize = word.parse().unwrap();
        if size >= 64 { size / divisor } else { size }
    };
    let tensor = |line: &str| {
        let mut words = line.split(' ');
        let name = words.next().unwrap().to_owned();
        (name, words.map(dimension).collect())
    };
    text(&released().join("tensors.txt"))
        .lines()
        .map(tensor)
        .collect()
}

/// Writes the all-zero checkpoint that `latest` names. Its `counters` are the epoch, the steps and the loss
/// so far.
fn checkpoint(run: &Path) {
    let folder = run.join("checkpoints");
    let name = text(&folder.join("latest"));
    let numbers: Vec<u32> = name.split('-').flat_map(str::parse).collect();
    let (epoch, completed) = (numbers[0], numbers[1]);
    let mut all: Tensors = vec![("counters".to_owned(), vec![3])];
    let ema = !has_setting(run, "ema = 0");
    for (name, shape) in tensors(run) {
        if !name.contains("running_") && !name.contains("num_batches") {
            for moment in ["exp_avg", "exp_avg_sq"] {
                all.push((format!("optimizer.{moment}.{name}"), shape.clone()));
            }
            all.push((format!("optimizer.step.{name}"), Vec::new()));
            if ema {
                all.push((format!("average.{name}"), shape.clone()));
            }
        }
        all.push((format!("model.{name}"), shape));
    }
    let state = folder.join(&name).join("state.safetensors");
    std::fs::create_dir_all(state.parent().unwrap()).unwrap();
    let loss = if completed == 0 { 0.0 } else { 8.0 };
    let counters = [f64::from(epoch), f64::from(completed), loss];
    write(&state, all, None, &counters.map(f64::to_le_bytes).concat());
    let [sum, _] = printed(Command::new("sha256sum").arg(&state), 0);
    let manifest = json!({
        "version": 1, "epoch": epoch, "completed": completed,
        "bytes": std::fs::metadata(&state).unwrap().len(), "sha256": sum[..64],
    });
    std::fs::write(state.with_file_name("manifest.json"), manifest.to_string()).unwrap();
}

fn write(path: &Path, tensors: Tensors, about: Option<HashMap<String, String>>, counters: &[u8]) {
    let zeros = vec![0; 4 * 512 * 512 * 9];
    let views = tensors.iter().map(|(name, shape)| {
        let (dtype, bytes) = match name.as_str() {
            "counters" => (Dtype::F64, counters),
            name if name.ends_with("num_batches_tracked") => (Dtype::I64, &zeros[..8]),
            _ => (Dtype::F32, &zeros[..4 * shape.iter().product::<usize>()]),
        };
        (name, TensorView::new(dtype, shape.clone(), bytes).unwrap())
    });
    serialize_to_file(views, about, path).unwrap();
}

/// Runs the coordinator in `folder`, checks that it succeeds, and returns its stdout.
fn said(folder: &Path, arguments: &[&str]) -> String {
    let [said, _] = printed(coordinator().current_dir(folder).args(arguments), 0);
    said
}

#[test]
fn runs_compare_and_report_have_the_figures_of_then() {
    let folder = folder(&[&RUNS[..], &TRANSFER_RUNS].concat());
    let runs = said(folder.path(), &["runs", "--json", "."]);
    let expected = [
        ("213237d-finished", "ended", 3, None, "0.3549"),
        ("213237d-stopped", "interrupted", 2, None, "0.3539"),
        ("9a8e42e-finished", "ended", 2, None, "0.2925"),
        ("9a8e42e-stopped", "interrupted", 2, None, "0.6622"),
        ("362d424-finished", "ended", 3, Some(1), "1.580"),
        ("362d424-stopped", "interrupted", 3, Some(3), "1.445"),
    ];
    for (name, state, epochs, best, loss) in expected {
        let line = runs.lines().find(|line| line.contains(name));
        let run: Value = serde_json::from_str(line.expect("a line")).unwrap();
        assert_eq!(run["state"], state, "{run}");
        assert_eq!(run["epochs"], epochs, "{run}");
        assert!(best.is_none_or(|best| run["best_epoch"] == best), "{run}");
        let report = format!("{name}.html");
        said(folder.path(), &["report", name, "-o", &report]);
        assert!(text(&folder.path().join(report)).contains(loss));
    }
    let compared = said(folder.path(), &[&["compare"][..], &RUNS].concat());
    assert!(compared.contains("0.3549"), "{compared}");
}

#[test]
fn their_weights_predict_evaluate_and_export() {
    let runs = ["213237d-finished", "9a8e42e-finished"];
    let folder = folder(&runs);
    let image = sorted(&folder.path().join("data/ant")).remove(0);
    for run in runs {
        let predicted = said(folder.path(), &["predict", run, &image.to_string_lossy()]);
        assert!(predicted.contains("accordion 25.0 %"), "{predicted}");
        let model = format!("{run}.onnx");
        said(folder.path(), &["export", run, "-o", &model]);
    }
    let evaluated = said(folder.path(), &["evaluate", runs[0]]);
    assert!(evaluated.contains("1.386"), "{evaluated}");
}

#[test]
fn runs_that_were_stopped_go_on() {
    let folder = folder(&["213237d-stopped", "9a8e42e-stopped"]);
    let run = folder.path().join("213237d-stopped");
    checkpoint(&run);
    let arguments = words("--resume 213237d-stopped --epochs=3 --metrics-linger=0");
    said(folder.path(), &arguments);
    assert_eq!(lines(&run.join("metrics.jsonl")).len(), 3);
    // This run stores a combination of timeouts that is refused for new runs.
    let checked = said(folder.path(), &["check", "--resume", "9a8e42e-stopped"]);
    assert!(checked.contains("2 epochs trained"), "{checked}");
}

#[test]
fn a_finished_transfer_run_predicts_and_exports() {
    let folder = transfer_folder();
    let run = "362d424-finished";
    let image = sorted(&folder.path().join("shapes/circle")).remove(0);
    let predicted = said(folder.path(), &["predict", run, &image.to_string_lossy()]);
    assert!(predicted.contains("checkerboard 25.0 %"), "{predicted}");
    said(folder.path(), &["export", run, "-o", "model.onnx"]);
}

#[test]
fn a_stopped_transfer_run_resumes_with_the_same_groups_frozen() {
    let folder = transfer_folder();
    let name = "362d424-stopped";
    let run = folder.path().join(name);
    checkpoint(&run);
    let arguments = ["--resume", name, "--epochs=4", "--metrics-linger=0"];
    said(folder.path(), &arguments);
    let epochs = lines(&run.join("metrics.jsonl"));
    assert_eq!(epochs.len(), 4);
    let rates = epochs[3]["learning_rates"].as_object().unwrap();
    let mut frozen = Vec::from_iter(rates.keys().filter(|group| rates[*group] == 0.0));
    frozen.sort_unstable();
    assert_eq!(frozen, ["layer1", "layer2", "stem"]);
}

/// The kernels for SSE4.1, AVX2 and AVX-512 give losses within 5e-7 of each other. The tolerance also allows for a
/// ReLU whose input is rounded to the other side of zero. The training loss falls by 0.16 in this run.
#[test]
fn a_recorded_run_repeats_with_the_same_losses() {
    let recorded = released().join("362d424-demo");
    let config = flag("config", recorded.join("config.toml"));
    let ended = Run::start(&[&config, "--metrics-linger=0"]).finish();
    let expected = lines(&recorded.join("metrics.jsonl"));
    let actual = ended.epochs();
    assert_eq!(actual.len(), expected.len());
    for (actual, expected) in actual.iter().zip(&expected) {
        for key in ["train_loss", "validation_loss"] {
            let difference = actual[key].as_f64().unwrap() - expected[key].as_f64().unwrap();
            assert!(
                difference.abs() < 2e-3,
                "{key}: {actual} instead of {expected}"
            );
        }
    }
}
