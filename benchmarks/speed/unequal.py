"""`make bench-unequal`: two workers, one of which gets half of a processor.

Equal slices, balanced slices, and PyTorch's DDP: the time of a step with the same pair. Each rank has
one thread; a cgroup, which needs root, slows the second rank down.
"""

import argparse
import contextlib
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile

import commands
import machine
import order
from demo import demo_set
from tools import free_port
from tools.coordinator import Run, arguments, kill, lines

SCRIPTS = pathlib.Path(__file__).resolve().parent
PERIOD = 20_000  # Microseconds: shorter than a step, so that all steps are slowed down equally.
RATES = ",".join(f"{group}=1e-3" for group in ("stem", "layer1", "layer2", "layer3", "layer4", "fc"))
TIMEOUT = 1800


def settings():
    parser = arguments(__doc__)
    parser.add_argument("--python", help="a Python that has torch and torchvision, for PyTorch's figure")
    parser.add_argument("--data", type=pathlib.Path, help="folder with one folder of JPEGs per class")
    parser.add_argument("--limit", type=int, help="images of each class")
    parser.add_argument("--size", type=int, default=112)
    parser.add_argument("--epochs", type=int, default=6)
    parser.add_argument("--global-batch", type=int, default=64)
    parser.add_argument("--speed", type=float, default=0.5, help="of the slow rank")
    parser.add_argument("--rounds", type=int, default=1)
    given = parser.parse_args()
    if len(os.sched_getaffinity(0)) < 2:
        raise SystemExit("two ranks need two processors")
    given.data = (given.data or demo_set(given.programs)).resolve()
    return given


@contextlib.contextmanager
def groups(*speeds):
    """For each speed a file, into which a process writes its id to get so much of a processor."""
    first, second = pathlib.Path("/sys/fs/cgroup/cpu"), pathlib.Path("/sys/fs/cgroup")
    made = []
    try:
        for speed in speeds:
            group = (first if first.is_dir() else second) / f"bench-{os.getpid()}-{len(made)}"
            group.mkdir()
            made.append(group)
            # The quota counts on an idle machine, the weight beside other load.
            limits = {"cpu.cfs_period_us": PERIOD, "cpu.cfs_quota_us": int(PERIOD * speed),
                      "cpu.shares": int(1024 * speed)}
            if not first.is_dir():
                limits = {"cpu.max": f"{int(PERIOD * speed)} {PERIOD}", "cpu.weight": int(100 * speed)}
            for name, limit in limits.items():
                (group / name).write_text(str(limit))
        yield [group / "cgroup.procs" for group in made]
    finally:
        for group in made:
            group.rmdir()


def ranks(pair, folder, words, variables=lambda rank: {}):
    """Runs the two ranks of a job in these cgroups, to their end."""
    started = []
    try:
        for rank, group in enumerate(pair):
            with open(folder / f"rank-{rank}.txt", "w") as log:
                started.append(subprocess.Popen(
                    [str(word) for word in words], cwd=folder, env=os.environ | variables(rank), stdout=log, stderr=log,
                    preexec_fn=lambda group=group: group.write_text(str(os.getpid()))))
        codes = [process.wait(TIMEOUT) for process in started]
        if any(codes):
            raise SystemExit(f"exit codes {codes}")
    finally:
        for process in started:
            kill(process)


def ours(given, balance, pair, folder):
    """Seconds of a step in each epoch, and the slices after each change."""
    flags = {"workers": 2, "data": given.data, "pretrained": "none", "image-size": given.size, "epochs": given.epochs,
             "patience": given.epochs, "global-batch": given.global_batch, "batch-norm": "frozen", "balance": balance,
             "device": "cpu", "threads-per-worker": 1, "layer-lr": RATES, "split": "random", "metrics-linger": 0}
    if given.limit:
        flags["limit-per-class"] = given.limit
    with Run(given.programs, folder / "run", "--no-spawn", *(f"--{name}={word}" for name, word in flags.items())) as run:
        url = run.printed(r"worker --coordinator ([^\s`]+)")
        ranks(pair, folder, [given.programs / "worker", "--coordinator", url])
        run.ends()
    changes = [event["samples"] for event in lines(run.directory / "events.jsonl") if event["event"] == "rebalanced"]
    return [given.global_batch / epoch["images_per_second"] for epoch in lines(run.directory / "metrics.jsonl")], changes


def pytorch(given, pair, folder):
    """Seconds of a step in each epoch with DDP."""
    paths, _, classes = order.listed(given.data, given.limit)
    steps = len(order.steps(order.split(len(paths), 0.2, 42)[0], given.global_batch, 42, 1, 0, 2))
    weights = folder / "start.safetensors"
    subprocess.run([given.python, SCRIPTS / "start.py", weights, str(len(classes)), "42"], check=True)
    more = {"scripts": SCRIPTS, "patience": given.epochs, "seed": 42, "rates": RATES, "device": "cpu", "start": weights,
            "precision": "auto"}
    # As for one worker, so without torchrun, which would start both ranks in one cgroup.
    words = commands.command("tuned", 1, argparse.Namespace(**vars(given), **more), folder)
    common = {"WORLD_SIZE": "2", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": str(free_port()), "OMP_NUM_THREADS": "1"}
    ranks(pair, folder, words, lambda rank: common | {"RANK": str(rank), "LOCAL_RANK": str(rank)})
    events = lines(folder / "events.jsonl")
    return [event["train_seconds"] / steps for event in events if "train_seconds" in event], []


def main():
    given = settings()
    # The speeds of the ranks, and what trains on them.
    kinds = {"equal pair": ((1.0, 1.0), lambda *where: ours(given, "off", *where)),
             "slow rank, --balance off": ((1.0, given.speed), lambda *where: ours(given, "off", *where)),
             "slow rank, --balance auto": ((1.0, given.speed), lambda *where: ours(given, "auto", *where))}
    if given.python:
        kinds["slow rank, PyTorch DDP"] = ((1.0, given.speed), lambda *where: pytorch(given, *where))
    found = {kind: [] for kind in kinds}
    print(f"{given.size} px, batch {given.global_batch} over 2 ranks, the second at {given.speed:.0%} of a processor; "
          f"{machine.sentence(machine.describe(given.python or sys.executable, SCRIPTS))}")
    for number in range(given.rounds):
        for kind, (speeds, measure) in kinds.items():
            load = os.getloadavg()[0]
            with tempfile.TemporaryDirectory(prefix="bench-") as folder, groups(*speeds) as pair:
                seconds, changes = measure(pair, pathlib.Path(folder))
            # In the first epoch memory is taken and slices are equal; the slices of the second may follow noise.
            found[kind] += seconds[2:]
            listed = " ".join(f"{each:.3f}" for each in seconds)
            print(f"round {number + 1}, {kind}: a step took {listed} s by epoch; slices {changes or 'equal'}; "
                  f"load before {load:.1f}", flush=True)
    base = statistics.median(found["slow rank, --balance off"])
    for kind, seconds in found.items():
        median = statistics.median(seconds)
        print(f"{kind:>26}: {median:.3f} s a step ({min(seconds):.3f} to {max(seconds):.3f}), "
              f"{median / base:.2f} of equal slices")


if __name__ == "__main__":
    main()
