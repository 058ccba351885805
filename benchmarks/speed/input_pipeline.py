"""Compares the input pipeline with torchvision's DataLoader and Pillow, from JPEG files to normalised batches.

Both apply RandomResizedCrop(224) and a horizontal flip. The contenders take turns, and the tables show medians.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import torch  # type: ignore[import-not-found, unused-ignore]
from PIL import Image, ImageOps  # type: ignore[import-not-found, unused-ignore]
from torchvision import datasets, transforms  # type: ignore[import-not-found, import-untyped, unused-ignore]

SMALL, LARGE = (500, 375), (4000, 3000)
DRAFT = 256
Rates = dict[str, float]


def write_images(photos: list[Path], size: tuple[int, int], count: int, folder: Path) -> Path:
    """Fills two classes with about `count` links to the photos, scaled to `size`."""
    for label in "ab":
        (folder / label).mkdir(parents=True)
    for number, photo in enumerate(photos):
        first = folder / "a" / f"{number}.jpg"
        ImageOps.fit(Image.open(photo).convert("RGB"), size).save(first, quality=90)
        for copy in range(1, max(2, count // len(photos))):
            os.link(first, folder / "b" / f"{number}-{copy}.jpg")
    sizes = [file.stat().st_size for file in folder.glob("*/*")]
    print(f"\n{len(sizes)} files of {size[0]} x {size[1]} pixels and {statistics.mean(sizes) / 1000:.0f} kB")
    return folder


def pytorch(folder: Path, workers: int, draft: int = 0) -> float:
    """Returns the images per CPU second of one epoch, including the worker processes."""
    steps = [
        transforms.RandomResizedCrop(224),
        transforms.RandomHorizontalFlip(),
        transforms.ToTensor(),
        transforms.Normalize([0.485, 0.456, 0.406], [0.229, 0.224, 0.225]),
    ]

    def load(path: str) -> object:
        image = Image.open(path)
        image.draft("RGB", (draft, draft) if draft else None)
        return image.convert("RGB")

    images = datasets.ImageFolder(folder, transforms.Compose(steps), loader=load)

    def clock() -> float:
        return time.process_time() + os.times().children_user + os.times().children_system

    began = clock()
    count = sum(len(labels) for _, labels in torch.utils.data.DataLoader(images, 32, num_workers=workers))
    return count / (clock() - began)


def ours(programs: Path, folder: Path, threads: int, cache_mib: int = 0, preload: str = "", draft: int = 0) -> list[list[float]]:
    """Returns the images per CPU second and per second of each epoch. With a cache, there are two epochs."""
    command = [programs / "examples/pipeline", folder, threads, cache_mib, 2 if cache_mib else 1, draft]
    variables = {**os.environ, "OMP_NUM_THREADS": "1", "LD_PRELOAD": preload}
    lines = subprocess.check_output(list(map(str, command)), env=variables, text=True).splitlines()
    count = len(list(folder.glob("*/*")))
    return [[count / float(seconds) for seconds in line.split()] for line in lines]


def cpu_round(programs: Path, folder: Path, threads: int) -> Rates:
    filling, cached = ours(programs, folder, threads, cache_mib=1024)
    return {
        f"DataLoader, num_workers={threads}": pytorch(folder, threads),
        "finetune, no cache": ours(programs, folder, threads)[0][0],
        "DataLoader, num_workers=0": pytorch(folder, 0),
        "finetune, filling the cache": filling[0],
        "finetune, from the cache": cached[0],
        "DataLoader, Image.draft": pytorch(folder, 0, DRAFT),
        f"finetune, --jpeg-draft {DRAFT}": ours(programs, folder, threads, draft=DRAFT)[0][0],
    }


def latency_round(programs: Path, folder: Path, threads: int, library: str) -> Rates:
    cases = {"local files": "", "10 ms per file": library}
    return {name: ours(programs, folder, threads, preload=preload)[0][1] for name, preload in cases.items()}


def table(unit: str, measure: Callable[[], Rates], count: int) -> None:
    rounds = [measure() for _ in range(count)]
    print(f"\n| | {unit} | Ratio to the first row | Range of the ratio |\n|---|---|---|---|")
    for name in rounds[0]:
        rate = statistics.median(rates[name] for rates in rounds)
        ratios = sorted(rates[name] / next(iter(rates.values())) for rates in rounds)
        print(f"| {name} | {rate:.1f} | {statistics.median(ratios):.2f} | {ratios[0]:.2f} to {ratios[-1]:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("photos", type=Path, nargs="+", help="photographs of about 12 megapixels or more")
    parser.add_argument("--programs", type=Path, required=True)
    parser.add_argument("--only", choices=["small", "large", "latency"])
    parser.add_argument("--threads", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory() as scratch:
        for name, size, count in [("small", SMALL, 640), ("large", LARGE, 32), ("latency", SMALL, 1280)]:
            if args.only not in (None, name):
                continue
            case = (args.programs, write_images(args.photos, size, count, Path(scratch, name)), args.threads)
            if name == "latency":
                library, source = f"{scratch}/slow_files.so", Path(__file__).with_name("slow_files.c")
                subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
                table("Images/s", partial(latency_round, *case, library), args.rounds)
            else:
                table("Images per CPU second", partial(cpu_round, *case), args.rounds)


if __name__ == "__main__":
    main()
