"""The stopping rule in the judge's own words, and the limits that a run had at each time."""

import dataclasses
import math
import re
from typing import Any

from files import Line, Run

FINAL = ("patience", "max_epochs", "max_time", "non_finite_loss")
UNITS = {"h": 3600, "m": 60, "s": 1}


@dataclasses.dataclass(frozen=True)
class Limits:
    """When a run ends."""

    epochs: int
    patience: int
    seconds: float
    # The first epoch that uses up patience.
    counted_from: int

    @classmethod
    def of(cls, settings: dict[str, Any]) -> "Limits":
        """By `config.toml`, where a time is like `1h30m`."""
        time = re.findall(r"(\d+)([hms])", settings["max-time"])
        seconds = sum(int(count) * UNITS[unit] for count, unit in time) or math.inf
        return cls(int(settings["epochs"]), int(settings["patience"]), seconds, last_phase(settings))


def last_phase(settings: dict[str, Any]) -> int:
    """The first epoch of the last phase that the settings schedule within their epochs; 1 if there is none. A warmup
    of one epoch is a phase only with a patience of 1."""
    epochs, warmup = int(settings["epochs"]), int(settings["warmup-epochs"])
    probe = int(settings.get("head") == "probe")
    is_phase = warmup > 1 or int(settings["patience"]) == 1
    if probe:
        warmup = max(0, min(warmup, epochs - 2))
    firsts = [1, int(settings.get("unfreeze-epoch", 0))]
    firsts += [int(last) + 1 for last in re.findall(r":(\d+)", settings.get("image-size-schedule", ""))]
    if warmup and is_phase:
        firsts.append(probe + warmup + 1)
    if settings["lr-schedule"] == "step" and float(settings["lr-gamma"]) != 1:
        firsts.append(probe + warmup + int(settings["lr-step-epochs"]) + 1)
    return max(first for first in firsts if first <= epochs)


@dataclasses.dataclass(frozen=True)
class Reign:
    """What one coordinator wrote: its events begin with `started` or `resumed`."""

    events: list[Line]
    limits: Limits

    @property
    def end(self) -> Line | None:
        """Its last word; none if it was killed."""
        return next((line for line in self.events if line["event"] == "ended"), None)


def compared_loss(epoch: Line) -> float:
    """The loss after temperature scaling if that chooses the best epoch, and otherwise the plain one."""
    calibration = epoch.data.get("calibration") or {}
    return calibration["lowest_loss"] if calibration.get("chooses_epoch") else epoch.number_of("validation_loss")


def best_epochs(epochs: list[Line], min_delta: float) -> list[int]:
    """After each epoch the best so far, from 1; 0 while there is none. A loss is better if it lies
    below the best by more than `min_delta`."""
    losses = [compared_loss(epoch) for epoch in epochs]
    best, found = 0, []
    for epoch, loss in enumerate(losses, start=1):
        if (math.isfinite(loss) if not best else loss < losses[best - 1] - min_delta):
            best = epoch
        found.append(best)
    return found


def expected(epochs: list[Line], limits: Limits) -> int:
    """How many epochs a run will have after these: as many as fit into its time if each takes as long as the
    longer one of the last two that one generation made."""
    if not epochs or math.isinf(limits.seconds):
        return limits.epochs
    left = limits.seconds - epochs[-1]["run_seconds"]
    whole = [line["seconds"]["total"] for line in epochs if len(line["ledger"]) == 1]
    if left > 0 and not whole:
        return limits.epochs
    more = int(left / max(whole[-2:])) if left > 0 else 0
    return min(limits.epochs, len(epochs) + more)


def stop(epochs: list[Line], min_delta: float, limits: Limits) -> tuple[int, str] | None:
    """The epoch after which a run ends, and why; none if it goes on."""
    losses = [line.number_of("validation_loss") for line in epochs]
    for epoch, best in enumerate(best_epochs(epochs, min_delta), start=1):
        if not math.isfinite(losses[epoch - 1]):
            return epoch, "non_finite_loss"
        if epoch - max(best, limits.counted_from - 1) >= limits.patience:
            return epoch, "patience"
        if epoch >= limits.epochs:
            return epoch, "max_epochs"
        if epoch >= expected(epochs[:epoch], limits):
            return epoch, "max_time"
    return None


def reigns(run: Run) -> list[Reign]:
    """One for each coordinator. `config.toml` has the limits of the last; `resumed` says what changed."""
    groups: list[list[Line]] = []
    for line in run.events:
        if line["event"] in ("started", "resumed") or not groups:
            groups.append([])
        groups[-1].append(line)
    settings, found = run.config, []
    for events in reversed(groups):
        found.append(Reign(events, Limits.of(settings)))
        settings = before(settings, events[0].data.get("changed", []))
    return found[::-1]


def before(settings: dict[str, Any], changed: list[str]) -> dict[str, Any]:
    """The settings before changes such as `epochs 8 -> 12`."""
    matches = [re.fullmatch(r"(\S+) (\S+) -> \S+", change) for change in changed]
    return settings | {match[1]: match[2] for match in matches if match}
