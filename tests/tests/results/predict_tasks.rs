//! Tests of `predict` and `evaluate` for multi-label and regression runs, of `predict --output`, and of `embed`.

use std::fs;
use std::path::Path;

use integration_tests::tasks::{IMAGES, LISTS, coloured, flags};
use integration_tests::{
    Ended, Run, assert_one_line, coordinator, floats, printed, read, two_classes,
};
use serde_json::Value;
use tempfile::TempDir;

/// Trains on one of the lists. The run is `run` in the returned data folder.
fn trained(list: (&str, &str)) -> (TempDir, Ended) {
    let data = coloured(IMAGES);
    let flags = flags(&data, list);
    let mut flags = Vec::from_iter(flags.iter().map(String::as_str));
    flags.extend(["--workers=1", "--epochs=1", "--test-fraction=0.2"]);
    let ended = Run::start(&flags).finish();
    std::os::unix::fs::symlink(ended.path(), data.path().join("run")).unwrap();
    (data, ended)
}

/// Runs a command line in `folder`, checks its exit code, and returns its standard output and error.
fn run(folder: &TempDir, line: &str, code: i32) -> [String; 2] {
    let mut command = coordinator();
    command.current_dir(folder).args(line.split(' '));
    printed(command.arg("--device=cpu"), code)
}

fn json(folder: &TempDir, line: &str) -> Value {
    serde_json::from_str(&run(folder, &format!("{line} --json"), 0)[0]).unwrap()
}

fn csv(folder: &TempDir, name: &str) -> Vec<Vec<String>> {
    let text = read(folder.path().join(name));
    let cells = |line: &str| line.split(',').map(str::to_owned).collect();
    text.lines().map(cells).collect()
}

#[track_caller]
fn assert_close(found: &Value, expected: f64) {
    assert!(
        (found.as_f64().unwrap() - expected).abs() <= 1e-4 * expected.abs().max(1e-2),
        "{found} {expected}"
    );
}

fn output<'a>(evaluation: &'a Value, name: &str) -> &'a Value {
    let mut outputs = evaluation["outputs"].as_array().unwrap().iter();
    outputs.find(|output| output["name"] == name).unwrap()
}

#[test]
fn a_multi_label_run_is_evaluated() {
    let (data, ended) = trained(LISTS[0]);
    an_evaluation_repeats_the_run_and_matches_other_columns_by_name(
        &data,
        &ended,
        LISTS[0],
        ["loss", "map", "f1"],
    );
}

#[test]
fn a_regression_run_is_evaluated_and_predicts_and_embeds() {
    let (data, ended) = trained(LISTS[1]);
    an_evaluation_repeats_the_run_and_matches_other_columns_by_name(
        &data,
        &ended,
        LISTS[1],
        ["loss", "mae", "r2"],
    );
    the_table_and_the_features_agree_with_the_predictions(&data, &ended);
}

fn an_evaluation_repeats_the_run_and_matches_other_columns_by_name(
    data: &TempDir,
    ended: &Ended,
    list: (&str, &str),
    keys: [&str; 3],
) {
    let recorded = ended.json("test.json");
    let validation = json(data, "evaluate run");
    let test = json(data, "evaluate run --part=test --report=test.html");
    for key in keys {
        let validated = ended.column(&format!("validation_{key}"))[0];
        assert_close(&validation[key], validated);
        let tested = recorded[format!("test_{key}")].as_f64().unwrap();
        assert_close(&test[key], tested);
    }
    assert_eq!(validation["coverage"], Value::Null);
    let named = format!("evaluate run --part=validation --data={}", list.1);
    assert_eq!(json(data, &named)["coverage"], Value::Null);
    assert_eq!(test["coverage"], recorded["test_coverage"]);
    let page = read(data.path().join("test.html"));
    let pictures = page.matches("data:image/jpeg").count();
    assert_eq!(pictures, test["mistakes"].as_array().unwrap().len());

    // The other list has the run's second column, but not its first.
    let mut rows = csv(data, list.1);
    let absent = std::mem::replace(&mut rows[0][1], "other".to_owned());
    let kept = &rows[0][2];
    let lines = rows.iter().map(|row| match list.0 {
        "regression" => format!("{},{}\n", row[0], row[2]),
        _ => format!("{},{},{}\n", row[0], row[2], row[1]),
    });
    fs::write(data.path().join("other.csv"), String::from_iter(lines)).unwrap();
    let own = json(data, "evaluate run --part=all --workers=2");
    let other = json(data, "evaluate run --part=all --data=other.csv");
    let [own, found] =
        [&own, &other].map(|evaluation| &output(evaluation, kept)["metrics"][keys[2]]["value"]);
    assert_close(found, own.as_f64().unwrap());
    assert_eq!(output(&other, &absent)["known"], 0);
}

fn the_table_and_the_features_agree_with_the_predictions(data: &TempDir, ended: &Ended) {
    let one = json(data, "predict run 70.ppm --grid=grid.png");
    let line = "predict run absent.png numbers.csv --output=out.csv --workers=2";
    run(data, line, 3);
    let rows = csv(data, "out.csv");
    let header = "path,mass,mass_low,mass_high,offset,offset_low,offset_high,error,warning";
    assert_eq!(rows[0].join(","), header);
    let absent = rows[1].join(",");
    assert!(absent.starts_with("absent.png,,,,,,,cannot be read"));
    let paths = Vec::from_iter((0..IMAGES).map(|at| format!("{at}.ppm")));
    assert!(rows[2..].iter().map(|row| &row[0]).eq(&paths), "{rows:?}");
    assert_close(&one["values"]["mass"], rows[72][1].parse().unwrap());
    assert_close(&one["intervals"]["offset"][0], rows[72][5].parse().unwrap());

    let line = "embed run absent.png numbers.csv --output=features.npy --workers=2";
    run(data, line, 3);
    assert_eq!(csv(data, "features.csv")[1..].concat(), paths);
    let at = |name: &str| data.path().join(name);
    let array = fs::read(at("features.npy")).unwrap();
    let [weight, bias] = ["fc.weight", "fc.bias"].map(|name| ended.tensor(name));
    let width = weight.len() / 2;
    assert!(String::from_utf8_lossy(&array[..128]).contains(&format!("({IMAGES}, {width})")));
    let features = &floats(&array[128..])[70 * width..][..width];
    let terms = features.iter().zip(weight);
    let product: f64 = terms.map(|(x, w)| f64::from(*x) * f64::from(w)).sum();
    assert_close(&one["values"]["mass"], product + f64::from(bias[0]));

    fs::hard_link(at("numbers.csv"), at("link.csv")).unwrap();
    let refused = |line, code, reason| assert_one_line(&run(data, line, code)[1], reason);
    let (input, overwrite) = ("is an input", "would overwrite labels.csv");
    refused("predict run 0.ppm --top=1", 2, "only to single-label");
    refused("predict run 0.ppm -o out.csv", 12, "already exists");
    refused("predict run numbers.csv -o link.csv --force", 2, input);
    refused("embed run numbers.csv -o numbers.npy --force", 2, input);
    refused("embed run 0.ppm -o labels.npy --force", 12, overwrite);
    refused("embed run 0.ppm -o features.npy", 12, "already exists");
}

#[test]
fn an_exported_model_embeds_to_the_same_bits_on_any_workers_and_from_an_archive() {
    let (data, photos) = (coloured(IMAGES), two_classes());
    crate::data::archives::pack(photos.path(), data.path());
    let model = Path::new(crate::training::own_models::MODEL.trim_start_matches("--model="));
    for (target, name) in [(model, "own.safetensors"), (photos.path(), "photos")] {
        std::os::unix::fs::symlink(target, data.path().join(name)).unwrap();
    }
    let [one, three] = ["photos --workers=1", "photos.zip --workers=3 --force"].map(|rest| {
        let line = &format!("embed --model=own.safetensors -o out.npy labels.csv {rest}");
        run(&data, line, 0);
        fs::read(data.path().join("out.npy")).unwrap()
    });
    assert!(one == three);
    assert!(csv(&data, "out.csv")[IMAGES + 1][0].starts_with("photos.zip/"));
}
