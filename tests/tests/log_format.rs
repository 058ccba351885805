//! Tests that with JSON logs every line on stderr is JSON, even if the program fails to start.

use std::process::Command;

use integration_tests::{coordinator, flag, json_lines, printed, worker};

/// Runs a command that must fail with `code` and log only JSON. Returns the message of its last line.
fn complaint(command: &mut Command, code: i32) -> String {
    let [_, stderr] = printed(command, code);
    let last = json_lines(&stderr).pop().unwrap_or_default();
    assert_eq!(last["level"], "ERROR", "{stderr}");
    last["message"].as_str().expect("a message").to_owned()
}

#[test]
fn what_the_coordinator_cannot_start_with_is_json() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "log-format = \"json\"\nepochs = 0\n").expect("its text");
    let config = flag("config", file.path());
    for (arguments, word) in [
        (&["--log-format=json", "--patience", "-1"][..], "--patience"),
        (
            &["--log-format", "json", "--no-such-flag"],
            "--no-such-flag",
        ),
        (&["--log-format=json", "--device=tpu"], "cuda"),
        (&["--log-format=json", "--min-delta=-1"], "min-delta"),
        (&["--log-format=json", "--config=/no/such"], "/no/such"),
        (&[&config], "epochs is set in"),
    ] {
        let message = complaint(coordinator().args(arguments), 2);
        assert!(message.contains(word), "{arguments:?}: {message}");
    }
    let mut of_variable = coordinator();
    of_variable.env("FINETUNE_LOG_FORMAT", "json");
    let message = complaint(of_variable.env("FINETUNE_EPOCHS", "0"), 2);
    assert!(message.contains("FINETUNE_EPOCHS"), "{message}");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("its address").to_string();
    let listen = format!("--listen={taken}");
    let arguments = ["--log-format=json", "--data=demo", "--no-spawn", &listen];
    let message = complaint(coordinator().args(arguments), 5);
    assert!(message.contains(&taken), "{message}");
}

#[test]
fn what_a_worker_cannot_start_with_is_json() {
    for (arguments, word) in [
        (
            &["--log-format=json", "--connect-timeout", "-1"][..],
            "negative",
        ),
        (&["--log-format=json", "--no-such-flag"], "--no-such-flag"),
        (
            &["--log-format=json", "--gpu=none of these"],
            "none of these",
        ),
    ] {
        let message = complaint(worker("http://127.0.0.1:1").args(arguments), 2);
        assert!(message.contains(word), "{arguments:?}: {message}");
    }
    let mut of_variable = worker("http://127.0.0.1:1");
    of_variable.env("FINETUNE_LOG_FORMAT", "json");
    let message = complaint(of_variable.arg("--connect-timeout=0"), 12);
    assert!(message.contains("127.0.0.1:1"), "{message}");
}
