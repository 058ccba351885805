//! Has a worker on this machine measure the latency of models.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use common::inference::LatencyRequest;
use coordinator_config::RunConfig;
use models::{ImageSize, InputShape};
use rundir::trade_off::Latency;

use crate::exit::Failure;
use crate::exit_code::ExitCode;

/// Returns the request to time the untrained model of `config` on images of this `size`. Without the weights file, the
/// weights are random.
pub fn of_backbone(config: &RunConfig, size: ImageSize) -> LatencyRequest {
    let model = config.training.model;
    let InputShape { channels, .. } = config.preprocessing.input_shape();
    LatencyRequest::Backbone {
        model: model
            .graph()
            .map_or(model.name(), |graph| &graph.json)
            .to_owned(),
        weights: config.pretrained.clone().filter(|file| file.is_file()),
        input: [channels as u32, size.height, size.width],
    }
}

/// Returns a latency for each of the `requests`. The worker `program` must have its libtorch already.
pub fn measure(program: &Path, requests: &[LatencyRequest]) -> Result<Vec<Latency>, Failure> {
    let failed = |cause: &str| {
        Failure::new(
            ExitCode::Environment,
            format!("the latency cannot be measured: {cause}"),
        )
    };
    let output = ask(program, requests).map_err(|error| failed(&error.to_string()))?;
    let [answers, errors] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    let latency = |seconds| Latency {
        seconds,
        processor: processor(),
        runtime: "finetune".to_owned(),
    };
    let latencies = Vec::from_iter(
        answers
            .lines()
            .filter_map(|line| line.parse().ok())
            .map(latency),
    );
    if latencies.len() != requests.len() {
        return Err(failed(
            errors
                .lines()
                .last()
                .unwrap_or("the worker has failed")
                .trim_start_matches("error: "),
        ));
    }
    Ok(latencies)
}

fn ask(program: &Path, requests: &[LatencyRequest]) -> io::Result<Output> {
    let mut worker = Command::new(program)
        .arg("latency")
        .env("CUDA_VISIBLE_DEVICES", "")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut input) = worker.stdin.take() {
        // The answers fit into their pipe. A write fails if the worker has exited, and its last line then gives the reason.
        let _ = requests
            .iter()
            .try_for_each(|request| writeln!(input, "{}", serde_json::to_string(request)?));
    }
    worker.wait_with_output()
}

/// Returns the name of this machine's processor, or else its architecture.
pub fn processor() -> String {
    let facts = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let name = facts
        .lines()
        .find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
    name.unwrap_or(std::env::consts::ARCH).to_owned()
}
