"""Reads the candidates of a sweep or of the auto recipe."""

import json
import math
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .warning_records import WarningRecord, parse


@dataclass(frozen=True)
class Candidate:
    """One model of a study. Its figures are those of the validation set, and `None` unless it has finished."""

    number: int
    name: str
    """What sets its configuration apart, such as `lr=0.001 model=resnet18`."""
    location: str
    """Its run directory or URL, which `Run` opens."""
    settings: dict[str, str]
    is_winner: bool
    loss: float | None = None
    """The loss by which the candidates are ranked. A cross-entropy is taken after temperature scaling."""
    metric: float | None = None
    """The value of the setting `metric`, or else the accuracy or the main metric of another task."""
    interval: tuple[float, float] | None = None
    """The metric's 95 % confidence interval."""
    seconds: float | None = None
    bytes: int | None = None
    error: str | None = None
    """Why it has failed, if it has."""
    warning_records: tuple[WarningRecord, ...] = ()
    """The reasons not to take its figures at face value."""
    latency: float | None = None
    """The seconds for one image on one CPU thread, once a study with local workers has ended."""


def read(directory: Path, location: str) -> list[Candidate]:
    """`directory` has the records of the run at `location`."""
    file = directory / "study.json"
    if not file.is_file():
        return []
    study = json.loads(file.read_bytes())
    results = [record["result"] for record in study["candidates"] if record["result"] and "loss" in record["result"]]
    has_other_weights = len({record["settings"].get("class-weights") for record in study["candidates"]}) > 1
    if has_other_weights and all("balanced_loss" in result for result in results):
        for result in results:
            result["loss"] = result["balanced_loss"]
    return [
        Candidate(
            number,
            record["name"],
            f"{location.rstrip('/')}/candidates/{number}",
            {key.replace("-", "_"): value for key, value in record["settings"].items()},
            number == study["winner"],
            **_result(record["result"]),
        )
        for number, record in enumerate(study["candidates"], 1)
    ]


def _result(result: dict[str, Any] | None) -> dict[str, Any]:
    if result is None:
        return {}
    if result["state"] == "failed":
        return {"error": result["reason"]}
    return {
        **{key: result[key] for key in ("loss", "seconds", "bytes")},
        "metric": math.nan if result["metric"] is None else result["metric"],
        "interval": result["interval"] and tuple(result["interval"]),
        "latency": result.get("latency", {}).get("seconds"),
        "warning_records": tuple(map(parse, result.get("warnings", []))),
    }
