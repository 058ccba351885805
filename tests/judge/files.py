"""What a run directory holds, read without a judgement of it."""

import array
import dataclasses
import json
import math
import pathlib
import struct
import sys
import tomllib
from collections.abc import Iterator
from typing import Any

CONFIG, SPLIT, EVENTS, METRICS, BEST = "config.toml", "split.json", "events.jsonl", "metrics.jsonl", "best.safetensors"
BAD = "bad-files.jsonl"


class Unreadable(Exception):
    """A file is missing, or is not what its name says."""


@dataclasses.dataclass(frozen=True, order=True)
class Finding:
    """A broken invariant."""

    file: str
    line: int
    rule: str
    what: str

    def __str__(self) -> str:
        place = f"{self.file}:{self.line}" if self.line else self.file
        return f"{place}: {self.rule}: {self.what}"


@dataclasses.dataclass(frozen=True)
class Line:
    """A line of a JSONL file; the first has number 1."""

    number: int
    data: dict[str, Any]

    def __getitem__(self, key: str) -> Any:
        return self.data[key]

    def number_of(self, key: str) -> float:
        """A number; JSON has only `null` for one that is not finite."""
        value = self.data[key]
        return math.nan if value is None else float(value)

    @property
    def scores(self) -> set[str]:
        """The keys of an epoch's validation metrics."""
        return {key for key in self.data if key.startswith("validation_")} - {"validation_loss"}


class Weights:
    """A `.safetensors` file: the length of the header in 8 bytes, the header in JSON, the tensors."""

    def __init__(self, path: pathlib.Path) -> None:
        self.bytes = memoryview(path.read_bytes())
        (length,) = struct.unpack("<Q", self.bytes[:8])
        header = json.loads(bytes(self.bytes[8 : 8 + length]))
        self.metadata: dict[str, str] = header.pop("__metadata__", {})
        self.tensors: dict[str, dict[str, Any]] = header
        self.start = 8 + length

    def raw(self, name: str) -> memoryview:
        """The bytes of a tensor."""
        begin, end = self.tensors[name]["data_offsets"]
        return self.bytes[self.start + begin : self.start + end]

    def values(self, name: str) -> array.array:
        """The numbers of a tensor."""
        numbers = array.array({"F32": "f", "I64": "q"}[self.tensors[name]["dtype"]])
        numbers.frombytes(self.raw(name))
        if sys.byteorder == "big":
            numbers.byteswap()
        return numbers


@dataclasses.dataclass(frozen=True)
class Run:
    """The files of a run."""

    path: pathlib.Path
    config: dict[str, Any]
    split: dict[str, list[str]]
    events: list[Line]
    epochs: list[Line]
    best: Weights | None
    skipped: frozenset[str]

    @property
    def steps(self) -> int:
        """Of an epoch: the last batch may be smaller."""
        return -(-len(self.split["train"]) // self.config["global-batch"])

    @property
    def losses(self) -> list[float]:
        """The validation losses, in the order of the lines."""
        return [line.number_of("validation_loss") for line in self.epochs]

    def named(self, *names: str) -> Iterator[Line]:
        """The events with one of these names."""
        return (line for line in self.events if line["event"] in names)


def lines_of(path: pathlib.Path, *, appended: bool) -> list[Line]:
    """The lines. One at the end that was `appended` when its writer was killed does not count."""
    *lines, rest = path.read_text().split("\n")
    if rest and not appended:
        raise Unreadable(f"{path}: the last line is cut short")
    return [Line(number, json.loads(line)) for number, line in enumerate(lines, start=1)]


def read(path: pathlib.Path) -> Run:
    """Reads a run directory in which a run began."""
    there = {name: path / name for name in (SPLIT, METRICS, BEST, BAD) if (path / name).exists()}
    try:
        return Run(
            path=path,
            config=tomllib.loads((path / CONFIG).read_text()),
            split=json.loads(there[SPLIT].read_text()) if SPLIT in there else {"train": [], "validation": []},
            events=lines_of(path / EVENTS, appended=True),
            epochs=lines_of(there[METRICS], appended=False) if METRICS in there else [],
            best=Weights(there[BEST]) if BEST in there else None,
            skipped=frozenset(line["path"] for line in lines_of(there[BAD], appended=False)) if BAD in there else frozenset(),
        )
    except (OSError, ValueError, struct.error) as error:
        raise Unreadable(f"{path}: {error}") from error
