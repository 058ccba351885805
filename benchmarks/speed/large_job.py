"""Runs the stages of a job on 100,000 and on a million images, on eight fake GPUs, and kills a worker in its training.

It measures what the host needs: the time to the first step, and the memory. Kernels do nothing on the fake GPU, so the
job learns nothing, and its duration says nothing about real GPUs. The images are random pixels in one ZIP archive.
"""

import argparse
import json
import os
import random
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from tools import Failed, free_port, get, say, stop_once
from tools.coordinator import Run, arguments, family, kill, lines, value
from tools.fake_gpu import fake_gpus

GPUS, CLASSES, SIDE = 8, 100, 8
SHARED = f"--model=tiny --image-size=32 --global-batch=4096 --epochs=1 --workers={GPUS} --device=cuda --metrics-linger=0"
JOB = "--recipe=auto --candidates=2 --test-fraction=0.1"
STUDENT = "--head=random --max-model-size=10"
# The worker is killed once the job has made so many steps.
KILL_AFTER = 3
PAUSE = 0.5


@dataclass
class Usage:
    """What a coordinator and its workers have used. Times are wall-clock and CPU seconds since its start."""

    first_step: tuple[float, float] | None = None
    end: tuple[float, float] = (0.0, 0.0)
    # The peak resident set size of each process, the coordinator first, in bytes.
    peaks: dict[int, int] = field(default_factory=dict)
    # The peak of the processes' memory together, with shared memory counted once and without mapped files.
    together: int = 0

    def note_memory(self, pids: list[int]) -> None:
        private, shared = 0, 0
        for pid in pids:
            with suppress(OSError, KeyError):  # The process has exited.
                status = Path(f"/proc/{pid}/status").read_text()
                sizes = {name: int(size) * 1024 for name, size in re.findall(r"\n(VmHWM|Rss\w+):\s+(\d+)", status)}
                self.peaks[pid] = sizes["VmHWM"]
                private, shared = private + sizes["RssAnon"], max(shared, sizes["RssShmem"])
        self.together = max(self.together, private + shared)

    def cells(self) -> list[str]:
        times = ["{:.0f} s, {:.0f} CPU s".format(*pair) if pair else "" for pair in (self.first_step, self.end)]
        coordinator, *workers = self.peaks.values()
        return times + [f"{size / 1e6:,.0f} MB" for size in (coordinator, max(workers, default=0), self.together)]


def cpu_seconds(pids: list[int]) -> float:
    """Returns the CPU time of these processes, and of the children that they have waited for."""
    ticks = 0
    for pid in pids:
        with suppress(OSError):
            ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def steps(port: int) -> float:
    try:
        return value(get(f"http://127.0.0.1:{port}/metrics"), "finetune_steps_total")
    except (OSError, Failed):
        return 0  # The server has not started, or has ended.


def watch(process: subprocess.Popen[bytes], port: int | None = None, kills: bool = False) -> Usage:
    """Follows a coordinator to its end. `port` is that of its metrics."""
    usage, began = Usage(), time.monotonic()
    # A process that has exited keeps its CPU time until it is waited for.
    while not os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
        made = steps(port) if port and (kills or not usage.first_step) else 0
        pids = family(process.pid)
        usage.note_memory(pids)
        if made and not usage.first_step:
            usage.first_step = time.monotonic() - began, cpu_seconds(pids)
        if kills and made >= KILL_AFTER:
            os.kill(pids[1], signal.SIGKILL)
            kills = False
        time.sleep(PAUSE)
    usage.end = time.monotonic() - began, cpu_seconds([process.pid])
    return usage


def write_images(archive: Path, count: int) -> None:
    generator = random.Random(0)
    header = f"P6 {SIDE} {SIDE} 255\n".encode()
    with zipfile.ZipFile(archive, "w") as file:
        for number in range(count):
            name = zipfile.ZipInfo(f"class-{number % CLASSES:03}/image-{number:07}.ppm")
            file.writestr(name, header + generator.randbytes(3 * SIDE * SIDE))


def write_weights(programs: Path, folder: Path) -> Path:
    """Trains the tiny model briefly, and returns weights that pass for pretrained ones, because they name no run."""
    flags = ["--data=demo", "--model=tiny", "--image-size=33", "--epochs=1", "--limit-per-class=4", "--device=cpu"]
    with Run(programs, folder / "pretraining", *flags, "--metrics-linger=0") as pretraining:
        pretraining.ends()
    stored = (pretraining.directory / "best.safetensors").read_bytes()
    end = 8 + int.from_bytes(stored[:8], "little")
    tensors = json.loads(stored[8:end])
    del tensors["__metadata__"]
    weights = folder / "weights.safetensors"
    weights.write_bytes(stored[:8] + json.dumps(tensors, separators=(",", ":")).encode().ljust(end - 8) + stored[end:])
    return weights


def say_samples(output: str) -> None:
    for line in re.findall(r"^sample: .*", output, re.MULTILINE):
        say(f"  {line}")


def train(programs: Path, directory: Path, flags: list[str], kills: bool = False) -> Usage:
    port = free_port()
    with Run(programs, directory, *flags, port=port) as job:
        usage = watch(job.process, port, kills)
        output = job.ends()
    for stage in json.loads((directory / "plan.json").read_text())["stages"]:
        say(f"  {stage['name']}: {stage['state']}; {stage['result']}")
    say_samples(output)
    events = [event["event"] for journal in directory.rglob("events.jsonl") for event in lines(journal)]
    if kills and "lost" not in events:
        raise Failed(f"{directory.name} has ended before it lost a worker: give it more images")
    return usage


def review(programs: Path, directory: Path) -> Usage:
    log = directory.with_name("review.log")
    with log.open("w") as output:
        process = subprocess.Popen([programs / "coordinator", "review", directory], stdout=output, stderr=output)
    try:
        usage = watch(process)
        if process.wait() != 0:
            raise Failed(f"the review has failed:\n{log.read_text()}")
    finally:
        kill(process)
    say_samples(log.read_text())
    return usage


def measure(given: argparse.Namespace, folder: Path, images: int, weights: Path) -> dict[str, Usage]:
    folder.mkdir()
    write_images(folder / "images.zip", images)
    flags = [*SHARED.split(), f"--pretrained={weights}", *shlex.split(given.flags)]
    job = folder / "job"
    commands: dict[str, Callable[[], Usage]] = {
        "job": lambda: train(given.programs, job, [f"--data={folder / 'images.zip'}", *JOB.split(), *flags], kills=True),
        "student": lambda: train(given.programs, folder / "student", [f"--teacher={job}", *STUDENT.split(), *flags]),
        "review": lambda: review(given.programs, job),
    }
    found = {}
    for name, command in commands.items():
        say(f"{name} on {images:,} images")
        found[name] = command()
        say("  " + "; ".join(found[name].cells()))
    return found


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--images", type=int, nargs="+", default=[100_000, 1_000_000], help="the sizes of the data sets")
    parser.add_argument("--flags", default="", help="further flags for the job and its student")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="a new folder in which the runs and their logs stay")
    given = parser.parse_args()
    stop_once()
    rows = [["Images", "Command", "First step", "End", "Coordinator", "Largest worker", "All processes"], ["---"] * 7]
    with tempfile.TemporaryDirectory(prefix="bench-large-job-") as temporary:
        folder = Path(given.keep or temporary).resolve()
        folder.mkdir(exist_ok=not given.keep)
        os.environ["FINETUNE_CACHE_DIR"] = str(folder / "cache")
        weights = write_weights(given.programs, folder)
        # `--head soft` factorizes a matrix with a row for each feature of the tiny model, and one for the bias.
        with fake_gpus(given.programs, GPUS, FAKEGPU_IDENTITY_ROWS="129"):
            for images in given.images:
                found = measure(given, folder / str(images), images, weights)
                rows += [[f"{images:,}", name, *usage.cells()] for name, usage in found.items()]
    print("\n".join(f"| {' | '.join(row)} |" for row in rows))


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(str(error))
