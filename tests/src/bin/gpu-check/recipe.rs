//! The GPU check of the default recipe: its accuracy and its time on one GPU and on two.

use std::path::Path;
use std::time::Instant;

use integration_tests::{METRICS, Run, demo_set, words};

use crate::report::Seen;
use crate::runs::ended_well;
use crate::setting::{Setting, Waits};

const CALTECH101: &str = "data/caltech101/101_ObjectCategories";
const RESNET18: &str = "data/weights/resnet18.tv_in1k.safetensors";

pub(crate) fn on_one_and_two_gpus(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.two_gpus()?;
    // A dry run starts from the weights of a small run on the CPU.
    let small = (setting.dry).then(|| Run::small(1, &["--epochs=1"]).finish());
    let fetched = |path: &str, what: &str| {
        let missing = |_| Waits::for_(format!("`coordinator fetch {what}`"));
        Path::new(path).canonicalize().map_err(missing)
    };
    let (data, weights) = match &small {
        Some(small) => (demo_set(), small.path()),
        None => (
            fetched(CALTECH101, "caltech101")?,
            fetched(RESNET18, "weights")?,
        ),
    };
    let dry = words("--model=tiny --limit-per-class=4 --image-size=33 --epochs=1");
    let mut accuracies = Vec::new();
    for gpus in [1, 2] {
        let flags = [
            &format!("--data={}", data.display()),
            &format!("--pretrained={}", weights.display()),
            &format!("--workers={gpus}"),
            "--device=cuda",
        ];
        let arguments = [setting.pick(&[][..], &dry), METRICS, &flags].concat();
        let began = Instant::now();
        let run = Run::start_with(&arguments, |command| gpu.prepare(command, "0,1"));
        let ended = ended_well(run);
        let seconds = began.elapsed().as_secs_f64();
        ended.assert_said(0, &["recipe: transfer"]);
        let last = |key| *ended.column(key).last().expect("an epoch");
        let (accuracy, speed) = (last("validation_accuracy"), last("images_per_second"));
        if !setting.dry {
            seen.figure(format!("accuracy on {gpus}"), accuracy);
            seen.figure(format!("images/s on {gpus}"), speed);
            seen.figure(format!("seconds on {gpus}"), seconds);
        }
        accuracies.push(accuracy);
    }
    let (one, two) = (accuracies[0], accuracies[1]);
    assert!(
        setting.dry || one.min(two) >= 0.94,
        "accuracies of {one} and {two}"
    );
    assert!((one - two).abs() <= 0.01, "accuracies of {one} and {two}");
    Ok(())
}
