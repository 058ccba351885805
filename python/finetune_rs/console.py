"""Shows the coordinator's output on `sys.stdout`, which in a notebook is not the process's standard output."""

import sys


class Console:
    """Prints permanent lines, and below them a progress line that each update overwrites."""

    def __init__(self, verbose: bool) -> None:
        self._verbose = verbose
        self._progress = ""
        self.is_live = verbose and (sys.stdout.isatty() or "ipykernel" in sys.modules)

    def line(self, text: str) -> None:
        if self._verbose:
            self.progress("")
            print(text, flush=True)

    def progress(self, text: str) -> None:
        if self.is_live and text != self._progress:
            # Notebooks understand a carriage return, but not the escape sequence that erases a line.
            print("\r" + text.ljust(len(self._progress)), end="" if text else "\r", flush=True)
            self._progress = text
