//! The load of a GPU reaches the user from NVML.

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{METRICS, NO_TIMEOUTS, Run, assert_contains, words};
use serde_json::{Value, json};

#[test]
fn the_metrics_the_page_the_records_and_the_report_show_the_load() {
    let Some(gpu) = FakeGpu::new() else { return };
    let gpu = gpu.with_nvml();
    let own = "--workers=1 --device=cuda --data=demo --model=tiny --pretrained=none --limit-per-class=20 \
               --image-size=33 --epochs=100000 --patience=100000";
    let flags = [METRICS, NO_TIMEOUTS, &words(own)].concat();
    let mut run = Run::start_with(&flags, |command| gpu.prepare(command, "0"));
    let expected = json!({
        "utilization": 0.37,
        "memory_used_bytes": 3_u64 << 30,
        "memory_total_bytes": 80_u64 << 30,
        "temperature_celsius": 61,
    });

    for (series, value) in [
        (r#"gpu_utilization_ratio{rank="0"}"#, 0.37),
        (
            r#"gpu_memory_bytes{rank="0",state="used"}"#,
            (3_u64 << 30) as f64,
        ),
        (r#"gpu_temperature_celsius{rank="0"}"#, 61.0),
    ] {
        let series = format!("finetune_{series}");
        run.until(&series, |run| run.metric(&series) == Some(value));
    }
    run.until("the load on the page", |run| {
        let status = run
            .get("/status")
            .and_then(|text| text.parse::<Value>().ok());
        status.is_some_and(|status| status["workers"][0]["gpu"] == expected)
    });
    run.until("an epoch with a reading", |run| {
        let epochs = std::fs::read_to_string(run.path().join("metrics.jsonl"));
        epochs.is_ok_and(|epochs| epochs.contains("\"temperature_celsius\":61"))
    });
    let report = run.interrupt().text("report.html");
    assert_contains(
        &report,
        &["GPU utilization</dt><dd>37 %", "3.0 GiB", "61 °C"],
    );
}
