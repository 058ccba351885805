"""The time that child processes take."""

import resource
import time


def cpu_seconds() -> float:
    """User and system time of the children that have ended, with that of the workers that they waited for."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


class Stopwatch:
    def __init__(self) -> None:
        self.cpu, self.wall = cpu_seconds(), time.monotonic()

    def read(self) -> tuple[float, float]:
        """The CPU seconds and the wall seconds since the start."""
        return round(cpu_seconds() - self.cpu, 2), round(time.monotonic() - self.wall, 2)
