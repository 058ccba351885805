"""Invariants of `metrics.jsonl`, a line for each epoch."""

import math
import re
from collections.abc import Iterator

import rule
from files import EVENTS, METRICS, SPLIT, Finding, Line, Run

# Of a count that is computed from a rounded share.
ROUNDING = 1e-6
# Settings from which learning rates follow; the cosine also follows the number of epochs.
RATES = {"layer-lr", "lr-schedule", "lr-step-epochs", "lr-gamma", "warmup-epochs", "epochs", "max-time"}
# The metrics of each task, with their bounds.
BOUNDS: dict[str, dict[str, tuple[float, float]]] = {
    "single-label": dict.fromkeys(("accuracy", "top5_accuracy"), (0, 1)),
    "multi-label": dict.fromkeys(("map", "auroc", "precision", "recall", "f1"), (0, 1)),
    "regression": {"mae": (0, math.inf), "rmse": (0, math.inf), "r2": (-math.inf, 1)},
}


def judge(run: Run) -> Iterator[Finding]:
    """All of them."""
    yield from split(run)
    yield from order(run)
    formed = {line["generation"]: line["world_size"] for line in run.named("formed")}
    generation = 0
    for line in run.epochs:
        yield from ledger(run, line)
        for which, row in [("ledger", row) for row in line["ledger"]] + [("epoch", line.data)]:
            if row["generation"] < generation:
                yield found(line, "generation-back", f"{which}: {row['generation']} after {generation}")
            generation = max(generation, row["generation"])
            yield from of_a_group(line, which, row, formed)
        yield from figures(run, line)
    yield from rates(run)
    yield from limits(run)


def found(line: Line, name: str, what: str) -> Finding:
    return Finding(METRICS, line.number, name, what)


def split(run: Run) -> Iterator[Finding]:
    """No image is in two parts, or twice in one."""
    images = [image for part in ("train", "validation", "test") for image in run.split.get(part, [])]
    if len(set(images)) != len(images):
        twice = next(image for at, image in enumerate(images) if image in images[:at])
        yield Finding(SPLIT, 0, "sample-twice", twice)


def order(run: Run) -> Iterator[Finding]:
    """Each epoch once, in order."""
    for before, line in zip([None, *run.epochs], run.epochs):
        last = before["epoch"] if before else 0
        if line["epoch"] <= last:
            yield found(line, "epoch-twice", f"epoch {line['epoch']} after epoch {last}")
        elif line["epoch"] != last + 1:
            yield found(line, "epoch-missing", f"epoch {line['epoch']} after epoch {last}")


def ledger(run: Run, line: Line) -> Iterator[Finding]:
    """Each step of the epoch once, in order, and with them each sample."""
    end = 0
    for row in line["ledger"]:
        if row["first"] < end:
            yield found(line, "step-twice", f"step {row['first'] + 1} of epoch {line['epoch']} in two rows")
        elif row["first"] > end or row["end"] < row["first"]:
            yield found(line, "step-missing", f"row {row['first']}..{row['end']} after step {end}")
        end = row["end"]
    # A linear probe is fitted to about 50,000 images, and its epoch may end with them.
    fitted = min(run.steps, -(-50_000 // run.config["global-batch"]))
    if end != run.steps and (line["epoch"], run.config.get("head"), end) != (1, "probe", fitted):
        yield found(line, "step-missing" if end < run.steps else "step-twice", f"{end} steps instead of {run.steps}")


def of_a_group(line: Line, which: str, row: dict, formed: dict[int, int]) -> Iterator[Finding]:
    """A generation of `metrics.jsonl` is one of the journal, with as many ranks. 0 stands for a number
    that a killed coordinator took with it."""
    ranks = formed.get(row["generation"])
    if ranks is None:
        yield found(line, "generation-unknown", f"{which}: {EVENTS} has no generation {row['generation']}")
    elif row["world_size"] not in (ranks, 0):
        yield found(line, "world-size", f"{which}: {row['world_size']} ranks instead of {ranks}")


def figures(run: Run, line: Line) -> Iterator[Finding]:
    """Losses are losses, the metrics are those of the task, and an accuracy is a share of the validation set.
    It alone tells how many samples were validated."""
    last = line is run.epochs[-1]
    for key in ("train_loss", "validation_loss"):
        loss = line.number_of(key)
        if loss < 0 or not (math.isfinite(loss) or last):
            yield found(line, "loss", f"{key} is {loss}")
    task = run.config.get("task", "single-label")
    for key in line.scores:
        bounds = BOUNDS[task].get(key.removeprefix("validation_"))
        if bounds is None or not bounds[0] <= line.number_of(key) <= bounds[1] + ROUNDING:
            yield found(line, "metric", f"{key} is {line[key]} in a {task} run")
    if task != "single-label":
        return
    validated = sum(image not in run.skipped for image in run.split["validation"])
    right = line.number_of("validation_accuracy") * validated
    if not (0 <= right <= validated and abs(right - round(right)) < ROUNDING):
        yield found(line, "validation-samples", f"{right:.3f} of {validated} are right")


def rates(run: Run) -> Iterator[Finding]:
    """Learning rates are those of the schedule. A resume that changes it does so from the next epoch on,
    of which the journal does not say which it is: one epoch of its first generation is let pass."""
    changes = [line for line in run.named("resumed") if RATES & changed(line)]
    first = 0
    if changes:
        later = [line["generation"] for line in run.named("formed") if line.number > changes[-1].number]
        first = later[0] if later else math.inf
    spared = [line for line in run.epochs if line["generation"] >= first][: bool(changes)]
    base = dict(re.findall(r"(\w+)=([^,]+)", run.config["layer-lr"]))
    for line in run.epochs:
        if line["generation"] < first or line in spared:
            continue
        epochs = rule.expected(run.epochs[: line["epoch"] - 1], rule.Limits.of(run.config))
        for group, lr in line["learning_rates"].items():
            expected = float(base[group]) * factor(run.config, line["epoch"], epochs)
            if not math.isclose(lr, expected, rel_tol=1e-9):
                yield found(line, "learning-rate", f"{group} {lr} instead of {expected}")


def changed(line: Line) -> set[str]:
    """The settings that a `resumed` says have changed."""
    return {change.split()[0] for change in line.data.get("changed", [])}


def factor(config: dict, epoch: int, epochs: int) -> float:
    """By which the schedule multiplies the rates in an epoch of a run that is expected to have so many."""
    warmup = config["warmup-epochs"]
    if epoch <= warmup:
        return epoch / (warmup + 1)
    done = epoch - warmup - 1
    match config["lr-schedule"]:
        case "step":
            return config["lr-gamma"] ** (done // config["lr-step-epochs"])
        case "cosine":
            return 0.5 * (1 + math.cos(math.pi * min(1, done / max(1, epochs - warmup))))
    return 1.0


def limits(run: Run) -> Iterator[Finding]:
    """The run ends when the rule says so, across all resumes: patience that fell back would let it train
    an epoch too many."""
    losses, min_delta = run.losses, run.config["min-delta"]
    by_reign = [(reign, rule.stop(run.epochs, min_delta, reign.limits)) for reign in rule.reigns(run)]
    stops = [stop[0] for _, stop in by_reign if stop]
    if len(stops) == len(by_reign) and stops and len(losses) > max(stops):
        line = run.epochs[max(stops)]
        yield found(line, "patience", f"epoch {line['epoch']} though the rule ended the run after {max(stops)}")
    for at, (reign, stop) in enumerate(by_reign, start=1):
        end = reign.end
        if end is None or end["reason"] not in rule.FINAL:
            continue
        # A resume discards an epoch whose loss is not finite.
        if end["reason"] == "non_finite_loss" and at < len(by_reign):
            continue
        said = f"`{end['reason']}`, but the rule says {f'`{stop[1]}` after epoch {stop[0]}' if stop else 'to go on'}"
        if stop is None or stop[1] != end["reason"]:
            yield Finding(EVENTS, end.number, "stop", said)
