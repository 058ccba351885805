//! Tests which weights a run starts from, and what becomes of their head.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use integration_tests::{
    Ended, Run, SMALL, assert_contains, assert_succeeded, coordinator, copied, flag, printed,
    sorted, two_classes,
};

use crate::training::backbones::write_weights;

/// The flags of a ResNet18 whose first layer stays as it was at the start.
const RESNET: &[&str] = &[
    "--model=resnet18",
    "--epochs=1",
    "--freeze=stem",
    "--workers=1",
];

/// Starts an HTTP server that answers every request with `content`, and returns its URL.
fn serve(content: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let length = content.len();
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n");
            let _ = stream.write_all(&[head.as_bytes(), &content].concat());
        }
    });
    format!("http://{address}/weights")
}

/// Returns the weight of the first convolution in a file.
fn first_layer(file: &Path) -> Vec<u8> {
    let bytes = std::fs::read(file).unwrap();
    let tensors = safetensors::SafeTensors::deserialize(&bytes).unwrap();
    tensors.tensor("conv1.weight").unwrap().data().to_vec()
}

/// Checks that a run with the flags of [`RESNET`] has started from these `weights`.
#[track_caller]
fn assert_started_from(ended: &Ended, weights: &Path) {
    assert!(!ended.output.contains("random"), "{}", ended.output);
    assert!(first_layer(&ended.path().join("best.safetensors")) == first_layer(weights));
}

#[test]
fn a_failed_download_ends_the_job_with_the_remedy() {
    let images = two_classes();
    let data = flag("data", images.path());
    let sweep = ["sweep", "--vary=seed=1,2"];
    for (command, more) in [(&[][..], &[][..]), (&[], &["--no-spawn"]), (&sweep, &[])] {
        let failed = Run::start(&[command, SMALL, RESNET, &[&data], more].concat()).wait();
        failed.assert_said(11, &["`coordinator fetch weights", "--pretrained none"]);
        assert!(!failed.path().join("config.toml").exists());
    }
}

#[test]
fn only_the_demo_starts_from_random_weights_unasked_and_it_says_so() {
    let random = Run::start(&[SMALL, RESNET].concat()).finish();
    for line in [
        "`coordinator fetch weights` downloads pretrained ones",
        "  warning          the run began with random weights",
    ] {
        assert_eq!(random.output.matches(line).count(), 1, "{}", random.output);
    }

    let run = random.path().display().to_string();
    let check = [&["check", "--pretrained", &run], SMALL, RESNET].concat();
    let [checked, _] = printed(coordinator().args(check), 0);
    assert_contains(&checked, &[&format!("weights {run}/best.safetensors\n")]);
}

#[test]
fn a_run_and_fetch_download_into_one_place_that_serves_local_and_remote_workers() {
    let [hub, of_run, of_fetch] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let published = write_weights(hub.path(), "resnet18");
    let [sum, _] = printed(Command::new("sha256sum").arg(&published), 0);
    let url = serve(std::fs::read(&published).unwrap());
    let online = [
        ("FINETUNE_FETCH_WEIGHTS_URL", url.as_str()),
        ("FINETUNE_FETCH_WEIGHTS_SHA256", &sum[..64]),
    ];
    let images = two_classes();
    let data = flag("data", images.path());
    let arguments = [SMALL, RESNET, &[&data]].concat();
    let train_remotely = |cache: &Path, variables: &[(&str, &str)]| {
        let mut run = Run::start_with(&[&arguments[..], &["--no-spawn"]].concat(), |command| {
            command
                .env("XDG_CACHE_HOME", cache)
                .envs(variables.to_vec());
        });
        let worker = run.join(&[]);
        let ended = run.finish();
        assert_succeeded([worker]);
        assert_started_from(&ended, &published);
        let file = cache.join("finetune/weights/resnet18.tv_in1k.safetensors");
        assert_contains(
            &ended.text("config.toml"),
            &[&format!("pretrained = {file:?}")],
        );
        ended
    };
    let remote = train_remotely(of_run.path(), &online);
    let local = Run::start_with(&arguments, |command| {
        command.env("XDG_CACHE_HOME", of_run.path());
    });
    assert!(local.finish().weights() == remote.weights());
    let cached = of_run
        .path()
        .join("finetune/weights/resnet18.tv_in1k.safetensors");
    let mut bytes = std::fs::read(&cached).unwrap();
    bytes[4 << 20..5 << 20].fill(0);
    std::fs::write(&cached, &bytes).unwrap();
    let damaged = Run::start_with(&arguments, |command| {
        command.env("XDG_CACHE_HOME", of_run.path());
    });
    damaged.wait().assert_said(4, &["has the wrong checksum"]);
    let earlier = cached.with_added_extension("damaged");
    std::fs::write(&earlier, "kept").unwrap();
    let repaired = Run::start_with(&arguments, |command| {
        command.env("XDG_CACHE_HOME", of_run.path()).envs(online);
    });
    assert!(repaired.finish().weights() == remote.weights());
    assert!(std::fs::read(earlier.with_added_extension("damaged")).unwrap() == bytes);
    // The copy in the working directory, which a run prefers, is verified too.
    std::fs::write(&published, &bytes).unwrap();
    let mut check = coordinator();
    check.arg("check").args(&arguments).current_dir(hub.path());
    let [_, said] = printed(&mut check, 4);
    assert_contains(&said, &["data/weights/resnet18", "has the wrong checksum"]);
    std::fs::copy(&cached, &published).unwrap();

    let mut fetch = coordinator();
    fetch
        .args(["fetch", "weights"])
        .current_dir(of_fetch.path());
    printed(fetch.env("XDG_CACHE_HOME", of_fetch.path()).envs(online), 0);
    assert_eq!(sorted(of_fetch.path()), [of_fetch.path().join("finetune")]);
    train_remotely(of_fetch.path(), &[]);
}

#[test]
fn the_coordinators_file_counts_whatever_a_worker_has_under_its_name() {
    let [ours, theirs] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    std::fs::write(theirs.path().join("start.safetensors"), "other weights").unwrap();
    let own = ["--pretrained=start.safetensors", "--no-spawn"];
    let arguments = [SMALL, RESNET, &own].concat();
    Run::start_in(&ours, &arguments)
        .wait()
        .assert_said(4, &["start.safetensors"]);

    let weights = ours.path().join("start.safetensors");
    std::fs::rename(write_weights(ours.path(), "resnet18"), &weights).unwrap();
    let mut run = Run::start_in(&ours, &arguments);
    let worker = run.join_in(&theirs);
    assert_started_from(&run.finish(), &weights);
    assert_succeeded([worker]);
}

/// Returns the rows of the weight of a run's head.
fn head(run: &Ended, classes: usize) -> Vec<Vec<f32>> {
    let weight = run.tensor("fc.weight");
    Vec::from_iter(weight.chunks(weight.len() / classes).map(Vec::from))
}

#[test]
fn the_head_of_a_run_is_matched_by_class_name() {
    let with_names = |names: &[&str]| {
        let data = copied(&vec![6; names.len()]);
        for (class, name) in sorted(data.path()).iter().zip(names) {
            std::fs::rename(class, data.path().join(name)).unwrap();
        }
        data
    };
    let before = Run::on_data(with_names(&["a", "b", "c"]).path(), &[]);
    let (old, pretrained) = (head(&before, 3), flag("pretrained", before.path()));
    // Each case has the classes in the order of their folders, and the old row of each class in sorted order.
    #[rustfmt::skip]
    let cases = [
        ("--head=soft", &["z", "b", "c"][..], &[Some(1), Some(2), None][..], "2 of 3 classes, matched by name; it is fitted for z"),
        ("--head=random", &["z", "b", "c"], &[Some(1), Some(2), None], "it is initialized randomly for z"),
        ("--head=fitted", &["a", "b", "c", "aa"], &[Some(0), None, Some(1), Some(2)], "3 of 4 classes"),
        ("--head=fitted", &["a", "c"], &[Some(0), Some(2)], "all 2 classes, matched by name; the data has no b"),
        ("--head=soft", &["x", "y", "z"], &[None; 3], "is for other classes (a, b, c)"),
        ("--head=probe", &["a", "b", "c"], &[None; 3], "the linear probe replaces"),
    ];
    for (kind, names, rows, said) in cases {
        let rate = if kind == "--head=probe" {
            "--lr=auto"
        } else {
            "--lr=1e-12"
        };
        let after = Run::on_data(with_names(names).path(), &[kind, &pretrained, rate]);
        after.assert_said(0, &[said]);
        for (row, expected) in head(&after, names.len()).iter().zip(rows) {
            let is_same = |old: &Vec<f32>| old.iter().zip(row).all(|(a, b)| (a - b).abs() < 1e-8);
            assert_eq!(old.iter().position(is_same), *expected, "{kind} {names:?}");
            assert!(
                row.iter().any(|value| value.abs() > 1e-6),
                "{kind} {names:?}"
            );
        }
    }
}
