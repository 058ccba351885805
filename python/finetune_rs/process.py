"""Runs a command of the coordinator, relays its output, and leaves no process behind."""

import contextlib
import fcntl
import os
import re
import selectors
import shutil
import signal
import struct
import subprocess
import sys
import termios
from collections.abc import Callable, Mapping, Sequence

from . import forks, programs
from .console import Console
from .failures import failure

_POLL_SECONDS = 0.1
_ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]?")
_PROGRESS = re.compile(r"[a-z ]+ \d+/\d+ .*(left|so far)")
# PR_SET_PDEATHSIG (1) sends SIGTERM (15) when Python dies, as in a restart of a notebook's kernel. A new interpreter
# sets it, because `preexec_fn` can deadlock in a process that has threads.
_LAUNCHER = "import ctypes, os, sys; ctypes.CDLL(None).prctl(1, 15); os.execv(sys.argv[1], sys.argv[1:])"


class Command:
    """A running command. `wait` must follow, after which `stdout` and `stderr` have the lines that it printed."""

    def __init__(self, arguments: Sequence[str], *, verbose: bool = False, variables: Mapping[str, str] = {}) -> None:
        command = [sys.executable, "-ISc", _LAUNCHER, programs.find("coordinator"), *arguments]
        self.stdout: list[str] = []
        self.stderr: list[str] = []
        self._console = Console(verbose)
        with forks.starting:
            # The coordinator draws its progress line only on a terminal.
            output, errors = os.pipe(), _terminal() if self._console.is_live else os.pipe()
            self._unfinished = {output[0]: b"", errors[0]: b""}
            self._streams = selectors.PollSelector()
            self._streams.register(output[0], selectors.EVENT_READ, self.stdout)
            self._streams.register(errors[0], selectors.EVENT_READ, self.stderr)
            # Outside of Python's process group, it receives each Ctrl-C once. A second one would skip the checkpoint.
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output[1],
                stderr=errors[1],
                start_new_session=True,
                env={**programs.environment(), **variables, "TERM": "xterm"},
            )
            os.close(output[1])
            os.close(errors[1])

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    @property
    def notes(self) -> str:
        """What the command has printed to stderr, without its lines of progress."""
        return "\n".join(line for line in self.stderr if not _PROGRESS.fullmatch(line))

    def wait(self, poll: Callable[[], None] = lambda: None) -> list[str]:
        """Calls `poll` until the command ends, and returns `stdout`. Any exception stops the command first."""
        try:
            while self._relay():
                poll()
        finally:
            self._stop()
        if code := self._process.returncode:
            with contextlib.suppress(Exception):  # The failure of the run takes precedence.
                poll()
            raise failure("coordinator", code, "\n".join(self.stderr or self.stdout[-10:]))
        poll()
        return self.stdout

    def _relay(self) -> bool:
        """Handles the output that is ready, and returns whether more may follow."""
        is_running = self._process.poll() is None
        timeout = _POLL_SECONDS if is_running and self._streams.get_map() else 0.001
        ready = self._streams.select(timeout)
        for stream, _ in ready:
            try:
                chunk = os.read(stream.fd, 1 << 16)
            except OSError:  # This is how a terminal reports the end of the stream.
                chunk = b""
            if not chunk:
                self._streams.unregister(stream.fd)
            *lines, rest = (self._unfinished[stream.fd] + chunk).split(b"\n")
            self._unfinished[stream.fd] = rest[rest.rfind(b"\r", 0, -1) + 1 :]
            for line in map(_visible, lines):
                stream.data.append(line)
                self._console.line(line)
            if stream.data is self.stderr:
                self._console.progress(_visible(rest))
        return is_running or bool(ready)

    def _stop(self) -> None:
        """Asks for a checkpoint and waits for the end. A second interrupt is passed on, and a third one kills."""
        try:
            for request in (signal.SIGTERM, signal.SIGTERM, signal.SIGKILL):
                with contextlib.suppress(KeyboardInterrupt):
                    self._process.send_signal(request)
                    while self._relay():
                        pass
                    break
            self._console.progress("")
        finally:
            for descriptor in self._unfinished:
                os.close(descriptor)
            self._process.wait()


def _terminal() -> tuple[int, int]:
    reader, writer = os.openpty()
    columns = shutil.get_terminal_size((120, 24)).columns
    fcntl.ioctl(writer, termios.TIOCSWINSZ, struct.pack("4H", 24, columns - 1, 0, 0))
    return reader, writer


def _visible(line: bytes) -> str:
    """Returns the text that a terminal would show for a line that may have been redrawn."""
    last = line.rstrip(b"\r").rpartition(b"\r")[2]
    return _ESCAPE_SEQUENCE.sub("", last.decode(errors="replace")).rstrip()
