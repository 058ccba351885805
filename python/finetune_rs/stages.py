"""Reads the stages of a job from `plan.json`."""

import json
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Literal


@dataclass(frozen=True)
class Stage:
    """A stage of a job, such as its trials or its training. It has `done` so many of `total` units of work."""

    name: str
    state: Literal["pending", "running", "stopped", "finished", "skipped"]
    done: int
    total: int
    unit: str
    result: str | None


def read(run: Path) -> list[Stage]:
    file = run / "plan.json"
    if not file.is_file():
        return []
    stored = json.loads(file.read_text(encoding="utf-8"))["stages"]
    return [Stage(**{field.name: stage[field.name] for field in fields(Stage)}) for stage in stored]
