"""Times the commands and the Python calls beside their fastest peers, which interface_peers.py has.

A command is timed as a whole process, and a Python call after its first one. The two programs take turns, because the
speed of a shared machine changes within seconds. The images are generated, and the model is a pretrained ResNet18.
"""

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import geometric_mean, median

import finetune_rs as ft
import interface_peers as peers
import numpy
from PIL import ExifTags, Image

CLASSES = 4
# Idle threads spin for a while, which would slow the other program.
PAUSE_SECONDS = 0.1
# A Python call is so short that each round repeats it.
CALLS_PER_ROUND = 5
# The orientation of a phone's portrait.
ROTATED = 6


@dataclass
class Case:
    name: str
    peer: str
    theirs: Callable[[], object]
    ours: Callable[[], object]
    repeats: int = 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--weights", type=Path, required=True, help="the file of timm's resnet18")
    parser.add_argument("--only", default="", help="a part of the names of the cases to run")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--result", type=Path, help="a JSON file for the seconds of each turn")
    options = parser.parse_args()
    print("| Case | Peer | Its seconds | finetune's seconds | Ratio (range) |\n|---|---|---|---|---|")
    results, medians = [], []
    with tempfile.TemporaryDirectory() as folder:
        for case in cases(Path(folder), options.weights.resolve()):
            if options.only not in case.name:
                continue
            if case.repeats > 1:
                case.theirs(), case.ours()
            turns = [(seconds(case.theirs), seconds(case.ours)) for _ in range(options.rounds * case.repeats)]
            ratios = [theirs / ours for theirs, ours in turns]
            times = " | ".join(f"{median(column):.3g}" for column in zip(*turns, strict=True))
            spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            print(f"| {case.name} | {case.peer} | {times} | {spread} |", flush=True)
            results.append({"case": case.name, "peer": case.peer, "seconds": turns})
            medians.append(median(ratios))
    print(f"\nThe geometric mean of the ratios is {geometric_mean(medians):.2f}.")
    if options.result:
        options.result.write_text(json.dumps(results) + "\n")


def cases(folder: Path, weights: Path) -> Iterator[Case]:
    """Generates the images and a model, and yields what to time."""
    plain = generate(folder / "plain", 128, (500, 375), "jpg")
    photos = generate(folder / "photos", 32, (4000, 3000), "jpg", ROTATED)
    tiny = generate(folder / "tiny", 5000, (32, 32), "png")
    sets = {"128 JPEGs": (plain, 224), "5,000 PNGs of 32 px": (tiny, 32), "32 rotated photos": (photos, 224)}
    probe = ["--model", "resnet18", "--pretrained", weights, "--recipe", "probe"]
    runs = {size: folder / f"run-{size}" for size in (224, 32)}
    for data, size in [(plain, 224), (tiny, 32)]:
        ours("train", "--data", data, *probe, "--image-size", size, "--run-dir", runs[size])
        ours("export", runs[size], "--raw", "--output", runs[size].with_suffix(".onnx"))
    onnx, one, out = runs[224].with_suffix(".onnx"), next(plain.glob("*/*")), folder / "out"

    def command(name: str, peer: str, theirs: list[object], *words: object) -> Case:
        return Case(name, peer, partial(run, sys.executable, peers.__file__, *theirs), partial(ours, *words))

    def train(*words: object) -> None:
        with tempfile.TemporaryDirectory(dir=folder) as fresh:
            ours("train", *words, "--run-dir", Path(fresh, "run"))

    yield command("`predict`, one JPEG", "ONNX Runtime", ["predict", onnx, one, 224], "predict", runs[224], one)
    for name, (data, size) in sets.items():
        predict = ["predict", runs[size].with_suffix(".onnx"), data, size]
        yield command(f"`predict`, {name}", "ONNX Runtime", predict, "predict", runs[size], data)
        yield command(f"`embed`, {name}", "ONNX Runtime", predict, "embed", runs[size], data, "--force", "-o", f"{out}.npy")
        fit = partial(run, sys.executable, peers.__file__, "probe", weights, data, size)
        own = partial(train, "--data", data, *probe, "--image-size", size)
        yield Case(f"linear probe, {name}", "timm, scikit-learn", fit, own)
        if data != photos:
            folds = ["folds", weights, data, size]
            words = [data, "--images", *probe[:4], "--image-size", size]
            yield command(f"`check --images`, {name}", "timm, scikit-learn", folds, "check", *words)
    export = ["export", runs[224], "--force", "--output", f"{out}.onnx"]
    yield command("`export`", "torch.onnx", ["export", weights, f"{out}.onnx"], *export)
    yield command("`export --int8`", "ONNX Runtime", ["quantize", onnx, plain, f"{out}.onnx"], *export, "--int8")
    with ft.Run(runs[224]) as trained:
        yield from calls(trained, peers.Model(onnx, 224), one, next(photos.glob("*/*")))


def calls(trained: ft.Run, peer: peers.Model, small: Path, photo: Path) -> Iterator[Case]:
    array = numpy.asarray(Image.open(photo))
    inputs: dict[str, Callable[[], Path | Image.Image | peers.Array]] = {
        "one JPEG": lambda: small,
        "a rotated photo": lambda: photo,
        "that photo in PIL": lambda: Image.open(photo),
        "that photo as an array": lambda: array,
    }

    def call(function: Callable[..., object], image: Callable[[], object]) -> Callable[[], object]:
        return lambda: function(image())

    for name, image in inputs.items():
        yield Case(f"`Run.predict`, {name}", "ONNX Runtime", call(peer.one, image), call(trained.predict, image), CALLS_PER_ROUND)
    yield Case("`Run.embed`, one JPEG", "ONNX Runtime", partial(peer.one, small), partial(trained.embed, small), CALLS_PER_ROUND)


def generate(folder: Path, count: int, size: tuple[int, int], extension: str, orientation: int = 1) -> Path:
    """Writes class folders of smooth noise, whose classes differ in their brightness."""
    exif = Image.Exif()
    exif[ExifTags.Base.Orientation] = orientation
    for number in range(count):
        label, coarse = number % CLASSES, (max(size[0] // 16, 8), max(size[1] // 16, 8))
        noise = Image.frombytes("RGB", coarse, random.Random(number).randbytes(3 * coarse[0] * coarse[1]))
        image = Image.blend(noise, Image.new("RGB", coarse, (80 * label,) * 3), 0.3).resize(size, Image.Resampling.BILINEAR)
        (folder / str(label)).mkdir(parents=True, exist_ok=True)
        image.save(folder / str(label) / f"{number}.{extension}", quality=90, exif=exif)
    return folder


def run(*words: object) -> None:
    """Runs a program with an empty cache, in which it cannot find the features of an earlier round."""
    with tempfile.TemporaryDirectory() as cache:
        variables = os.environ | {"XDG_CACHE_HOME": cache, "FINETUNE_CACHE_DIR": cache, "FINETUNE_PYTHON": sys.executable}
        done = subprocess.run([str(word) for word in words], check=False, capture_output=True, text=True, env=variables)
    if done.returncode:
        sys.exit(f"{done.args} failed:\n{done.stderr}")


def ours(*words: object) -> None:
    run("coordinator", *words)


def seconds(call: Callable[[], object]) -> float:
    time.sleep(PAUSE_SECONDS)
    began = time.perf_counter()
    call()
    return round(time.perf_counter() - began, 4)


if __name__ == "__main__":
    main()
