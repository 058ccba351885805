"""The file of results, which has one line of JSON for each measurement. Several processes may use it at once."""

import fcntl
import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from tools import ROOT, Failed

RESULTS = ROOT / "target/recipes/results.jsonl"


@dataclass(frozen=True)
class Job:
    """What identifies a measurement."""

    set: str
    # The name of a peer, or flags of the coordinator.
    method: str
    # None for a method without randomness.
    seed: int | None
    # The revision of the programs, or None for a peer.
    revision: str | None = None

    def __str__(self) -> str:
        return f"{self.set}, {self.method}" + ("" if self.seed is None else f", seed {self.seed}")


@dataclass(frozen=True)
class Outcome:
    """What a method reports. The times are those of its processes, from their start to their end."""

    test: dict[str, float]
    cpu_seconds: float
    wall_seconds: float
    # The peers train on all training images, so they have no validation results.
    validation: dict[str, float] = field(default_factory=dict)
    # The flags for the numbers of workers and threads.
    parallelism: str = ""
    # The events in which `--recipe auto` and `--model auto` record their choice and its trials.
    decisions: list[dict[str, Any]] = field(default_factory=list)
    # The name, the validation results and the `test` metrics of each candidate of a study, the winner first.
    candidates: list[dict[str, Any]] = field(default_factory=list)
    # With `--ensemble`, its test metrics. `test` is always of the winner alone.
    ensemble: dict[str, float] = field(default_factory=dict)
    # With `--folds`, the metrics of the pooled out-of-fold predictions.
    out_of_fold: dict[str, float] = field(default_factory=dict)


@dataclass(frozen=True)
class Result:
    job: Job
    # The test result on the scale of `DataSet.points`.
    points: float
    processor: str
    outcome: Outcome
    ensemble_points: float | None = None
    # The test points of the run's best candidate, less those of its winner. None unless several were tested.
    regret: float | None = None
    # The regret if the lowest validation loss had won, without a paired test for challengers.
    lowest_loss_regret: float | None = None


def load(path: Path) -> list[Result]:
    """Returns the stored results, without a last line that is still being written or was cut short."""
    results = []
    for number, line in enumerate(path.read_text().split("\n")[:-1] if path.exists() else [], 1):
        try:
            fields = json.loads(line)
            results.append(Result(**fields | {"job": Job(**fields["job"]), "outcome": Outcome(**fields["outcome"])}))
        except (ValueError, KeyError, TypeError) as error:
            raise Failed(f"{path}:{number} is not a result ({error}); remove the line") from error
    return results


def append(path: Path, result: Result) -> None:
    """Adds a result, in place of a last line that was cut short."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("ab") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.truncate(path.read_bytes().rfind(b"\n") + 1)
        file.write(json.dumps(asdict(result)).encode() + b"\n")
