//! Tests which weights a run starts from, and what becomes of their head.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use integration_tests::{
    Ended, Run, SMALL, coordinator, copied, flag, printed, sorted, two_classes,
};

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

#[test]
fn they_come_by_themselves_and_their_absence_stands_beside_the_result() {
    let images = two_classes();
    let data = flag("data", images.path());
    let arguments = [SMALL, &["--model=resnet18", "--epochs=1", &data]].concat();
    let random = Run::start(&arguments).finish();
    for line in [
        "; `coordinator fetch weights` downloads pretrained ones",
        "  warning          the run began with random weights",
    ] {
        assert_eq!(random.output.matches(line).count(), 1, "{}", random.output);
    }

    let best = random.path().join("best.safetensors");
    let [sum, _] = printed(Command::new("sha256sum").arg(&best), 0);
    let url = serve(std::fs::read(&best).unwrap());
    let cache = tempfile::tempdir().unwrap();
    let ended = Run::start_with(&arguments, |command| {
        command
            .env("FINETUNE_FETCH_WEIGHTS_URL", &url)
            .env("FINETUNE_FETCH_WEIGHTS_SHA256", &sum[..64])
            .env("XDG_CACHE_HOME", cache.path());
    });
    let ended = ended.finish();
    assert!(!ended.output.contains("random"), "{}", ended.output);
    let config = ended.text("config.toml");
    let file = cache
        .path()
        .join("finetune/weights/resnet18.tv_in1k.safetensors");
    assert!(config.contains(&format!("pretrained = {file:?}")));

    let run = random.path().display().to_string();
    let check = ["check", "--pretrained", &run];
    let [checked, _] = printed(coordinator().args(check).args(arguments), 0);
    let weights = format!("weights {run}/best.safetensors\n");
    assert!(checked.contains(&weights), "{checked}");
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
        let flags = [kind, &pretrained, "--layer-lr=uniform=1e-12"];
        let after = Run::on_data(with_names(names).path(), &flags);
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
