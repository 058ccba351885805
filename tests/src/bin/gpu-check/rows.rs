//! The list of GPU checks: what each runs, its pass criterion, and the part that it belongs to.

use std::time::Instant;

use integration_tests::caught;

use crate::report::{CheckOutcome, Outcome, Seen};
use crate::setting::{Setting, Waits};
use crate::{faults, machine, numerics, recipe, runs, speed, transport};

/// One GPU check, which is a row of the table. Its function panics if the check fails.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) number: u32,
    /// The part that the check belongs to. Each takes under 10 minutes on an H100, and the last needs two
    /// GPUs.
    pub(crate) part: u32,
    run: &'static str,
    must: &'static str,
    check: fn(&Setting, &mut Seen) -> Result<(), Waits>,
}

/// All GPU checks, ordered by part.
pub(crate) const ROWS: &[Row] = &[
    Row {
        part: 1,
        number: 0,
        check: machine::check,
        run: "nvidia-smi, `/dev/shm`, NCCL's version",
        must: "driver ≥ 580; NCCL names its version",
    },
    Row {
        part: 1,
        number: 1,
        check: machine::c10d,
        run: "c10d's tests of NCCL",
        must: "they pass and their process exits with 0",
    },
    Row {
        part: 1,
        number: 2,
        check: machine::parity,
        run: "parity with PyTorch's recording; frozen; bf16",
        must: "without TF32 within 1e-4, with it within 5e-3",
    },
    Row {
        part: 1,
        number: 3,
        check: speed::bare_step,
        run: "the bare step, 60 times, batches of 128 and 16 at 224 px",
        must: "steady: the middle 80 % of the last 40 are within 10 %",
    },
    Row {
        part: 1,
        number: 11,
        check: machine::sanitizer,
        run: "compute-sanitizer: memcheck of 2 steps at 64 px; memcheck and racecheck of each fused kernel",
        must: "0 errors and 0 hazards",
    },
    Row {
        part: 1,
        number: 23,
        check: machine::fused_kernels,
        run: "the tests of the fused GPU kernels",
        must: "they pass",
    },
    Row {
        part: 2,
        number: 5,
        check: speed::training,
        run: "9,000 drawn images at 224 px, one worker, nvidia-smi",
        must: "after the first epoch, utilization ≥ 85 %, data wait < 2 %, checkpoint < 10 %",
    },
    Row {
        part: 2,
        number: 6,
        check: faults::one_worker,
        run: "SIGKILL of the worker; of the coordinator, resumed; Ctrl-C, resumed",
        must: "next step within 15 s; losses within 1e-3 of a run without faults",
    },
    Row {
        part: 3,
        number: 4,
        check: runs::demo,
        run: "the demo run, one worker, on the GPU and on the CPU, with one seed",
        must: "≥ 98 %; training losses within 5 % of the first; exit 0; nothing terminates",
    },
    Row {
        part: 3,
        number: 7,
        check: faults::two_ranks,
        run: "two ranks on one GPU, over the fake NCCL: SIGKILL of one, a hang of one",
        must: "losses within 1e-3 of one rank's; no step lost, next step within 10 s; an error within 1 s \
         after the time-out",
    },
    Row {
        part: 3,
        number: 22,
        check: faults::two_ranks_over_real_nccl,
        run: "two ranks on one GPU, over the real NCCL's sockets: SIGKILL of one",
        must: "losses within 1e-3 of one rank's; the survivor keeps its process; no step lost",
    },
    Row {
        part: 3,
        number: 15,
        check: numerics::clipping,
        run: "CUDA graphs with gradient clipping and partial batches, beside the CPU",
        must: "losses within 0.1 %",
    },
    Row {
        part: 3,
        number: 16,
        check: numerics::fp16,
        run: "the same in fp16, with loss scaling",
        must: "losses within 10 %, and falling",
    },
    Row {
        part: 3,
        number: 17,
        check: numerics::uploads,
        run: "the same with batches through pinned memory and the copy stream, which the GPU augments",
        must: "losses within 0.1 %",
    },
    Row {
        part: 3,
        number: 18,
        check: numerics::all_gpus,
        run: "`--workers auto` with a test set, beside one CPU worker",
        must: "one worker per GPU; losses within 0.1 %; all test images evaluated",
    },
    Row {
        part: 3,
        number: 19,
        check: numerics::exported_model,
        run: "an exported model with BatchNorm and dropout, beside the CPU",
        must: "losses within 0.1 %",
    },
    Row {
        part: 3,
        number: 20,
        check: recipe::auto,
        run: "`--recipe auto --candidates 2`, beside the CPU",
        must: "losses of probes within 1 %, and of candidates within 10 %; no worker lost",
    },
    Row {
        part: 4,
        number: 8,
        check: faults::out_of_memory,
        run: "an absurd batch",
        must: "\"out of memory\" with advice, and no restart",
    },
    Row {
        part: 4,
        number: 9,
        check: faults::sticky,
        run: "a kernel that breaks the GPU for its process",
        must: "the worker reports its GPU and is replaced; training continues",
    },
    Row {
        part: 4,
        number: 24,
        check: recipe::repeats,
        run: "the default recipe in bf16 at 224 px, twice, and with SIGKILL of the worker",
        must: "the fused kernels run; the weights and the optimizer's state are identical",
    },
    Row {
        part: 5,
        number: 12,
        check: faults::two_gpus,
        run: "real NCCL on two GPUs, NVLS off and on: SIGKILL, a pause, a hang, SIGKILL during set-up, ten each",
        must: "each time the survivor keeps its process and state; no step lost; the weights differ from an undisturbed run's by at most ten times as much as those of two such runs",
    },
    Row {
        part: 5,
        number: 13,
        check: transport::check,
        run: "NCCL's log on two GPUs, with P2P and shared memory on and off",
        must: "on: P2P or SHM, no warning; off: NET, one warning and a longer all-reduce wait",
    },
    Row {
        part: 5,
        number: 14,
        check: recipe::on_one_and_two_gpus,
        run: "the default recipe on Caltech101, on one GPU and on two",
        must: "both ≥ 94 %, and within 1 point of each other; the times are only recorded",
    },
    Row {
        part: 5,
        number: 21,
        check: transport::compression,
        run: "`--gradient-compression bf16` on two GPUs, with P2P and shared memory off",
        must: "an all-reduce wait below 0.8 of that in fp32; losses within 1 %",
    },
];

impl Row {
    pub(crate) fn judge(&self, setting: &Setting) -> Outcome {
        let began = Instant::now();
        let mut seen = Seen::default();
        let verdict = match setting.gpus {
            0 => CheckOutcome::Waits("a GPU".to_owned()),
            _ => match caught(|| (self.check)(setting, &mut seen)) {
                Err(panic) => CheckOutcome::Failed(panic),
                Ok(Err(Waits(what))) => CheckOutcome::Waits(what),
                Ok(Ok(())) if setting.dry => CheckOutcome::Waits("a GPU".to_owned()),
                Ok(Ok(())) => CheckOutcome::Passed,
            },
        };
        Outcome {
            number: self.number,
            run: self.run,
            must: self.must,
            seen,
            verdict,
            seconds: began.elapsed().as_secs_f64(),
        }
    }
}
