"""What the Python tools below tests/ and benchmarks/ share: waiting, programs, HTTP, and errors.

The Makefile puts tests/ on their PYTHONPATH.
"""

import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[2]
STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# Lines of a failed program that a message quotes; its log has all of them.
TAIL = 15

T = TypeVar("T")


class Failed(Exception):
    """Something that must hold does not; the text says what."""


def say(line: str) -> None:
    """Prints a line with the time."""
    print(f"{time.strftime('%H:%M:%S')} {line}", flush=True)


def until(what: str, seconds: float, holds: Callable[[], T | None], pause: float = 0.2) -> T:
    """Polls until `holds` returns a true value, and returns that. Until then it may raise Failed, or what
    a file or a server raises that is not ready; any other error ends the wait."""
    deadline, why = time.monotonic() + seconds, ""
    while True:
        try:
            if found := holds():
                return found
            why = ""
        except (OSError, Failed, ValueError) as error:
            why = f": {error}"
        if time.monotonic() > deadline:
            raise Failed(f"waited {seconds:.0f} s for {what}, in vain{why}")
        time.sleep(pause)


def stop_once() -> None:
    """Lets the first signal end this program, and no other one disturb what it puts back then."""

    def stop(number: int, _: FrameType | None) -> None:
        for each in STOPPING:
            signal.signal(each, signal.SIG_IGN)
        signal.alarm(0)
        say(f"stopped by {signal.Signals(number).name}; please wait")
        sys.exit(128 + number)

    for each in STOPPING:
        signal.signal(each, stop)


def need(packages: Mapping[str, str]) -> None:
    """Exits unless all of these programs are installed; `packages` has Debian's package of each."""
    absent = [program for program in packages if shutil.which(program) is None]
    if absent:
        wanted = " ".join(sorted({packages[program] for program in absent}))
        sys.exit(f"missing: {', '.join(absent)}; on Debian or Ubuntu: apt install {wanted}")


def run(
    *command: str | Path,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    log: Path | None = None,
    ok: tuple[int, ...] = (0,),
    stdin: int | None = subprocess.DEVNULL,
    timeout: float | None = None,
) -> str:
    """The output of a program, which must exit with one of the codes `ok`; with `log`, all that it prints
    goes there as it comes."""
    if log is None:
        done = subprocess.run(
            command, env=env, cwd=cwd, stdin=stdin, capture_output=True, text=True, errors="replace",
            timeout=timeout, check=False,
        )
        code, output, shown = done.returncode, done.stdout, done.stdout + done.stderr
    else:
        log.parent.mkdir(parents=True, exist_ok=True)
        with log.open("w") as into:
            code = subprocess.run(
                command, env=env, cwd=cwd, stdin=stdin, stdout=into, stderr=into, timeout=timeout, check=False
            ).returncode
        output = shown = log.read_text(errors="replace")
    if code not in ok:
        tail = "\n  ".join(shown.strip().splitlines()[-TAIL:])
        whole = f" (all of it: {log})" if log else ""
        raise Failed(f"{' '.join(map(str, command))}: exit code {code}{whole}\n  {tail}")
    return output


@contextmanager
def in_background(arguments: Sequence[str | Path], **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program for the duration of a `with` block."""
    with subprocess.Popen(arguments, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


def free_port() -> int:
    """A port of this machine that nobody uses."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
    return port


def get(url: str, headers: Mapping[str, str] | None = None, **parameters: object) -> str:
    """What a server answers."""
    if parameters:
        url += "?" + urllib.parse.urlencode(parameters)
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers=dict(headers or {})), timeout=60) as answer:
            text: bytes = answer.read()
    except urllib.error.HTTPError as error:
        raise Failed(f"{url}: {error.code}: {error.read().decode(errors='replace').strip()}") from error
    return text.decode()
