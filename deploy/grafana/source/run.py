"""The dashboard Run: does it train, how fast, and how well."""

from source.panels import COUNT, DASHED, bar, fixed, graph, limits, named, number, row
from source.queries import Q

# A run exports either these two or `finetune_validation_score`, whose label they get here.
ACCURACY = 'label_replace(finetune_accuracy_ratio, "metric", "accuracy", "", "")'
TOP_FIVE = 'label_replace(finetune_top_five_accuracy_ratio, "metric", "top-5 accuracy", "", "")'

# The last state that was scraped is not a final one, and the coordinator does not answer.
DOWN = ('sum by (job, instance) (last_over_time(finetune_run_state{state!~"finished|failed"}[$__range])) == 1 '
        "unless on (job, instance) up == 1")
RUNNING = 'finetune_stage_info{state="running"}'
FIRING = 'ALERTS{alertname=~"Finetune.+", alertstate="firing", severity="%s"}'


def of_query(ref, **properties):
    """An override for all series of a query."""
    values = [{"id": key, "value": value} for key, value in properties.items()]
    return {"matcher": {"id": "byFrameRefID", "options": ref}, "properties": values}


NOW = row(
    None,
    number(
        "State", "none",
        "What the run does now; for a run that is over, how it ended. Waiting: workers are missing. Preparing: "
        "they decode the images, or fit the head. Training and validating alternate. Coordinator down: it does "
        "not answer, and its run was not over; start it again with --resume.",
        Q(f"last_over_time(finetune_run_state[$__range]) == 1 unless on (job, instance) ({DOWN})", "{{state}}", last=True),
        Q(DOWN, "coordinator down", last=True),
        width=6, height=5, words=True, noValue="no such run in this time range",
        overrides=[named("training", color=fixed("green")), named("validating", color=fixed("green")),
                   named("waiting", color=fixed("orange")), named("failed", color=fixed("red")),
                   named("coordinator down", color=fixed("red"))],
    ),
    number(
        "Alerts", "none",
        "The alerts that are firing. Red: the run needs help to go on. Orange: it goes on, but slowly or at risk. "
        "Blue: for information. Each alert has a runbook line; Prometheus shows it under Alerts.",
        *(Q(FIRING % severity, "{{alertname}}", last=True) for severity in ("critical", "warning", "info")),
        width=6, height=5, words=True, noValue="none", thresholds=limits((None, "green")),
        overrides=[of_query("A", color=fixed("red")), of_query("B", color=fixed("orange")),
                   of_query("C", color=fixed("blue"))],
    ),
    number(
        "Images per second", "none",
        "Training images of all workers together, mean of the last minute. It falls during each validation.",
        Q('rate(finetune_samples_total{split="train"}[1m])', "images per second"),
        width=6, height=5, decimals=1, curve=True,
    ),
    number(
        "Since the last step", "s",
        "While the state is training. All workers wait for each other in each step, so one that hangs stops them all: "
        "the coordinator replaces it after --stall-timeout (60 s).",
        Q('time() - finetune_last_step_timestamp_seconds and on (job, instance) finetune_run_state{state="training"} == 1',
          "step", now=True),
        width=6, height=5, decimals=1, noValue="not training",
        thresholds=limits((None, "green"), (30, "orange"), (90, "red")),
    ),
    number(
        "Stage", "none",
        "The stage that the job is in, such as the trials, the comparison, the training or the export. The state and "
        "the epoch are those of the job's latest run, so the state may be finished while a later stage works.",
        Q(RUNNING, "{{stage}}", now=True), width=8, words=True, noValue="none is running",
    ),
    bar(
        "This stage",
        "The part of the stage's work that is done: its trials, candidates, epochs, images or steps.",
        Q('finetune_stage_work{state="done"} / ignoring (state) (sum without (state) (finetune_stage_work) > 0) '
          f"and ignoring (state) {RUNNING}", "{{stage}}", now=True),
        width=8, noValue="no count",
    ),
    number(
        "Stages", "none",
        "The stages that are finished or skipped, and all stages of the job.",
        Q('sum by (job, instance) (finetune_stage_info{state=~"finished|skipped"} or 0 * finetune_stage_info)', "done"),
        Q("count by (job, instance) (finetune_stage_info)", "in all"), width=8,
    ),
    number(
        "Epoch", "none",
        "The epoch under way, and the most that the run may take (--epochs, --max-time).",
        Q("finetune_epoch", "now"), Q("finetune_epochs_target", "at most"),
    ),
    bar(
        "This epoch",
        "The part of the epoch's training steps that is done. A validation follows.",
        Q("finetune_epoch_steps / (finetune_epoch_steps_target > 0)", "done"), noValue="no epoch yet",
    ),
    number(
        "Validation metric", "percentunit",
        "The main metric of the run's task on the validation images, after the last epoch.",
        Q(f'{ACCURACY} or finetune_validation_score{{metric=~"map|mae"}}', "{{metric}}"),
        text="value_and_name", decimals=1, overrides=[named("mae", unit="none", decimals=3)],
    ),
    number(
        "Best epoch", "none",
        "The best epoch by the early-stopping rule, whose weights the run keeps, and its validation loss.",
        Q("finetune_best_epoch > 0", "epoch"), Q("finetune_best_validation_loss", "loss"), noValue="none yet",
    ),
    bar(
        "Patience used",
        "Epochs without improvement, of --patience. At 100 % the run stops early, which is not an error.",
        Q("finetune_early_stop_wait_epochs / finetune_early_stop_patience_epochs", "epochs without improvement"),
        thresholds=limits((None, "blue"), (0.99, "orange")),
    ),
    number(
        "Workers missing", "none",
        "Workers that were lost and not replaced. The run goes on with fewer, or waits for --min-workers. A new worker "
        "that is started with the same command joins by itself.",
        Q('finetune_workers{state="lost"}', "missing"), thresholds=limits((None, "green"), (1, "red")),
    ),
)

QUALITY = row(
    "Quality",
    graph(
        "Loss", "none",
        "The task's loss; lower is better. Training: mean of the current epoch. Validation: of the last epoch. When "
        "validation rises while training falls, the model learns the training images by heart.",
        Q("finetune_loss", "{{split}}"), Q("finetune_best_validation_loss", "best validation"),
        height=9, decimals=3,
        overrides=[named("train", color=fixed("blue")),
                   named("validation", custom__lineInterpolation="stepAfter", color=fixed("orange")),
                   named("best validation", custom__lineStyle=DASHED, color=fixed("green"))],
    ),
    graph(
        "Validation metrics", "percentunit",
        "The metrics of the run's task on the validation images, after each epoch. Errors are in the units of the "
        "targets, and lower is better; for all other metrics, higher is better.",
        Q(f"{ACCURACY} or {TOP_FIVE} or finetune_validation_score", "{{metric}}"),
        height=9, steps=True, decimals=1,
        overrides=[named("accuracy", color=fixed("orange"), min=0, max=1),
                   named("top-5 accuracy", custom__lineStyle=DASHED, color=fixed("yellow"), min=0, max=1),
                   *(named(error, unit="none", decimals=3, min=0) for error in ("mae", "rmse")),
                   named("r2", unit="short", decimals=3, custom__axisPlacement="right")],
    ),
)

SPEED = row(
    "Speed and checkpoints",
    graph(
        "Images per second", "none",
        "Images of all workers together, mean of the last minute. Training and validation alternate.",
        Q("rate(finetune_samples_total[1m])", "{{split}}"), min=0, decimals=1,
        overrides=[named("train", color=fixed("blue")), named("validation", color=fixed("orange"))],
    ),
    graph(
        "Age of the last step and of the last checkpoint", "s",
        "A step that grows old without a validation means that the run hangs. A crash of everything repeats the work "
        "since the last checkpoint.",
        Q("time() - (finetune_last_step_timestamp_seconds > 0)", "step"),
        Q("time() - (finetune_checkpoint_last_success_timestamp_seconds > 0)", "checkpoint"),
        Q("time() - (finetune_bucket_checkpoint_timestamp_seconds > 0)", "checkpoint in the bucket"),
        Q("finetune_bucket_lag_seconds", "waiting for upload"), min=0,
    ),
    graph(
        "Steps that a crash would repeat", "none",
        "Training steps since the last checkpoint. By default there is one checkpoint an epoch, so the curve stays "
        "below the dashed line.",
        Q("finetune_checkpoint_lag_steps", "since the checkpoint"), Q("finetune_epoch_steps_target", "one epoch"), min=0,
        overrides=[named("one epoch", custom__lineStyle=DASHED, color=fixed("green"))],
    ),
    graph(
        "Learning rate", "sci",
        "One curve while all parameter groups of the model have the same rate, else one for each "
        "group. --layer-lr, --lr-schedule and --warmup-epochs set them.",
        Q("max by (job, instance) (finetune_learning_rate > 0) == min by (job, instance) (finetune_learning_rate)",
          "all groups"),
        Q("(finetune_learning_rate > 0) unless on (job, instance) max by (job, instance) (finetune_learning_rate) "
          "== min by (job, instance) (finetune_learning_rate)", "{{group}}"), steps=True, min=0,
    ),
)

DETAILS = row(
    "Details",
    number("Stop reason", "none",
           "Why the run stopped. patience: no improvement for --patience epochs. max_epochs: all of --epochs. "
           "max_time: no more fit into --max-time. non_finite_loss: the loss became infinite or NaN. interrupted: "
           "by a signal. worker_lost: too few workers.",
           Q("last_over_time(finetune_stop_reason_info[$__range]) == 1", "{{reason}}", last=True),
           words=True, noValue="not stopped",
           overrides=[named(bad, color=fixed("red")) for bad in ("non_finite_loss", "worker_lost")]),
    number("Steps per second", "none",
           "Steps of all workers together, mean of the last minute: each takes one batch of --global-batch images.",
           Q("rate(finetune_steps_total[1m])", "steps per second"), decimals=2, curve=True),
    number("Images skipped", "none", "Images that could not be decoded. bad-files.jsonl in the run directory names each.",
           Q("finetune_decode_errors_total", "unreadable"), thresholds=COUNT),
    number("Quarantined hosts", "none",
           "Hosts that lost so many workers that no more were admitted for a while (--quarantine).",
           Q("finetune_hosts_quarantined_total", "hosts"), thresholds=COUNT),
    number("States differed", "none",
           "Comparisons in which ranks had different weights: errors of memory or of a GPU. Such ranks are replaced.",
           Q("finetune_state_mismatches_total", "comparisons"), thresholds=COUNT),
    number("Checkpoint size", "bytes", "Size of the last checkpoint: weights and optimizer state.",
           Q("finetune_checkpoint_bytes > 0", "bytes"), noValue="none yet"),
    number("Model and data", "none", "What the run trains, and on which images.",
           Q("last_over_time(finetune_run_info[$__range])", "{{model}} on {{dataset}}", last=True), words=True),
    number("Version", "none", "The version of the coordinator.",
           Q("last_over_time(finetune_build_info[$__range])", "{{version}}", last=True), words=True),
)

NAMED = "* on (job, instance, candidate) group_left (configuration) finetune_candidate_info"
CANDIDATE = "{{candidate}}: {{configuration}}"

CANDIDATES = row(
    "Candidates",
    graph(
        "Validation loss of each candidate", "none",
        "The best validation loss so far of each candidate of a sweep or of --recipe auto. The lowest wins. While "
        "candidates train, the other rows show the first one that is running.",
        Q(f"finetune_candidate_validation_loss {NAMED}", CANDIDATE), steps=True, decimals=3, noValue="no candidates",
    ),
    graph(
        "Progress of each candidate", "percentunit",
        "The part of its epochs that each candidate has trained. It falls to 0 if the candidate fails.",
        Q(f"finetune_candidate_progress_ratio {NAMED}", CANDIDATE), steps=True, min=0, max=1, noValue="no candidates",
    ),
    graph(
        "Workers of each candidate", "none",
        "The workers that train each candidate. If their sum stays below --workers, some are idle.",
        Q(f"finetune_candidate_workers {NAMED}", CANDIDATE), steps=True, stack=True, min=0, noValue="no candidates",
    ),
    graph(
        "Candidates by state", "none",
        "A candidate fails if it diverges, does not fit into memory or keeps losing its workers. The others go on.",
        Q("finetune_candidates", "{{state}}"), steps=True, stack=True, min=0, noValue="no candidates",
        overrides=[named("waiting", color=fixed("orange")), named("running", color=fixed("blue")),
                   named("finished", color=fixed("green")), named("failed", color=fixed("red"))],
    ),
    collapsed=True,
)

ROWS = (NOW, CANDIDATES, QUALITY, SPEED, DETAILS)
