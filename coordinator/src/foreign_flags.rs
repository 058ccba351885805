//! Tips for the flags of torchrun and of timm's `train.py` that have another name here. Without them, clap would
//! suggest the flag with the most similar spelling, which is usually unrelated.

use clap::builder::UnknownArgumentValueParser;
use clap::{Arg, Command};

const PER_NODE: &str =
    "use --workers on one machine, or `worker --nproc-per-node` on each of several machines";

const TIPS: &[(&str, &str)] = &[
    ("nproc-per-node", PER_NODE),
    ("nproc_per_node", PER_NODE),
    (
        "nnodes",
        "use --workers with --no-spawn, and start `worker --nproc-per-node gpu` on each machine",
    ),
    ("rdzv-endpoint", "use --listen"),
    ("data-dir", "use --data"),
    ("num-classes", "the classes come from --data"),
    (
        "num-workers",
        "images are decoded once and cached, so there are no loader processes",
    ),
    ("output", "use --run-dir"),
    ("initial-checkpoint", "use --pretrained FILE"),
    (
        "amp",
        "use --precision bf16, which is the default on hardware that supports it",
    ),
    ("model-ema", "use --ema DECAY"),
    ("sync-bn", "use --batch-norm sync"),
    ("sched", "use --lr-schedule"),
    ("reprob", "use --random-erasing"),
    (
        "grad-accum-steps",
        "use --micro-batch, the number of samples per pass",
    ),
];

/// Makes `command` refuse each of these flags as unknown, with its tip.
pub(crate) fn with_tips(command: Command) -> Command {
    let has_grid = command
        .get_arguments()
        .any(|argument| argument.get_long() == Some("vary"));
    let vary = (!has_grid).then_some(&("vary", "use `coordinator sweep`"));
    command.args(TIPS.iter().chain(vary).map(|&(flag, tip)| {
        Arg::new(flag)
            .long(flag)
            .hide(true)
            .num_args(0..=1)
            .default_missing_value("")
            .value_parser(UnknownArgumentValueParser::suggest(tip))
    }))
}
