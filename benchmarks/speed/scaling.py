"""`make bench-scaling`: times fine-tuning jobs on one machine and on two, beside PyTorch's DistributedDataParallel.
The notebook's job has long steps, and the other two have short ones, in which the cost per parameter shows.

On a small data set, our setups train for the same steps on the same global batch, so they reach the same loss up to
rounding. The peer has the same hyperparameters, but its own split and order of images. Each round has another seed.
Two independent jobs are the ceiling, which is below 2 if the processors share a core or its caches.
"""

import argparse
import json
import os
import re
import secrets
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from statistics import mean, median

from network import LINK, Machine, two_machines
from tools import ROOT, Failed, need, say, stop_once
from tools.coordinator import arguments, kill, lines

# With these settings, the only trial of the recipe is its pilot. It still chooses for the network.
AUTO = "--recipe=auto --candidates=1 --head=random --augment=none"
# The peer has one learning rate for all layers. With the recipe's decay, four epochs would end at a higher loss.
AUTO += " --layer-decay=1"
COMMON = "--no-spawn --listen=0.0.0.0:7000 --device=cpu --precision=fp32 --metrics-linger=0 --run-dir=run"


@dataclass(frozen=True)
class Job:
    # timm's name of the backbone and its weights.
    weights: str
    epochs: int
    # The flags of both programs, and those of the coordinator alone.
    shared: str
    own: str


JOBS = {
    "notebook": Job("resnet18.tv_in1k", 2, "--image-size=224 --batch-size=128 --lr=notebook", "--recipe=notebook"),
    "resnet18": Job("resnet18.tv_in1k", 4, "--image-size=64 --lr=1e-3", AUTO),
    "convnext_tiny": Job("convnext_tiny.fb_in22k", 4, "--image-size=64 --lr=3e-4", AUTO),
}


@dataclass(frozen=True)
class Setup:
    title: str
    # The machines of each job. The first also has its coordinator.
    jobs: tuple[tuple[int, ...], ...] = ((0, 1),)
    megabits: int | None = None


ONE = Setup("one machine", ((0,),))
CEILING = Setup("two independent jobs", ((0,), (1,)))
GIGABIT = Setup("1 Gbit/s", megabits=1000)
SETUPS = (ONE, CEILING, Setup("unlimited link"), GIGABIT, Setup("100 Mbit/s", megabits=100))


@dataclass(frozen=True)
class Result:
    # From the first step to the end of the last validation, and from the start of the job to its end.
    training: float
    whole: float
    validation_loss: float
    test_accuracy: float
    choice: str
    printed_speed_up: float | None = None


# A function that starts a job on some machines, and returns the process whose end is that of the job.
Start = Callable[[list[Machine], ExitStack], subprocess.Popen[bytes]]


def start_ours(
    flags: list[str], given: argparse.Namespace, machines: list[Machine], stack: ExitStack
) -> subprocess.Popen[bytes]:
    """Starts a coordinator and a worker on each machine. All machines have the images and the weights."""
    host = machines[0]
    token = host.home / "token"
    token.touch(mode=0o600)
    token.write_text(secrets.token_hex())
    for machine in machines:
        (machine.home / "data").mkdir()
        (machine.home / "data/weights").symlink_to(given.weights)
    own = [f"--workers={len(machines)}", f"--token-file={token}", *shlex.split(f"{COMMON} {given.flags}")]
    coordinator = host.start("job", given.programs / "coordinator", *flags, *own)
    stack.callback(kill, coordinator)
    for machine in machines:
        own = [f"--coordinator=http://{host.address}:7000", f"--token-file={token}"]
        stack.callback(kill, machine.start("worker", given.programs / "worker", *own))
    return coordinator


def read_ours(home: Path, whole: float) -> Result:
    epochs, settings = lines(home / "run/metrics.jsonl"), (home / "run/config.toml").read_text()
    training = epochs[-1]["run_seconds"] - epochs[0]["run_seconds"] + epochs[0]["seconds"]["total"]
    printed = re.findall(r"  speed-up  .*? ([\d.]+) times", (home / "job.log").read_text())
    return Result(
        training, whole, min(epoch["validation_loss"] for epoch in epochs),
        json.loads((home / "run/test.json").read_text())["test_accuracy"],
        next((choice for choice in ("one-machine", "bf16") if f'"{choice}"' in settings), "fp32"),
        float(printed[0]) if printed else None,
    )  # fmt: skip


def start_peer(flags: list[str], machines: list[Machine], stack: ExitStack) -> subprocess.Popen[bytes]:
    ranks = []
    for rank, machine in enumerate(machines):
        place = [f"--rank={rank}", f"--world-size={len(machines)}", f"--address={machines[0].address}"]
        command = ["env", f"GLOO_SOCKET_IFNAME={LINK}", sys.executable, str(Path(__file__).with_name("scaling_ddp.py"))]
        ranks.append(machine.start("job", *command, *flags, *place))
        stack.callback(kill, ranks[-1])
    return ranks[0]


def read_peer(home: Path, whole: float) -> Result:
    """The time that the peer takes to find its fastest exchange does not count against it."""
    result = json.loads((home / "result.json").read_text())
    return Result(whole=whole - result.pop("tuning"), **result)


def measure(setup: Setup, start: Start, read: Callable[[Path, float], Result]) -> Result:
    """Returns the result of the setup's first job."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-scaling-")))
        machines = stack.enter_context(two_machines(folder, setup.megabits))
        began = time.monotonic()
        jobs = [start([machines[place] for place in places], stack) for places in setup.jobs]
        for job, places in zip(jobs, setup.jobs, strict=True):
            if code := job.wait():
                raise Failed(f"{setup.title}: exit code {code}\n{(machines[places[0]].home / 'job.log').read_text()}")
        return read(machines[0].home, time.monotonic() - began)


def one_round(name: str, seed: int, given: argparse.Namespace) -> dict[str, Result]:
    """Measures each setup once. Successive rounds go through them in opposite directions."""
    job = JOBS[name]
    shared = [f"--data={given.data}", f"--model={job.weights.split('.')[0]}", *job.shared.split()]
    shared += [f"--epochs={given.epochs or job.epochs}", f"--seed={seed}"]
    flags = [*shared, *job.own.split()]
    peer = [*shared, f"--weights={given.weights / job.weights}.safetensors"]
    runs = {
        setup.title: partial(measure, setup, partial(start_ours, flags, given), read_ours)
        for setup in SETUPS if setup == ONE or setup.title in given.setups
    } | {
        f"PyTorch, {setup.title}": partial(measure, setup, partial(start_peer, peer), read_peer)
        for setup in SETUPS if setup.title in given.peer
    }  # fmt: skip
    results = {}
    for title in list(runs)[:: -1 if seed % 2 else 1]:
        results[title] = runs[title]()
        say(f"{name}, seed {seed}, {title}: {json.dumps(asdict(results[title]))}")
    return {title: results[title] for title in runs}


def spread(values: list[float], digits: int) -> str:
    return f"{median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def row(title: str, rounds: list[dict[str, Result]]) -> list[str]:
    """Compares a setup with our job on one machine in the same round."""
    own, jobs = [results[title] for results in rounds], 2 if title == CEILING.title else 1
    printed = [result.printed_speed_up for result in own if result.printed_speed_up]
    return [
        title,
        " or ".join(sorted({result.choice for result in own})),
        f"{median(result.training for result in own):.1f}",
        spread([jobs * results[ONE.title].training / results[title].training for results in rounds], 2),
        f"{median(printed):.2f}" if printed else "–",
        f"{median(jobs * results[ONE.title].whole / results[title].whole for results in rounds):.2f}",
        f"{mean(result.validation_loss for result in own):.3f}",
        f"{100 * mean(result.test_accuracy for result in own):.1f}",
    ]


def absolute(text: str) -> Path:
    return Path(text).resolve()


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--data", type=absolute, required=True, metavar="DIR", help="has train/ and test/")
    parser.add_argument("--weights", type=absolute, default=ROOT / "data/weights", metavar="DIR")
    parser.add_argument("--jobs", "--models", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--epochs", type=int, help="default: 2 for the notebook's job, and 4 for the others")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--flags", default="", help="further flags of the coordinator")
    others = [setup.title for setup in SETUPS if setup != ONE]
    parser.add_argument("--setups", nargs="*", choices=others, default=others, help="what to compare with one machine")
    titles = [setup.title for setup in SETUPS if setup != CEILING]
    parser.add_argument("--peer", nargs="*", choices=titles, default=[GIGABIT.title], help="the setups of PyTorch")
    parser.add_argument("--result", type=Path, metavar="FILE", help="receives the figures of each round")
    given = parser.parse_args()
    need({"ip": "iproute2", "tc": "iproute2", "taskset": "util-linux"})
    if os.geteuid() != 0 or len(os.sched_getaffinity(0)) < 2:
        parser.error("it needs root, for network namespaces, and two processors")
    stop_once()
    rounds = [{name: one_round(name, seed, given) for name in given.jobs} for seed in range(given.rounds)]
    if given.result:
        given.result.write_text(json.dumps(rounds, default=asdict) + "\n")
    for name in given.jobs:
        header = [name, "Exchange", "Training, s", "Speed-up", "Printed", "Whole job", "Loss", "Test accuracy"]
        rows = [row(title, [results[name] for results in rounds]) for title in rounds[0][name]]
        print("", *(f"| {' | '.join(cells)} |" for cells in [header, ["---"] * len(header), *rows]), sep="\n")


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))
