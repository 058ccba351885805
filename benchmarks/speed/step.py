"""Compares a training step of all layers with tuned PyTorch: timm, channels_last, autocast and fused AdamW.

The two programs take turns after every step, because the speed of a shared machine changes within seconds. With `peer`
as its first argument, this script is the counterpart of worker/examples/step.rs.
"""

import argparse
import json
import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median

CASES = [f"{model}:224:32" for model in ("resnet18", "resnet50", "convnext_tiny", "vit_small_patch14_dinov2",
                                         "efficientnet_b0", "mobilenetv3_large_100")]
# These two are those of the example.
CLASSES = 102
RATE = 1e-5
# The turns that are not counted, because the programs allocate memory and generate kernels in them.
WARM_UP = 2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, required=True, help="the folder that contains examples/step")
    parser.add_argument("--cases", nargs="+", default=CASES, metavar="MODEL:PIXELS:BATCH",
                        help="a rectangle such as 64x256 is compared with finetune on a square of its area")
    has_bf16 = "avx512_bf16" in Path("/proc/cpuinfo").read_text()
    parser.add_argument("--precision", choices=["bf16", "fp32"], default="bf16" if has_bf16 else "fp32")
    parser.add_argument("--threads", default="1")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--clock", choices=["wall", "cpu"], default="wall", help="cpu is for one thread on a busy machine")
    parser.add_argument("--result", type=Path, help="a JSON file for the seconds of each turn")
    options = parser.parse_args()
    results = []
    print("| Model | Pixels | Batch | Tuned PyTorch or the square, images/s | finetune, images/s | Ratio (range) |")
    print("|---|---|---|---|---|---|")
    for case in options.cases:
        model, size, batch = case.split(":")
        ours_on = partial(example, options, model, batch)
        height, _, width = size.partition("x")
        script = [sys.executable, __file__, "peer", model, options.precision, batch, size, options.threads]
        rival = ours_on(str(math.isqrt(int(height) * int(width)))) if width else script
        with started(rival, options.clock) as peer, started(ours_on(size), options.clock) as ours:
            turns = [(peer(), ours()) for _ in range(WARM_UP + options.rounds)][WARM_UP:]
        rates = " | ".join(f"{int(batch) / median(column):.1f}" for column in zip(*turns))
        ratios = [theirs / own for theirs, own in turns]
        spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {model} | {size} | {batch} | {rates} | {spread} |", flush=True)
        seconds = [[round(each, 4) for each in turn] for turn in turns]
        results.append({"case": case, "precision": options.precision, "threads": options.threads, "seconds": seconds})
    if options.result:
        options.result.write_text(json.dumps(results) + "\n")


def example(options: argparse.Namespace, model: str, batch: str, size: str) -> list[str]:
    program = str(options.programs / "examples/step")
    return [program, batch, size, options.threads, "0", "cpu", options.precision, model]


@contextmanager
def started(command: list[str], clock: str) -> Iterator[Callable[[], float]]:
    """Starts a program, and yields a function that runs one step and returns its seconds."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def now() -> float:
            return cpu_seconds(process.pid) if clock == "cpu" else time.perf_counter()

        def step() -> float:
            assert process.stdin and process.stdout
            process.send_signal(signal.SIGCONT)
            began = now()
            print(file=process.stdin, flush=True)
            if not process.stdout.readline():
                raise subprocess.CalledProcessError(process.wait(), command)
            # Idle threads spin for a while, which would slow the other program.
            process.send_signal(signal.SIGSTOP)
            return now() - began

        try:
            yield step
        finally:
            process.kill()


def cpu_seconds(pid: int) -> float:
    """Returns the user and system time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def train(model: str, precision: str, batch: int, size: int, threads: int) -> None:
    """Runs one step on random images for each line of standard input, and prints its loss."""
    import timm  # type: ignore[import-not-found, unused-ignore]
    import torch  # type: ignore[import-not-found, unused-ignore]

    torch.manual_seed(1)
    torch.set_num_threads(threads)
    sized = {"img_size": size} if model.startswith("vit") else {}
    network = timm.create_model(model, num_classes=CLASSES, **sized).to(memory_format=torch.channels_last)
    optimizer = torch.optim.AdamW(network.parameters(), RATE, weight_decay=0.05, fused=True)
    images = torch.randn(batch, size, size, 3).permute(0, 3, 1, 2)
    labels = torch.randint(CLASSES, (batch,))
    for _ in sys.stdin:
        optimizer.zero_grad()
        with torch.autocast("cpu", torch.bfloat16, enabled=precision == "bf16"):
            loss = torch.nn.functional.cross_entropy(network(images), labels)
        loss.backward()
        optimizer.step()
        print(loss.item(), flush=True)


if __name__ == "__main__":
    if sys.argv[1:2] == ["peer"]:
        train(sys.argv[2], sys.argv[3], *map(int, sys.argv[4:]))
    else:
        main()
