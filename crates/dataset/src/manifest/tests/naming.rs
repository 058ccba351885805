//! Tests that a name means its own file, and that this program's output is not data.

use super::archives::deflated;
use super::buckets::uploaded;
use super::*;

/// The sizes tell the images apart.
const DAYS: &str = "monday/1.jpg:1 monday/2.jpg:2 tuesday/1.jpg:3 tuesday/2.jpg:4";

/// Returns the sizes of the images that `predict` would read, with 0 for those that it cannot.
fn sizes(source: &Source) -> Vec<usize> {
    let images = list_images(source, &mut Vec::new()).unwrap().into_iter();
    Vec::from_iter(images.map(|image| image.read().map_or(0, |bytes| bytes.len())))
}

fn as_released(source: &Source) -> Manifest {
    (source.read_as(Purpose::Training, Rules::Namesakes, &[], true)).unwrap()
}

#[track_caller]
fn assert_resumes(source: &Source) {
    let stored = as_released(source);
    assert_ne!(
        source.read().ok().map(|now| now.files),
        Some(stored.files.clone())
    );
    let resumed = source.read_known(&stored.fingerprint()).unwrap();
    assert_eq!(resumed.files, stored.files);
    let paths = Vec::from_iter(stored.files.iter().map(|file| &file.path));
    let evaluated = source.read_with_paths(&stored.classes, &paths).unwrap();
    assert_eq!(evaluated.files, stored.files);
}

#[test]
fn a_url_in_a_list_means_that_object() {
    let list = "path,label\ns3://days/a b/monday/1.jpg,a\ns3://days/a b/tuesday/1.jpg,b\n2.jpg,a\n\
                s3://days/a b/friday/2.jpg,b\ns3://days/a%20b/tuesday/2.jpg,b\n";
    let dir = tree(DAYS).with("monday/l.csv", list);
    let (_, source) = uploaded(&dir, "days", "monday/l.csv");
    assert_eq!(sizes(&source), [1, 3, 2, 0, 4]);
    let manifest = source.manifest();
    let expected = "1.jpg=a 2.jpg=a s3:/days/a b/friday/2.jpg=b s3:/days/a b/tuesday/1.jpg=b \
                    s3:/days/a b/tuesday/2.jpg=b";
    assert_eq!(described(&manifest), expected);
    assert_eq!(received(&manifest).fingerprint(), manifest.fingerprint());
}

#[test]
fn a_local_list_names_objects_in_any_buckets() {
    let objects = tree(DAYS);
    for bucket in ["first", "second"] {
        uploaded(&objects, bucket, "monday/2.jpg");
    }
    let dir = tree("1.jpg:7 2.jpg:8")
        .with(
            "t.csv",
            "path,label\ns3://first/a b/monday/1.jpg,a\ns3://second/a b/tuesday/2.jpg,b\n",
        )
        .with(
            "v.csv",
            "path,label\ns3://first/a b/tuesday/1.jpg,a\n2.jpg,b\n",
        );
    assert_eq!(sizes(&dir.data("t.csv")), [1, 4]);
    let manifest = dir.data("t.csv").validated_on(dir.join("v.csv")).manifest();
    let expected = "s3:/first/a b/monday/1.jpg=a@Train s3:/second/a b/tuesday/2.jpg=b@Train \
                    s3:/first/a b/tuesday/1.jpg=a@Validation validation/2.jpg=b@Validation";
    assert_eq!(described(&manifest), expected);
    assert!(manifest.is_in_bucket());
    assert_resumes(&dir.data("t.csv"));
    assert!(crate::manifest::list::may_name_objects(dir.path()));
    let local = tree("1.jpg").with("l.csv", "path,label\nC:/1.jpg,a\n");
    assert!(!crate::manifest::list::may_name_objects(local.path()));
}

#[test]
fn a_list_in_a_bucket_reaches_as_far_as_a_local_one() {
    for (number, (name, rows)) in [
        ("friday/l.csv", "../monday/1.jpg\n../tuesday/1.jpg"),
        ("annotations/l.csv", "monday/1.jpg\ntuesday/1.jpg"),
        ("monday/l.csv", "monday/1.jpg\ntuesday/1.jpg"),
    ]
    .into_iter()
    .enumerate()
    {
        let dir = tree(DAYS).with(name, format!("path\n{rows}\n"));
        assert_eq!(sizes(&dir.data(name)), [1, 3], "{name}");
        let (_, source) = uploaded(&dir, &format!("reach-{number}"), name);
        assert_eq!(sizes(&source), [1, 3], "{name}");
    }
}

#[test]
fn a_path_of_elsewhere_is_not_answered_with_a_namesake() {
    let beside = "monday/1.jpg:1 monday/2.jpg:2";
    let flat = "all/1.jpg:1 all/2.jpg:2";
    #[rustfmt::skip]
    let cases = [
        (beside, "https://h/monday/1.jpg https://h/tuesday/1.jpg", [1, 0]),
        (beside, "https://h/monday/1.jpg https://h/tuesday/2.jpg", [1, 0]),
        (beside, "/old/monday/1.jpg /old/tuesday/1.jpg", [1, 0]),
        (beside, "C:/monday/1.jpg C:/tuesday/1.jpg", [1, 0]),
        (beside, "https://h/monday/1.jpg https://g/monday/1.jpg", [0, 0]),
        (DAYS, "https://h/tuesday/1.jpg https://h/tuesday/2.jpg", [0, 0]),
        (DAYS, "file://@/monday/1.jpg file://@/tuesday/%31.jpg", [1, 3]),
        ("all/1.jpg b/c/3.jpg", "@/b/c/1.jpg @/b/c/2.jpg", [0, 0]),
        (flat, "https://h/a/1.jpg https://h/b/1.jpg", [0, 0]),
        (flat, "/upload/0a1b2c3d-1.jpg /upload/ffffffff-1.jpg", [0, 0]),
        // These are copies.
        (flat, "https://h/a/1.jpg https://h/b/2.jpg", [1, 2]),
        (flat, "https://h/all/1.jpg https://g/b/2.jpg", [1, 2]),
        (flat, "https://h/a/1.jpg?key=1 https://h/a/1.jpg?key=2", [1, 1]),
    ];
    for (files, rows, expected) in cases {
        let (dir, (folder, _)) = (tree(files), files.split_once('/').unwrap());
        let text = rows
            .replace(' ', "\n")
            .replace('@', dir.path().to_str().unwrap());
        let list = dir.write(&format!("{folder}/l.csv"), format!("path\n{text}\n"));
        assert_eq!(sizes(&source(&list)), expected, "{rows}");
    }
    let list = "path,label\nhttp://h/monday/1.jpg,a\nhttp://h/tuesday/2.jpg,b\n";
    let dir = tree(beside).with("monday/l.csv", list);
    let source = dir.data("monday/l.csv");
    assert_resumes(&source);
    // Other data is not checked against the run, so older rules must not find the wrong image.
    let other = source
        .read_with_classes(&["a", "b", "c"].map(str::to_owned))
        .unwrap();
    assert_eq!(described(&other), "1.jpg=a http:/h/tuesday/2.jpg=b");
}

const CLASSES: &str = "ant/1.jpg weights/2.jpg";
const RUN: &str = "@/config.toml @/events.jsonl @/curves.png @/logs/worker-0.log";

#[test]
fn runs_caches_and_exports_are_not_data() {
    let expected = "ant/1.jpg=ant weights/2.jpg=weights";
    for (number, output) in [
        &RUN.replace('@', "run"),
        &RUN.replace('@', "ant/run"),
        &(RUN.replace('@', "runs/a/1") + " runs/b/mirror.json runs/notes.txt"),
        "run/events.jsonl run/split.json run/best.safetensors run/predictions.png",
        "buckets/objects/0123456789abcdef buckets/0123456789abcdef/url buckets/0123456789abcdef/a/1.png",
        "data/parquet/f.0.images data/parquet/f.0.lock data/weights/w.safetensors.part",
        "data/demo/.version data/demo/101_ObjectCategories/a/1.png data/demo.lock",
        "exports/model.onnx exports/report.html",
    ]
    .into_iter()
    .enumerate()
    {
        let dir = tree(&format!("{CLASSES} {output}"));
        dir.assert_lists("", expected);
        dir.assert_lists("--classes-from=leaf-folders", expected);
        dir.assert_says("", &["of runs, models or caches"]);
        assert!(!dir.data("").has(3), "{output}");
        let below = images_below(dir.path(), Companions::Detected, &mut SkippedFiles::default());
        assert_eq!(below.unwrap().len(), 2, "{output}");
        if !output.contains(".version") {
            let (_, source) = uploaded(&dir, &format!("outputs-{number}"), "");
            assert_eq!(described(&source.manifest()), expected, "{output}");
        }
    }
    let run = RUN.replace('@', "runs/a");
    let dir = tree("").with("p.zip", deflated(&format!("{CLASSES} {run}")));
    dir.assert_lists("p.zip", expected);
    assert_eq!(images_in(&dir.join("p.zip")).unwrap().len(), 2);
    let dir = tree(&format!("{CLASSES} {run}"));
    assert_resumes(&dir.data(""));
    // A class may have any of these files beside its images.
    tree("a/1.jpg a/config.toml a/report.html b/2.jpg b/model.onnx")
        .assert_lists("", "a/1.jpg=a b/2.jpg=b");
}

#[test]
fn predictions_are_labels_only_if_there_are_no_others() {
    let predicted = "path,label,probability,unknown,error\n1.jpg,b,0.9,,\n2.jpg,a,0.9,,\n";
    let dir = tree("1.jpg 2.jpg").with("p.csv", predicted);
    dir.assert_lists("", "2.jpg=a 1.jpg=b");
    dir.write("l.csv", "path,label\n1.jpg,a\n2.jpg,b\n");
    dir.assert_lists("", "1.jpg=a 2.jpg=b");
    let predicted = "path,labels,x,error\na/1.jpg,x,0.9,\nb/2.jpg,,0.1,\n";
    let dir = tree("a/1.jpg b/2.jpg:2").with("p.csv", predicted);
    assert_eq!(
        dir.data("--task=multi-label").manifest().classes,
        ["a", "b"]
    );
}

#[test]
fn lists_count_beside_weights_and_as_corrected_predictions() {
    let train = "path,label\n1.jpg,a\n2.jpg,b\n";
    let dir = tree("images/1.jpg images/2.jpg data/model.pth");
    dir.write(
        "data/train.csv",
        "path,label\n../images/1.jpg,a\n../images/2.jpg,b\n",
    );
    assert_eq!(dir.data("").manifest().classes, ["a", "b"]);
    let corrected = "path,label,probability,unknown,error\n3.jpg,a,0.9,,\n";
    let dir = tree("1.jpg 2.jpg 3.jpg").with("train.csv", train);
    dir.write("val.csv", corrected);
    assert_eq!(dir.data("").manifest().files.len(), 3);
}

#[test]
fn a_format_that_is_not_read_is_named() {
    let rows = r#"{"source-ref":"s3://formats-0/a b/1.jpg","job":0} {"source-ref":"s3://formats-0/a b/2.jpg","job":1}"#;
    let dir = tree("1.jpg 2.jpg labels scans/7.nii")
        .with("output.manifest", rows)
        .with("output.jsonl", rows)
        .with("l.xlsx", deflated("xl/media/1.png"))
        .with("p.tar.gz", [0x1F, 0x8B])
        .with("ids.csv", "id,label\n7,a\n8,b\n")
        .with("names.csv", "path,label\n7.nii,a\n8.nii,b\n");
    for (number, (name, words)) in [
        ("output.manifest", "Ground Truth"),
        ("l.xlsx", "is a .xlsx file"),
        ("labels", "without an extension"),
        ("p.tar.gz", "compressed with gzip"),
        ("ids.csv", "names .nii files"),
        ("names.csv", "names .nii files"),
    ]
    .into_iter()
    .enumerate()
    {
        dir.assert_says(name, &[name, words]);
        let (_, source) = uploaded(&dir, &format!("formats-{number}"), name);
        assert!(exists(&source.data), "{name}");
        assert_contains(&source.refusal(), words);
    }
    let advised = "output.jsonl --path-column=source-ref --label-column=job";
    dir.assert_lists(
        advised,
        "s3:/formats-0/a b/1.jpg=0 s3:/formats-0/a b/2.jpg=1",
    );
}
