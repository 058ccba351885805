//! Tests which weights a run starts from when no flag names a file.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use integration_tests::{Run, SMALL, coordinator, two_classes};

/// Starts an HTTP server that answers every request with `content`, and returns its URL.
fn serve(content: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(drop);
            let length = content.len();
            let _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n"
            );
            let _ = stream.write_all(&content);
        }
    });
    format!("http://{address}/weights")
}

#[test]
fn they_come_by_themselves_and_their_absence_stands_beside_the_result() {
    let images = two_classes();
    let data = format!("--data={}", images.path().display());
    let arguments = [SMALL, &["--model=resnet18", "--epochs=1", &data]].concat();
    let random = Run::start(&arguments).wait().succeeded();
    for line in [
        "; `coordinator fetch weights` downloads pretrained ones",
        "  began with       random weights",
    ] {
        assert_eq!(random.output.matches(line).count(), 1, "{}", random.output);
    }

    let best = random.path().join("best.safetensors");
    let sum = Command::new("sha256sum").arg(&best).output().unwrap();
    let sum = String::from_utf8(sum.stdout).unwrap();
    let sum = sum.split(' ').next().unwrap();
    let url = serve(std::fs::read(&best).unwrap());
    let cache = tempfile::tempdir().unwrap();
    let began = |arguments: &[&str]| {
        let ended = Run::start_with(arguments, |command| {
            command
                .env("FINETUNE_FETCH_WEIGHTS_URL", &url)
                .env("FINETUNE_FETCH_WEIGHTS_SHA256", sum)
                .env("XDG_CACHE_HOME", cache.path());
        });
        let ended = ended.wait().succeeded();
        assert!(!ended.output.contains("random"), "{}", ended.output);
        std::fs::read_to_string(ended.path().join("config.toml")).unwrap()
    };
    let file = cache
        .path()
        .join("finetune/weights/resnet18.tv_in1k.safetensors");
    assert!(began(&arguments).contains(&format!("pretrained = {file:?}")));

    let run = random.path().display().to_string();
    let checked = coordinator()
        .args(["check", "--pretrained", &run])
        .args(arguments)
        .output();
    let checked = String::from_utf8(checked.unwrap().stdout).unwrap();
    let weights = format!("weights {run}/best.safetensors\n");
    assert!(checked.contains(&weights), "{checked}");
}
