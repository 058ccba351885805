"""Runs of the built programs."""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import AbstractContextManager
from functools import cached_property
from pathlib import Path
from typing import Any

from tools import ROOT, Failed, get, until

# A run takes its settings from the tool alone.
for variable in [name for name in os.environ if name.startswith("FINETUNE_")]:
    del os.environ[variable]
# Tools look for details, and for sentences that the default console would wrap.
os.environ["FINETUNE_VERBOSE"] = "true"


def arguments(description: str | None) -> argparse.ArgumentParser:
    """The parser of a tool that starts runs."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument(
        "--programs", type=lambda text: Path(text).resolve(), default=ROOT / "target/release", metavar="DIR",
        help="the folder of the built programs",
    )
    return parser


def lines(path: Path) -> list[dict[str, Any]]:
    """The records of a file with one in each line."""
    return [json.loads(line) for line in path.read_text().splitlines()]


def value(metrics: str, series: str) -> float:
    """The value of a series with these labels, or the sum of all with this name; 0 if there is none."""
    return sum(map(float, re.findall(rf"^{re.escape(series)}(?:{{.*}})? (\S+)$", metrics, re.MULTILINE)))


def family(pid: int) -> list[int]:
    """The process and its descendants."""
    children: dict[int, list[int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            parent = int(stat.read_text().rsplit(")", 1)[1].split()[1])
        except OSError:
            continue  # The process has just exited.
        children.setdefault(parent, []).append(int(stat.parent.name))
    found = [pid]
    for each in found:
        found += children.get(each, [])
    return found


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kills a process with its descendants, unless it has exited."""
    if process.poll() is None:
        for pid in family(process.pid):
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        process.wait()


class Run(AbstractContextManager["Run"]):
    """A coordinator and the workers that it starts. At the end of `with` all of them are killed. With `resume`
    it continues the run in this directory."""

    def __init__(
        self, programs: Path, directory: Path, *flags: object, port: int = 0, resume: bool = False, command: str = ""
    ) -> None:
        self.directory, self.log, self.began = directory, directory.with_suffix(".log"), time.time()
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [
                    programs / "coordinator", *command.split(), f"--worker-binary={programs / 'worker'}",
                    f"--{'resume' if resume else 'run-dir'}={directory}",
                    f"--metrics-listen=127.0.0.1:{port}", *map(str, flags),
                ],
                cwd=directory.parent, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )

    def __exit__(self, *_: object) -> None:
        kill(self.process)

    def ends(self, code: int = 0, seconds: float = 600) -> str:
        """Waits for its end, which must have this exit code; returns what it printed."""
        found = self.process.wait(seconds)
        if found != code:
            raise Failed(f"{self.directory.name} ended with exit code {found}, not {code}:\n{self.log.read_text()}")
        return self.log.read_text()

    def printed(self, pattern: str) -> str:
        """What the group of a pattern matches in the output, once that is there."""

        def found() -> str | None:
            text = self.log.read_text()
            if self.process.poll() is not None:
                raise RuntimeError(f"the coordinator has exited:\n{text}")
            match = re.search(pattern, text)
            return match and match[1]

        return until(f"{pattern} in {self.log}", 60, found, pause=0.02)

    @cached_property
    def address(self) -> str:
        """Host and port of its metrics and its page."""
        return self.printed(r"metrics: http://([^/]+)/")

    def value(self, series: str) -> float:
        """That of a series of its metrics, as the function `value` says."""
        return value(get(f"http://{self.address}/metrics"), series)

    def workers(self, count: int = 2) -> list[int]:
        """The process ids of its workers in the order of their local ranks, once there are so many."""

        def found() -> list[int] | None:
            ranks = {}
            for pid in family(self.process.pid)[1:]:
                try:
                    environment = Path(f"/proc/{pid}/environ").read_bytes()
                except OSError:
                    continue  # The process has exited.
                if rank := re.search(rb"FINETUNE_LOCAL_RANK=(\d+)", environment):
                    ranks[int(rank[1])] = pid
            return [ranks[rank] for rank in sorted(ranks)] if len(ranks) == count else None

        return until(f"{count} workers", 60, found)


class RunTest(unittest.TestCase):
    """A test with the built programs, and a folder that all tests of a program share."""

    programs: Path
    folder: Path

    @classmethod
    def main(cls, description: str | None) -> None:
        """Runs the tests of the main module."""
        parser = arguments(description)
        parser.add_argument("names", nargs="*", help="run only these, as unittest names them")
        given = parser.parse_args()
        with tempfile.TemporaryDirectory() as folder:
            cls.programs, cls.folder = given.programs, Path(folder).resolve()
            unittest.main(argv=[sys.argv[0], *given.names])
