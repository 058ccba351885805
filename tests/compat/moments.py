"""The moments at which `make compat` kills a job of `--recipe auto`, as its stored files show them."""

import json
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

from tools import Failed, say, until
from tools.coordinator import kill, lines

MOMENTS = IN_TRIAL, BETWEEN_CANDIDATES, BEFORE_WINNER, AFTER_WINNER = (
    "in-trial", "between-candidates", "before-winner", "after-winner",
)
ATTEMPTS = 10


def of(run: Path) -> str | None:
    """Returns the moment that a run directory of the released programs is at, if any."""
    journal = lines(run / "events.jsonl")
    events = [entry["event"] for entry in journal]
    if "trial" not in events or "ended" in events:
        return None
    if "recipe_chosen" not in events:
        return IN_TRIAL
    if "candidate" not in events:
        return None
    study = json.loads((run / "study.json").read_text())
    finished = {entry["number"] for entry in journal if entry["event"] == "candidate" and entry["state"] == "finished"}
    if len(finished) == len(study["candidates"]):
        return BEFORE_WINNER if study["winner"] is None else AFTER_WINNER
    # A candidate starts while its predecessor writes its results, so what counts is whether it has stored any training.
    trained = {int(file.parents[1].name) for file in run.glob("candidates/*/checkpoints/latest")}
    return BETWEEN_CANDIDATES if finished and trained <= finished else None


def kill_at(moment: str, process: subprocess.Popen[bytes], runs: Callable[[], Iterable[Path]]) -> None:
    """Kills a coordinator and its workers as soon as one of `runs` is at this moment, unless it exits first."""
    until(moment, 300, lambda: process.poll() is not None or moment in map(of, runs()), pause=0.01)
    if process.returncode:
        raise Failed(f"the released coordinator has exited with code {process.returncode} before {moment}")
    kill(process)


def reach(moment: str, attempt: Callable[[], Path]) -> None:
    """Repeats `attempt`, which kills a new job and returns what that has stored, until the kill is not too late."""
    for _ in range(ATTEMPTS):
        if of(attempt()) == moment:
            return
        say(f"a kill has missed the moment {moment}")
    raise Failed(f"none of {ATTEMPTS} jobs stopped at the moment {moment}")
