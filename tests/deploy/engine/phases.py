"""The phases of the test, each with a time limit."""

import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

from tools import Failed, say


class Expired(Exception):
    """A phase has reached its time limit. Not `Failed`, on which `until` would wait."""


def expired(_number: int, _frame: FrameType | None) -> None:
    raise Expired("not done in its time")


class Phases:
    """Says what was seen in each phase, and keeps the names of those that failed."""

    def __init__(self) -> None:
        self.failed: list[str] = []
        signal.signal(signal.SIGALRM, expired)

    @contextmanager
    def phase(self, what: str, limit: int, needed: bool = False) -> Iterator[Callable[[str], None]]:
        """A phase of at most `limit` seconds. If all that follows needs it, its failure ends the test."""
        seen: list[str] = []
        began = time.monotonic()
        signal.alarm(limit)
        say(f"{what} (at most {limit} s)")
        try:
            yield seen.append
        except (Failed, Expired, OSError, ValueError, KeyError, RuntimeError) as error:
            self.failed.append(what)
            seen.append(f"FAILED: {error!r}" if isinstance(error, KeyError) else f"FAILED: {error}")
            if needed:
                sys.exit(f"{what}: {'; '.join(seen)}")
        finally:
            signal.alarm(0)
        say(f"{what}: {'; '.join(seen) or 'ok'}, {time.monotonic() - began:.1f} s")
