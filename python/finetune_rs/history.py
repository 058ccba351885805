"""Reads the metrics of a run's epochs, also while it trains."""

import json
import math
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from . import buckets, warning_records
from .errors import StopTraining
from .failures import failure
from .process import Command
from .programs import flags

Metrics = dict[str, float]
Callback = Callable[[Metrics], object]
TEACHER_SUFFIX = "-teacher"


def read(directory: Path) -> list[Metrics]:
    return [_flatten(json.loads(line)) for line in _lines(directory)]


def follow(
    run: Path | str,
    settings: Mapping[str, object],
    on_epoch: Callback | None,
    verbose: bool,
    subcommand: Sequence[str] = ("train",),
) -> None:
    """Trains the run in a directory or at a URL, and passes each new epoch to `on_epoch`."""
    directory = run if isinstance(run, Path) else buckets.working_directory(run)
    earlier = run if isinstance(run, Path) else buckets.records(run)
    seen = _lines(earlier) if earlier else []
    # The working directory may still hold an older state, until the coordinator has restored it.
    stale = _lines(directory)

    def poll() -> None:
        if on_epoch is None:
            return
        lines = _lines(directory)
        if lines == stale:
            return
        stale.clear()
        if seen and lines and (directory / "study.json").is_file() and _identity(lines[0]) != _identity(seen[0]):
            # The run now shows another candidate, whose epochs count from 1 again.
            seen.clear()
        for line in lines[len(seen) :]:
            seen.append(line)
            on_epoch(_flatten(json.loads(line)))

    command = Command([*subcommand, *flags(settings)], verbose=verbose)
    try:
        command.wait(poll)
    except StopTraining:
        if buckets.is_url(run) and (code := command.exit_code) and code in buckets.NOT_UPLOADED:
            raise failure("coordinator", code, "\n".join(command.stderr)) from None
    except KeyboardInterrupt:
        has_started = (directory / "config.toml").is_file()
        name = str(run) if has_started else f"{run}{TEACHER_SUFFIX}"
        if has_started or Path(name, "student.json").is_file():
            print(f"To continue in Python, call Run({name!r}).resume().", file=sys.stderr)
        raise
    warning_records.issue(warning_records.read(directory), stacklevel=3)


def awaited_student(run: Path | str, records: Path) -> Path | str | None:
    """Returns the place of the student for which `run` was started as a teacher, unless that has finished an epoch."""
    if not (str(run).endswith(TEACHER_SUFFIX) and (records / "student.json").is_file()):
        return None
    name = str(run).removesuffix(TEACHER_SUFFIX)
    student = Path(name) if isinstance(run, Path) else name
    directory = student if isinstance(student, Path) else buckets.records(student)
    return None if directory and _lines(directory) else student


def _lines(directory: Path) -> list[bytes]:
    # The coordinator replaces the file atomically, so every line is complete.
    file = directory / "metrics.jsonl"
    return file.read_bytes().splitlines() if file.is_file() else []


def _identity(line: bytes) -> object:
    """Returns what differs between the first epochs of two candidates, and stays if an epoch is trained again."""
    record = json.loads(line)
    return record["learning_rates"], record["train_loss"], record["validation_loss"]


def _flatten(record: dict[str, Any], prefix: str = "") -> Metrics:
    """Returns the numbers of a record under keys such as `seconds/total`, as experiment trackers expect them."""
    metrics: Metrics = {}
    for key, value in record.items():
        if isinstance(value, dict):
            metrics |= _flatten(value, f"{prefix}{key}/")
        elif not isinstance(value, list | str):
            metrics[prefix + key] = math.nan if value is None else value
    return metrics
