//! The GPU check of the transport between two GPUs of one machine, and of what the run says about it.

use integration_tests::baseline::seconds_in;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{Ended, read, sorted};

use crate::report::Seen;
use crate::runs::{LOSSES, apart, ended_well, steady_with};
use crate::setting::{Setting, Waits};

/// A word that all warnings about the transport have.
const WARNING: &str = "NVLink";

pub(crate) fn check(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.two_gpus()?;
    let (slow, transports) = train(setting, &gpu, "1", "none");
    assert_eq!(slow.output.matches(WARNING).count(), 1, "{}", slow.output);
    slow.assert_said(0, &["NCCL_SHM_DISABLE", ", all-reduce "]);
    if setting.dry {
        return Ok(());
    }
    assert_eq!(transports, ["NET"], "with P2P and shared memory disabled");
    let (fast, transports) = train(setting, &gpu, "0", "none");
    seen.add("transport", transports.join(", "));
    let (direct, network) = (all_reduce_share(&fast), all_reduce_share(&slow));
    seen.figure("all-reduce, % of an epoch", 100.0 * direct);
    seen.figure("the same over the network", 100.0 * network);
    assert!(
        !transports.is_empty() && !transports.contains(&"NET"),
        "NCCL chose {transports:?}"
    );
    assert!(!fast.output.contains(WARNING), "{}", fast.output);
    assert!(
        direct < network && network < 1.0,
        "the all-reduce wait does not follow the transport"
    );
    Ok(())
}

/// Compares `--gradient-compression bf16` with uncompressed gradients, over NCCL's network transport.
pub(crate) fn compression(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.two_gpus()?;
    let (compressed, _) = train(setting, &gpu, "1", "bf16");
    if setting.dry {
        assert!(
            apart(&compressed, None, LOSSES) < 1e-6,
            "the fake GPU has computed"
        );
        return Ok(());
    }
    let (plain, _) = train(setting, &gpu, "1", "none");
    let waited = |ended: &Ended| seconds_in(&ended.epochs()[1..], "allreduce_wait");
    let (ratio, difference) = (
        waited(&compressed) / waited(&plain),
        apart(&compressed, Some(&plain), LOSSES) / plain.column("train_loss")[0],
    );
    seen.figure("all-reduce wait, relative to fp32", ratio);
    seen.figure("largest difference, of the first loss", difference);
    assert!(ratio < 0.8, "the all-reduce takes {ratio:.2} times as long");
    assert!(
        difference < 0.01,
        "losses differ by {difference:.3} of the first"
    );
    Ok(())
}

/// Trains on two GPUs, with `disable` as the value of NCCL's switches for P2P and shared memory. Returns the
/// run, and the transports that NCCL logged for its channels.
fn train(
    setting: &Setting,
    gpu: &FakeGpu,
    disable: &str,
    compression: &str,
) -> (Ended, Vec<&'static str>) {
    let logs = tempfile::tempdir().expect("a temporary folder");
    let epochs = setting.pick("--epochs=5", "--epochs=1");
    let compression = format!("--gradient-compression={compression}");
    let ended = ended_well(steady_with(
        setting,
        gpu,
        "0,1",
        &[epochs, &compression],
        |command| {
            command
                .env("NCCL_P2P_DISABLE", disable)
                .env("NCCL_SHM_DISABLE", disable)
                .env("NCCL_DEBUG", "INFO")
                .env("NCCL_DEBUG_FILE", logs.path().join("%p"));
        },
    ));
    let log: String = sorted(logs.path()).into_iter().map(read).collect();
    let used = |name: &&str| log.contains(&format!(" via {name}/"));
    let transports = ["P2P", "SHM", "NET"].into_iter().filter(used).collect();
    (ended, transports)
}

/// Returns the share of the all-reduce wait in the epochs after the first.
fn all_reduce_share(ended: &Ended) -> f64 {
    let later = &ended.epochs()[1..];
    seconds_in(later, "allreduce_wait") / seconds_in(later, "total")
}
