"""Runs commands in a terminal, as a user types them, and keeps what they print."""

import contextlib
import os
import pty
import re
import socket
import subprocess
import sys
import termios
from pathlib import Path

from terminal import screen
from tools import ROOT, Failed, free_port, say

ROWS_AND_COLUMNS = (50, 100)


class Session:
    """A working directory. The output of each command is stored in it, so an interrupted session can continue."""

    def __init__(self, folder: Path, programs: Path) -> None:
        self.folder = folder
        self.programs = programs
        self.outputs = folder / "outputs"
        self.outputs.mkdir(exist_ok=True)
        self.live_page = f"127.0.0.1:{free_port()}"
        # What the latest command has printed so far.
        self.written = b""
        self.environment = os.environ | {
            "PATH": f"{programs}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT / "python"),
            "FINETUNE_PYTHON": sys.executable,
            "FINETUNE_METRICS_LISTEN": self.live_page,
            "FINETUNE_VERBOSE": "false",
            "TERM": "xterm",
        }

    def has_run(self, name: str) -> bool:
        return (self.outputs / name).exists()

    def run(self, name: str, command: str) -> None:
        """Runs a shell command, unless its output is stored under `name` already."""
        if self.has_run(name):
            return
        say(command)
        ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, ROWS_AND_COLUMNS)
        process = subprocess.Popen(
            command, shell=True, cwd=self.folder, env=self.environment, stdin=theirs, stdout=theirs, stderr=theirs
        )
        os.close(theirs)
        self.written = b""
        # Reading fails once the last process has closed the terminal.
        with contextlib.suppress(OSError):
            while chunk := os.read(ours, 65536):
                self.written += chunk
        os.close(ours)
        output = screen(self.written.decode())
        if code := process.wait():
            raise Failed(f"`{command}` ended with exit code {code}:\n{output}")
        (self.outputs / name).write_text(output)

    def page_address(self) -> str | None:
        """Returns the address of the live page with its secret, once the latest command has printed it."""
        found = re.search(rb"page: +(http://\S+/) ", self.written)
        return found[1].decode() if found else None

    def output(self, name: str) -> str:
        return self.masked((self.outputs / name).read_text())

    def masks(self) -> list[tuple[str, str]]:
        """Returns patterns for the paths, the name and the ports of this machine, each with its replacement."""
        folder = re.escape(str(self.folder))
        return [
            (f"{folder}/(notebook/)?", ""),
            (folder, "."),
            (re.escape(f"{self.programs}/"), ""),
            (re.escape(f"{Path.home()}/"), "~/"),
            (rf"\b{re.escape(socket.gethostname())}\b", "localhost"),
            (r"http://127\.0\.0\.1:\d+", "http://127.0.0.1:9095"),
            (r"(?<=:9095/)[0-9a-f]{32}", "SECRET"),
        ]

    def masked(self, text: str) -> str:
        for pattern, replacement in self.masks():
            text = re.sub(pattern, replacement, text)
        return text
