"""Times `run.predict` on one image, after its first call, beside timm's forward pass of the same model.

`run.predict` also decodes, resizes and normalizes the image, whereas timm receives a finished tensor. They take turns,
because the speed of a shared machine changes within seconds. The weights are random, so nothing is downloaded.

    PYTHONPATH=python PATH="$PWD/target/release:$PATH" target/python-test/venv/bin/python benchmarks/speed/predict.py
"""

import argparse
import os
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median, quantiles

import finetune_rs as ft
import torch
from PIL import Image

# The turns that are not counted, because the worker starts and both programs generate kernels in them.
WARM_UP = 3
# Idle threads spin for a while, which would slow the other program.
PAUSE_SECONDS = 0.1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--models", nargs="+", default=["resnet18", "mobilenetv3_large_100", "convnext_tiny"])
    parser.add_argument("--size", type=int, default=224)
    parser.add_argument("--threads", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--rounds", type=int, default=30)
    options = parser.parse_args()
    torch.set_num_threads(options.threads)
    print("| Model | timm's forward pass, ms | `predict` on a 500×375 JPEG, ms (ratio) | On a PIL image, ms (ratio) |")
    print("|---|---|---|---|")
    for model in options.models:
        with tempfile.TemporaryDirectory() as folder:
            peer, *ours = measure(model, Path(folder), options)
        cells = " | ".join(compared(own, peer) for own in ours)
        print(f"| {model} | {median(peer):.1f} | {cells} |", flush=True)


def compared(own: Sequence[float], peer: Sequence[float]) -> str:
    """Returns our median time, and the median and the quartiles of its ratio to the peer's in the same turn."""
    low, middle, high = quantiles(ours / theirs for ours, theirs in zip(own, peer, strict=True))
    return f"{median(own):.1f} ({middle:.2f}, quartiles {low:.2f} to {high:.2f})"


def measure(model: str, folder: Path, options: argparse.Namespace) -> list[Sequence[float]]:
    """Returns the milliseconds in each turn of timm, of `predict` on a file, and of `predict` on a PIL image."""
    for number in range(10):
        photo = folder / "photos" / str(number % 2) / f"{number}.jpg"
        photo.parent.mkdir(parents=True, exist_ok=True)
        image = Image.frombytes("RGB", (64, 48), random.Random(number).randbytes(64 * 48 * 3)).resize((500, 375))
        image.save(photo, quality=90)
    run = ft.train(
        folder / "photos", model=model, pretrained="none", recipe="notebook", image_size=options.size, epochs=1,
        workers=1, device="cpu", run_dir=folder / "run", verbose=False,
    )
    network, batch = run.torch_model(), torch.randn(1, 3, options.size, options.size)
    calls: list[Callable[[], object]] = [
        lambda: network(batch),
        lambda: run.predict(photo, device="cpu", threads=options.threads),
        lambda: run.predict(image, device="cpu", threads=options.threads),
    ]
    with run, torch.inference_mode():
        turns = [list(map(milliseconds, calls)) for _ in range(WARM_UP + options.rounds)]
    return list(zip(*turns[WARM_UP:]))


def milliseconds(call: Callable[[], object]) -> float:
    time.sleep(PAUSE_SECONDS)
    began = time.perf_counter()
    call()
    return 1000 * (time.perf_counter() - began)


if __name__ == "__main__":
    main()
