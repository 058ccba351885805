"""Measures a run of the coordinator."""

import hashlib
import json
import math
import os
import shlex
import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from results import Outcome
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


def values(evaluation: dict[str, Any]) -> dict[str, float]:
    return {name: metric["value"] for name, metric in evaluation["metrics"].items()}


@dataclass(frozen=True)
class Runner:
    programs: Path
    weights: Path
    state: Path
    workers: int
    threads: int | None

    def measure(self, flags: str, data: DataSet, seed: int | None, log: Path) -> Outcome:
        """Trains in a working directory and with a cache of its own, so that no run profits from another, and keeps only the log."""
        parallelism = f"--workers={self.workers}" + (f" --threads-per-worker={self.threads}" if self.threads else "")
        common = [f"--data={data.path(self.state)}", f"--seed={seed}", "--precision=fp32", *parallelism.split()]
        if data.group_pattern:
            common.append(f"--group-pattern={data.group_pattern}")
        if data.task != "single-label":
            columns = read_targets(data.path(self.state), "test")
            common += [f"--task={data.task}", f"--label-column={','.join(columns)}"]
        with tempfile.TemporaryDirectory(prefix="recipes-") as name:
            directory = Path(name) / "run"
            (directory.parent / "data").mkdir()
            (directory.parent / "data/weights").symlink_to(self.weights)
            os.environ["FINETUNE_CACHE_DIR"] = str(directory.parent / "cache")
            stopwatch = Stopwatch()
            command = "sweep" if "--folds" in flags else ""
            with Run(self.programs, directory, *common, *shlex.split(flags), command=command) as started:
                try:
                    started.ends(seconds=math.inf)
                finally:
                    shutil.copyfile(started.log, log)
            seconds = stopwatch.read()
            if not (directory / "test.json").exists():
                raise Failed(f"the run did not evaluate its test set; see {log}")
            # With an ensemble, the winner's figures have a file of their own.
            own = directory / "test-best.json"
            report = json.loads((own if own.exists() else directory / "test.json").read_text())
            test = with_prefix("test_", report)
            # test.json lacks the balanced accuracy, and `evaluate` prefers the ensemble.
            ensemble = self.evaluate(directory) if "--ensemble" in flags else {}
            (directory / "ensemble.safetensors").unlink(missing_ok=True)
            if data.metric == "balanced_accuracy":
                test[data.metric] = self.evaluate(directory)[data.metric]
            epochs = {epoch["epoch"]: epoch for epoch in lines(directory / "metrics.jsonl")}
            decisions = [event for event in lines(directory / "events.jsonl") if event["event"] in DECISIONS]
            candidates = self.leaderboard(directory, test)
            out_of_fold = values(json.loads((directory / "cross-validation.json").read_text())) if command else {}
        validation = with_prefix("validation_", epochs[report["epoch"]])
        return Outcome(test, *seconds, validation, parallelism, decisions, candidates, ensemble, out_of_fold)

    def leaderboard(self, directory: Path, winner_test: dict[str, float]) -> list[dict[str, Any]]:
        """Returns the candidates of the run's study, if it has one, with the winner first. The run has tested only the
        winner, so the others that have finished are tested here."""
        if not (directory / "study.json").exists():
            return []
        study = json.loads((directory / "study.json").read_text())
        candidates = [{"name": each["name"], **each["result"]} for each in study["candidates"]]
        for number, candidate in enumerate(candidates, 1):
            candidate.pop("block_losses", None)
            if number == study["winner"]:
                candidate["test"] = winner_test
            elif "loss" in candidate:
                candidate["test"] = self.evaluate(directory, f"candidates/{number}")
        return [candidates.pop(study["winner"] - 1), *candidates]

    def evaluate(self, directory: Path, candidate: str = "") -> dict[str, float]:
        """Returns the test metrics of the model with which a run predicts, or the candidate in this subdirectory."""
        command = ("evaluate", directory / candidate, "--part=test", "--json")
        printed = json.loads(run(self.programs / "coordinator", *command, cwd=directory.parent))
        return {"loss": printed["loss"]} | values(printed)
