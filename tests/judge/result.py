"""Invariants of `best.safetensors`, and the comparison with another run."""

import math
from collections.abc import Iterator

import rule
from files import BEST, EVENTS, METRICS, Finding, Run, Weights

COUNTED = "bn1.num_batches_tracked"


def judge(run: Run, tolerance: float) -> Iterator[Finding]:
    """The best weights are whole, finite, and those of the epoch with the least loss by the rule."""
    end = rule.reigns(run)[-1].end if run.events else None
    complete = end is not None and end["ok"]
    bests = rule.best_epochs(run.epochs, run.config["min-delta"])
    expected = bests[-1] if bests else 0
    if run.best is None:
        if complete and expected:
            yield Finding(BEST, 0, "best", "the file is missing")
        return
    yield from sound(run.best)
    epoch = int(run.best.metadata["epoch"])
    if complete and epoch != expected:
        yield Finding(BEST, 0, "best", f"epoch {epoch}, but by the rule the best is epoch {expected}")
    if epoch <= len(run.epochs):
        recorded, loss = run.losses[epoch - 1], float(run.best.metadata["validation_loss"])
        if abs(recorded - loss) > tolerance:
            yield Finding(BEST, 0, "best-loss", f"{loss}, but line {epoch} of {METRICS} has {recorded}")
    yield from batches(run, run.best, epoch)


def sound(weights: Weights) -> Iterator[Finding]:
    """The tensors fill the file without a gap, and are numbers."""
    end = 0
    for name, tensor in sorted(weights.tensors.items(), key=lambda item: item[1]["data_offsets"]):
        begin, after = tensor["data_offsets"]
        size = math.prod(tensor["shape"]) * {"F32": 4, "I64": 8}[tensor["dtype"]]
        if begin != end or after - begin != size:
            yield Finding(BEST, 0, "weights", f"{name} lies at {begin}..{after}, after {end}")
        end = after
        if not math.isfinite(sum(weights.values(name))):
            yield Finding(BEST, 0, "weights", f"{name} is not finite")
    if weights.start + end != len(weights.bytes):
        yield Finding(BEST, 0, "weights", f"{len(weights.bytes)} bytes instead of {weights.start + end}")


def batches(run: Run, weights: Weights, epoch: int) -> Iterator[Finding]:
    """BatchNorm counts the steps that the weights went through, if it trains."""
    if run.config["batch-norm"] == "frozen" or run.config.get("pretrained") != "none":
        return
    if run.config.get("freeze-batch-norm"):
        return
    counted = weights.values(COUNTED)[0]
    if counted != epoch * run.steps:
        yield Finding(BEST, 0, "steps-of-the-weights", f"{COUNTED} is {counted} instead of {epoch * run.steps}")


def compare(run: Run, twin: Run, tolerance: float) -> Iterator[Finding]:
    """The result is that of a run with the same settings."""
    if len(run.epochs) != len(twin.epochs):
        yield Finding(METRICS, 0, "twin", f"{len(run.epochs)} epochs, the twin has {len(twin.epochs)}")
    for line, other in zip(run.epochs, twin.epochs):
        if line.scores != other.scores:
            yield Finding(METRICS, line.number, "twin", "other metrics")
        for key in ("train_loss", "validation_loss", *line.scores & other.scores):
            # An error has the units of its target, and may be large.
            scale = max(1, abs(other.number_of(key))) if key in line.scores else 1
            if not abs(line.number_of(key) - other.number_of(key)) <= tolerance * scale:
                yield Finding(METRICS, line.number, "twin", f"{key} {line[key]}, the twin has {other[key]}")
        if line["learning_rates"] != other["learning_rates"]:
            yield Finding(METRICS, line.number, "twin", "other learning rates")
    if last_end(run) != last_end(twin):
        yield Finding(EVENTS, 0, "twin", f"ended by {last_end(run)}, the twin by {last_end(twin)}")
    if run.best is None or twin.best is None:
        if run.best is not twin.best:
            yield Finding(BEST, 0, "twin", "one of the two has no best weights")
        return
    yield from compare_weights(run.best, twin.best, tolerance)


def last_end(run: Run) -> str | None:
    """The reason of the last `ended`."""
    return next((line["reason"] for line in reversed(list(run.named("ended")))), None)


def compare_weights(weights: Weights, twin: Weights, tolerance: float) -> Iterator[Finding]:
    """Tensor by tensor."""
    if weights.tensors.keys() != twin.tensors.keys():
        yield Finding(BEST, 0, "twin", f"other tensors: {sorted(weights.tensors.keys() ^ twin.tensors.keys())}")
    for name in sorted(weights.tensors.keys() & twin.tensors.keys()):
        if weights.tensors[name]["shape"] != twin.tensors[name]["shape"]:
            yield Finding(BEST, 0, "twin", f"{name} has another shape")
        elif weights.raw(name) != twin.raw(name):
            # Statistics of BatchNorm may be so large that their rounding is.
            values = zip(weights.values(name), twin.values(name))
            apart = max(abs(a - b) / max(1, abs(b)) for a, b in values)
            if not apart <= tolerance:
                yield Finding(BEST, 0, "twin", f"{name} differs by {apart:.3e}")
