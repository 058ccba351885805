//! Tests of the selection of images, with a worker that finds no duplicates.

use std::fs;

use super::*;
use crate::fixture;
use crate::inference::workers::WorkerArgs;
use crate::output::Output;

fn of_data(
    run: &Path,
    data: &Path,
    chosen: Option<SplitChoice>,
    cells: &CellArgs,
) -> Result<Samples, Failure> {
    let workers = WorkerArgs {
        workers: std::num::NonZeroUsize::MIN,
        device: coordinator_config::Device::Cpu,
        worker_binary: Some("/bin/true".into()),
    };
    let search = Search {
        workers: &workers,
        output: &Output::new(coordinator_config::LogFormat::Text),
    };
    Samples::of_data(
        &StoredRun::read(run).unwrap(),
        None,
        data,
        chosen,
        cells,
        search,
    )
}

#[test]
fn what_trained_is_evaluated_only_if_it_is_chosen() {
    let root = tempfile::tempdir().unwrap();
    for part in ["own", "divided/train", "divided/test"] {
        for class in ["a", "b"] {
            let folder = root.path().join(part).join(class);
            fs::create_dir_all(&folder).unwrap();
            for image in ["1.jpg", "2.jpg", "3.jpg"] {
                fs::write(folder.join(image), "").unwrap();
            }
        }
    }
    let (run, own) = (root.path().join("run"), root.path().join("own"));
    fixture::run(&run, &format!("data = {own:?}\n"), &[0.5], None);
    let split = r#"{"fingerprint": "", "classes": ["a", "b"], "train": ["a/1.jpg", "b/1.jpg"],
                        "validation": ["a/2.jpg", "b/2.jpg"]}"#;
    fs::write(run.join("split.json"), split).unwrap();
    let images = |data: Option<&str>, chosen| {
        let samples = match data {
            Some(data) => of_data(&run, &root.path().join(data), chosen, &CellArgs::default()),
            None => {
                Samples::of(&run, chosen.unwrap_or(SplitChoice::Validation)).map_err(Failure::from)
            }
        };
        samples.map(|found| (found.files.len(), found.notes.concat()))
    };
    let all = Some(SplitChoice::All);
    for (data, chosen, expected, left_out) in [
        (None, None, 2, None),
        (None, Some(SplitChoice::Train), 2, None),
        // One image of each class is in none of the run's splits.
        (Some("own"), None, 4, Some("without its 2 training images")),
        (Some("own"), all, 6, None),
        (Some("divided"), None, 6, Some("evaluating 6 test images")),
        (Some("divided"), all, 12, None),
        (Some("divided/train"), None, 6, None),
    ] {
        let (found, notes) = images(data, chosen).unwrap();
        assert_eq!(found, expected, "{data:?} {chosen:?}");
        assert!(notes.contains(left_out.unwrap_or_default()), "{notes}");
        assert_eq!(notes.is_empty(), left_out.is_none(), "{notes}");
    }
    let none = images(Some("divided"), Some(SplitChoice::Validation)).unwrap_err();
    let said = "has 6 training images and 6 test images only: --part chooses";
    assert!(none.message.contains(said), "{none:?}");
    fs::remove_file(own.join("a/2.jpg")).unwrap();
    let gone = images(None, None).unwrap_err().message;
    let said = "1 image of the run cannot be found in";
    assert!(gone.starts_with(said), "{gone}");
    // A file that the run has skipped is neither needed nor evaluated.
    fs::write(
        run.join(rundir::BAD_FILES),
        "{\"path\":\"a/2.jpg\"}\n{\"path\":\"b/1.jpg\"}\n",
    )
    .unwrap();
    for chosen in [None, Some(SplitChoice::Train)] {
        assert_eq!(images(None, chosen).unwrap().0, 1);
    }
}

#[test]
fn flags_say_what_the_cells_of_another_list_mean() {
    let root = tempfile::tempdir().unwrap();
    let (run, list) = (root.path().join("run"), root.path().join("list.csv"));
    fixture::run(
        &run,
        "data = \"own.csv\"\ntask = \"multi-label\"\n",
        &[0.5],
        None,
    );
    let split = r#"{"fingerprint": "", "classes": ["a", "b"], "train": [], "validation": []}"#;
    fs::write(run.join("split.json"), split).unwrap();
    fs::write(&list, "path,a,b\n1.jpg,1,-1\n2.jpg,0,1\n").unwrap();
    for name in ["1.jpg", "2.jpg"] {
        fs::write(root.path().join(name), name).unwrap();
    }
    let read = |minus_one| {
        let cells = CellArgs {
            minus_one,
            ..CellArgs::default()
        };
        of_data(&run, &list, None, &cells).map(|samples| samples.targets[0].get(1))
    };
    assert!(read(None).unwrap_err().message.contains("--minus-one"));
    assert_eq!(read(Some(MinusOne::Positive)).unwrap(), 1.0);
    assert_eq!(read(Some(MinusOne::Negative)).unwrap(), 0.0);
}
