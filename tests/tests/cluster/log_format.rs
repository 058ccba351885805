//! Tests that with JSON logs every line on stderr is JSON, even if the program fails to start.

use std::process::Command;

use integration_tests::{assert_contains, coordinator, flag, json_lines, printed, words, worker};

/// Runs a command that must fail with `code` and log only JSON. The last message must contain `word`.
fn complains(command: &mut Command, code: i32, word: &str) {
    let [_, stderr] = printed(command, code);
    let last = json_lines(&stderr).pop().unwrap_or_default();
    assert_eq!(last["level"], "ERROR", "{stderr}");
    assert_contains(last["message"].as_str().expect("a message"), &[word]);
}

#[test]
fn what_the_coordinator_cannot_start_with_is_json() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), "log-format = \"json\"\nepochs = 0\n").expect("its text");
    let config = flag("config", file.path());
    for (line, word) in [
        ("--log-format=json --patience -1", "--patience"),
        ("--log-format json --no-such-flag", "--no-such-flag"),
        ("--log-format=json --device=tpu", "cuda"),
        ("--log-format=json --min-delta=-1", "min-delta"),
        ("--log-format=json --config=/no/such", "/no/such"),
    ] {
        complains(coordinator().args(words(line)), 2, word);
    }
    complains(coordinator().arg(config), 2, "epochs is set in");
    let mut of_variable = coordinator();
    of_variable.env("FINETUNE_LOG_FORMAT", "json");
    of_variable.env("FINETUNE_EPOCHS", "0");
    complains(&mut of_variable, 2, "FINETUNE_EPOCHS");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("its address").to_string();
    let listen = format!("--listen={taken}");
    let arguments = ["--log-format=json", "--data=demo", "--no-spawn", &listen];
    complains(coordinator().args(arguments), 5, &taken);
}

#[test]
fn what_a_worker_cannot_start_with_is_json() {
    for (arguments, word) in [
        (&["--connect-timeout", "-1"][..], "negative"),
        (&["--no-such-flag"], "--no-such-flag"),
        (&["--gpu=none of these"], "none of these"),
    ] {
        let mut command = worker("http://127.0.0.1:1");
        complains(command.arg("--log-format=json").args(arguments), 2, word);
    }
    let mut of_variable = worker("http://127.0.0.1:1");
    of_variable.env("FINETUNE_LOG_FORMAT", "json");
    complains(of_variable.arg("--connect-timeout=0"), 12, "127.0.0.1:1");
}
