"""A machine whose disk can be lost: a folder that is the working directory and the home of its commands."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TypeVar

from proxy import Proxy
from store import KEY, SECRET
from tools import Failed, run, until
from tools.coordinator import kill

T = TypeVar("T")
INHERITED = ("GLIBC_TUNABLES", "LD_LIBRARY_PATH", "PYTHONPATH")


class Machine:
    """Its commands know only the proxy, both as the store and as the source of temporary credentials."""

    # A demo set that the machine copies when a command names it, which saves the seconds of generating it.
    demo: Path | None = None

    def __init__(self, programs: Path, disk: Path, proxy: Proxy, variables: Mapping[str, str] = {}) -> None:
        self.programs, self.disk, self.proxy = programs, disk, proxy
        self.log = disk.with_suffix(".log")
        self.process: subprocess.Popen[bytes] | None = None
        self.environment = {
            **{name: os.environ[name] for name in INHERITED if name in os.environ},
            "PATH": f"{programs}:{os.environ['PATH']}",
            "HOME": str(disk),
            "OMP_NUM_THREADS": "1",
            "FINETUNE_VERBOSE": "true",
            "AWS_ENDPOINT_URL": proxy.url,
            "AWS_ENDPOINT_URL_STS": f"{proxy.url}/sts",
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": proxy.url,
            "AWS_ACCESS_KEY_ID": KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            **variables,
        }

    def start(self, *arguments: object, program: str = "coordinator", variables: Mapping[str, str] = {}) -> None:
        self.disk.mkdir(exist_ok=True)
        if self.demo and "--data=demo" in arguments and not (self.disk / "data/demo").exists():
            (self.disk / "data").mkdir(exist_ok=True)
            run("cp", "-R", self.demo, self.disk / "data/demo")
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [self.programs / program, *map(str, arguments)], cwd=self.disk, env={**self.environment, **variables},
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def ends(self, code: int = 0) -> str:
        """Waits for the command, which must exit with `code`, and returns its output."""
        assert self.process is not None
        found, output = self.process.wait(900), self.log.read_text()
        if found != code or SECRET in output or KEY in output:
            raise Failed(f"expected exit code {code} and no credentials, and got {found}:\n{output}")
        return output

    def run(
        self, *arguments: object, code: int = 0, program: str = "coordinator", variables: Mapping[str, str] = {}
    ) -> str:
        self.start(*arguments, program=program, variables=variables)
        return self.ends(code)

    def reaches(self, what: str, holds: Callable[[], T | None]) -> T:
        """Waits until `holds` returns a true value, unless the command ends first."""

        def found() -> T | None:
            was_running = self.is_running()
            if not (result := holds()) and not was_running:
                raise RuntimeError(f"the command has ended before {what}:\n{self.log.read_text()}")
            return result

        return until(what, 300, found, pause=0.02)

    def printed(self, pattern: str) -> re.Match[str]:
        return self.reaches(pattern, lambda: re.search(pattern, self.log.read_text()))

    def lose(self) -> None:
        """Kills every process and deletes every file."""
        if self.process is not None:
            kill(self.process)
        until("an empty disk", 30, self._erase)

    def _erase(self) -> bool:
        shutil.rmtree(self.disk, ignore_errors=True)
        return not self.disk.exists()
