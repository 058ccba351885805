"""Measures what a GPU would wait for: the host's work in a run on the fake GPU, whose kernels take no time.

The peers are PyTorch's DataLoader and torch.save, and with --baseline the programs of another revision. All take
turns in each round.
"""

import json
import os
import re
import resource
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any

import host_peers
from tools import Failed, say, until
from tools.coordinator import Run, arguments, family, lines
from tools.fake_gpu import fake_gpus

JOB = ["--workers=1", "--device=cuda", "--recipe=notebook", "--metrics-linger=0"]
# The transforms of `--recipe auto`.
AUGMENTED = ["--augment=standard", "--crop-scale=0.6", "--affine-degrees=15"]
ON_DEVICE = [*AUGMENTED, "--augment-on=device"]
# The ways in which batches reach the GPU, with the flags and the epochs of each. Streaming keeps images on the host.
PIPELINES = {
    "plain": ([], 8),
    "host": (AUGMENTED, 4),
    "device": (ON_DEVICE, 8),
    "uploaded": ([*ON_DEVICE, "--streaming=on"], 5),
}
# These epochs also copy images to the GPU, capture CUDA graphs and save the best weights.
WARM_UP = 2
CHECKPOINTS = 5

Figures = dict[str, float]


def cpu_seconds(pids: list[int]) -> float:
    """Returns the CPU time of these running processes so far."""
    fields = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids]
    return sum(int(field[11]) + int(field[12]) for field in fields) / os.sysconf("SC_CLK_TCK")


def cpu_seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@dataclass
class Bench:
    programs: Path
    data: Path
    weights: Path

    def classes(self) -> int:
        return sum(path.is_dir() for path in self.data.iterdir())

    def start(self, folder: str, *flags: object) -> Run:
        return Run(self.programs, Path(folder, "run"), *JOB, f"--data={self.data}", *flags)

    def epochs(self, pipeline: str) -> Figures:
        """Returns the CPU seconds of an epoch with its validation and its checkpoint, and those of the rest of the job."""
        flags, epochs = PIPELINES[pipeline]
        before = cpu_seconds_of_children()
        with (
            tempfile.TemporaryDirectory() as folder,
            self.start(folder, *flags, f"--pretrained={self.weights}", f"--epochs={epochs}", "--patience=99") as job,
        ):
            def wait_for(epoch: int) -> None:
                metrics = job.directory / "metrics.jsonl"
                while not metrics.exists() or metrics.read_text().count("\n") < epoch:
                    if job.process.poll() is not None:
                        raise Failed(job.log.read_text())
                    time.sleep(0.02)

            wait_for(WARM_UP)
            pids = family(job.process.pid)
            warm = cpu_seconds(pids)
            wait_for(epochs)
            epoch = (cpu_seconds(pids) - warm) / (epochs - WARM_UP)
            job.ends()
            elapsed = time.time() - job.began
            steady = median(each["seconds"]["total"] for each in lines(job.directory / "metrics.jsonl")[WARM_UP:])
            images = len(json.loads((job.directory / "split.json").read_text())["train"])
        rest = cpu_seconds_of_children() - before - epochs * epoch
        return {"epoch": epoch, "rest": rest, "rest_elapsed": elapsed - epochs * steady, "images": images}

    def checkpoint(self) -> Figures:
        """Returns the size of a checkpoint of ConvNeXt-T, and the median seconds from its snapshot until it is durable.

        The epochs are much shorter than that, so each checkpoint begins when the one before it has ended.
        """
        short = ["--model=convnext_tiny", "--pretrained=none", "--limit-per-class=2", "--image-size=32"]
        endless = ["--epochs=10000", "--patience=10000"]
        with tempfile.TemporaryDirectory() as folder, self.start(folder, *short, *endless) as job:
            def enough() -> list[dict[str, Any]] | None:
                found = [event for event in lines(job.directory / "events.jsonl") if event["event"] == "checkpoint"]
                return found if len(found) > CHECKPOINTS else None

            written = until(f"checkpoints in {job.directory}", 600, enough)
        times = [datetime.fromisoformat(event["time"]).timestamp() for event in written]
        return {"seconds": median(later - earlier for earlier, later in pairwise(times)), "bytes": written[0]["bytes"]}

    def step(self, pipeline: str) -> Figures:
        """Returns the kernel launches of a typical step of 128 images, and the bytes that it copies to the GPU."""
        few = ["--pretrained=none", f"--limit-per-class={2000 // self.classes() + 2}", "--epochs=1"]
        with tempfile.TemporaryDirectory() as folder, fake_gpus(self.programs, FAKEGPU_TRACE="1") as traces:
            with self.start(folder, *PIPELINES[pipeline][0], *few) as job:
                job.ends()
            trace = "".join(file.read_text() for file in traces.glob("trace.*"))
        # Each step has one addcmul, which normalizes its images.
        steps = [step for step in trace.split("addcmul") if "launch graph" in step]
        uploaded = [sum(map(int, re.findall(r"copy to device, (\d+) bytes", step))) for step in steps]
        return {"launches": median(step.count(": launch ") for step in steps), "bytes": median(uploaded)}


def one_round(ours: Bench, baseline: Bench | None) -> dict[str, Figures]:
    def on_fake_gpu(measure: Callable[..., Figures], *given: str) -> Figures:
        with fake_gpus(ours.programs):
            return measure(*given)

    found = {}
    for pipeline, (flags, _) in PIPELINES.items():
        found[pipeline] = on_fake_gpu(ours.epochs, pipeline)
        if baseline and "--augment-on=device" not in flags:
            found[f"baseline {pipeline}"] = on_fake_gpu(baseline.epochs, pipeline)
    found["DataLoader"] = {"epoch": host_peers.loader_seconds_per_image(ours.data) * found["host"]["images"]}
    found["checkpoint"] = on_fake_gpu(ours.checkpoint)
    if baseline:
        found["baseline checkpoint"] = on_fake_gpu(baseline.checkpoint)
    with tempfile.TemporaryDirectory() as folder:
        seconds = host_peers.save_seconds("convnext_tiny", ours.classes(), Path(folder), CHECKPOINTS)
    found["torch.save"] = {"seconds": median(seconds)}
    return found


def main() -> None:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = arguments(__doc__)
    parser.add_argument("--data", type=path, required=True, metavar="DIR", help="class folders of photographs")
    parser.add_argument("--weights", type=path, required=True, metavar="FILE", help="those of ResNet18")
    parser.add_argument("--baseline", type=path, metavar="DIR", help="the programs of another revision")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--result", type=path, metavar="FILE", help="receives the figures of each round")
    given = parser.parse_args()
    ours = Bench(given.programs, given.data, given.weights)
    baseline = given.baseline and Bench(given.baseline, given.data, given.weights)
    rounds = []
    for number in range(given.rounds):
        say(f"round {number + 1} of {given.rounds}")
        rounds.append(one_round(ours, baseline))
    steps = {pipeline: ours.step(pipeline) for pipeline in PIPELINES}
    if given.result:
        given.result.write_text(json.dumps({"steps": steps, "rounds": rounds}) + "\n")
    for name in rounds[0]:
        for figure in rounds[0][name]:
            values = sorted(each[name][figure] for each in rounds)
            print(f"{name}, {figure}: {median(values):.4g} ({values[0]:.4g} to {values[-1]:.4g})")
    for pipeline, counts in steps.items():
        print(f"{pipeline}, a step: {counts['launches']:.0f} launches, {counts['bytes']:.0f} bytes to the GPU")


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(str(error))
