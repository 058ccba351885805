"""Measures a run of the coordinator."""

import hashlib
import json
import math
import shlex
import shutil
import tempfile
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from results import Outcome
from scores import accuracies
from sets import DataSet, read_targets
from stopwatch import Stopwatch
from tools import ROOT, Failed, run
from tools.coordinator import Run, lines

PROGRAM_SOURCES = ("Cargo.lock", "Cargo.toml", "coordinator", "crates", "proto", "worker")
DECISIONS = ("model_selected", "recipe_chosen")


def checkout_revision() -> str:
    """The last commit that changed the programs, with a digest of any uncommitted changes to them."""
    commit = run("git", "log", "-1", "--abbrev=8", "--format=%h", "--", *PROGRAM_SOURCES, cwd=ROOT).strip()
    changes = run("git", "diff", "HEAD", "--", *PROGRAM_SOURCES, cwd=ROOT)
    return f"{commit}+{hashlib.sha256(changes.encode()).hexdigest()[:6]}" if changes else commit


def with_prefix(prefix: str, record: dict[str, Any]) -> dict[str, float]:
    return {key.removeprefix(prefix): value for key, value in record.items() if key.startswith(prefix)}


@dataclass(frozen=True)
class Runner:
    programs: Path
    weights: Path
    state: Path
    workers: int
    threads: int | None

    def measure(self, flags: str, data: DataSet, seed: int | None, log: Path) -> Outcome:
        """Trains in a working directory of its own, so that no run profits from another, and keeps only the log."""
        parallelism = f"--workers={self.workers}" + (f" --threads-per-worker={self.threads}" if self.threads else "")
        common = [f"--data={data.path(self.state)}", f"--seed={seed}", "--precision=fp32", *parallelism.split()]
        if data.task != "single-label":
            columns = read_targets(data.path(self.state), "test")
            common += [f"--task={data.task}", f"--label-column={','.join(columns)}"]
        with tempfile.TemporaryDirectory(prefix="recipes-") as name:
            directory = Path(name) / "run"
            (directory.parent / "data").mkdir()
            (directory.parent / "data/weights").symlink_to(self.weights)
            stopwatch = Stopwatch()
            with Run(self.programs, directory, *common, *shlex.split(flags)) as started:
                try:
                    started.ends(seconds=math.inf)
                finally:
                    shutil.copyfile(started.log, log)
            seconds = stopwatch.read()
            if not (directory / "test.json").exists():
                raise Failed(f"the run did not evaluate its test set; see {log}")
            report = json.loads((directory / "test.json").read_text())
            test = with_prefix("test_", report)
            if data.metric == "balanced_accuracy":
                test[data.metric] = self.balanced_accuracy(directory)
            epochs = {epoch["epoch"]: epoch for epoch in lines(directory / "metrics.jsonl")}
            decisions = [event for event in lines(directory / "events.jsonl") if event["event"] in DECISIONS]
        return Outcome(test, *seconds, with_prefix("validation_", epochs[report["epoch"]]), parallelism, decisions)

    def balanced_accuracy(self, directory: Path) -> float:
        """A run does not store the confusion matrix of its test set, so this evaluates that set again."""
        command = ("evaluate", directory.name, "--part=test", "--json")
        printed = run(self.programs / "coordinator", *command, cwd=directory.parent)
        rows = enumerate(json.loads(printed)["confusion"])
        confusion = Counter({(truth, predicted): count for truth, row in rows for predicted, count in enumerate(row)})
        return accuracies(confusion)["balanced_accuracy"]
