"""Measures how often `coordinator predict` marks sound images, and how often it marks images with a mistake.

    python benchmarks/input_checks.py photo:photos ct:photos measured:scenes

Each argument is a kind and a folder of images, whose labels do not matter. `photo` and `measured` use the files as they
are, and the other kinds store photographs as such measurements. Needs NumPy, Pillow, tifffile and pydicom.
"""

import argparse
import json
import random
import shutil
import subprocess
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pydicom
import tifffile
from numpy.typing import NDArray
from PIL import Image

Array = NDArray[np.float32]

TRAINING = "--workers=1 --model=tiny --pretrained=none --image-size=32 --batch-norm=frozen --epochs=1"
TRAINING_IMAGES = (40, 100)
TEST_IMAGES = 250
MISTAKEN_IMAGES = 50
# A mistake is material if it changes the 8-bit levels that the model gets of some band by this much on average.
MATERIAL = 32

DEPTHS: dict[str, Callable[[Array], Array]] = {
    "2 more bits": lambda x: x * 4,
    "4 more bits": lambda x: x * 16,
    "2 fewer bits": lambda x: x // 4,
    "4 fewer bits": lambda x: x // 16,
}
ORDERS: dict[str, Callable[[Array], Array]] = {
    "reversed bands": lambda x: x[::-1],
    "rotated bands": lambda x: np.roll(x, 1, axis=0),
    "first and third band swapped": lambda x: x[[2, 1, 0, *range(3, len(x))]],
    "last two bands swapped": lambda x: x[[*range(len(x) - 2), -1, -2]],
}
COUNTS = DEPTHS | {"offset": lambda x: x + 1000, "unit": lambda x: x / 10_000}
MISTAKES: dict[str, dict[str, Callable[[Array], Array]]] = {
    "photo": {"reversed bands": ORDERS["reversed bands"], "unit": lambda x: x / 255, "4 fewer bits": lambda x: x // 16},
    "ct": {"offset": lambda x: x + 1024, "offset twice": lambda x: x - 1024, "unit": lambda x: (x + 1000) / 1400},
    "thermal": {"offset": lambda x: x + 273.15, "unit": lambda x: 1.8 * x + 32, "hundredths": lambda x: x * 100},
    "radiograph": DEPTHS,
    "fluorescence": COUNTS,
    "reflectance": COUNTS | ORDERS,
    "measured": COUNTS | ORDERS,
}


def read(kind: str, file: Path, noise: np.random.Generator) -> Array:
    """Returns the values of an image as `[bands, height, width]`."""
    if kind == "measured":
        readers = {".npy": np.load, ".dcm": lambda file: pydicom.dcmread(file).pixel_array}
        values = np.atleast_3d(readers.get(file.suffix, tifffile.imread)(file))
        return np.asarray(np.moveaxis(values, np.argmin(values.shape), 0), np.float32)
    rgb = np.asarray(Image.open(file).convert("RGB").resize((64, 64)), "float32").transpose(2, 0, 1)
    grey = rgb.mean(0, keepdims=True) / 255
    if kind == "thermal":
        return np.asarray(20 + 15 * grey + noise.normal(0, 2), np.float32)
    stored = {
        "photo": rgb,
        "ct": 1400 * grey - 1000,
        "radiograph": 4095 * grey,
        "fluorescence": noise.normal(100, 5, grey.shape) + 3000 * grey**4 * noise.lognormal(0, 0.4),
        "reflectance": 100 + 2000 * np.concatenate([rgb / 255, 1 - grey]),
    }
    return np.asarray(stored[kind].round(), np.float32)


def write_sound(kind: str, file: Path, values: Array, stem: Path) -> None:
    stem.parent.mkdir(parents=True, exist_ok=True)
    if kind in ("photo", "measured"):
        shutil.copy(file, stem.with_suffix(file.suffix))
    elif kind in ("ct", "radiograph"):
        data = pydicom.Dataset()
        data.SOPClassUID = pydicom.uid.SecondaryCaptureImageStorage
        intercept = -1024 if kind == "ct" else 0
        data.set_pixel_data((values[0] - intercept).astype("uint16"), "MONOCHROME2", 12)
        if kind == "ct":
            data.Modality, data.RescaleSlope, data.RescaleIntercept = "CT", 1, intercept
        data.save_as(stem.with_suffix(".dcm"), enforce_file_format=True)
    else:
        stored = values if kind == "thermal" else values.astype("uint16")
        tifffile.imwrite(stem.with_suffix(".tif"), stored, photometric="minisblack")


def write_mistaken(kind: str, values: Array, stem: Path) -> None:
    """The file declares nothing that would give the mistake away."""
    stem.parent.mkdir(parents=True, exist_ok=True)
    if kind == "photo":
        Image.fromarray(values.round().astype("uint8").transpose(1, 2, 0)).save(stem.with_suffix(".png"))
    else:
        np.save(stem.with_suffix(".npy"), values)


def levels(values: Array, run: Path) -> Array:
    with (run / "best.safetensors").open("rb") as file:
        metadata = json.loads(file.read(int.from_bytes(file.read(8), "little")))["__metadata__"]
    windows = [window.split(":") for window in metadata.get("intensity_range", "0:255").split(",")]
    low, high = np.array(windows, "float32").T[..., None, None]
    return np.asarray((255 * (values - low) / (high - low)).clip(0, 255), np.float32)


def measure(program: str, kind: str, folder: Path, seed: int, work: Path, counts: Counter[tuple[str, bool]]) -> None:
    """Counts the marked and the unmarked rows of each size of the training set, and of each mistake."""
    files = sorted(file for file in folder.rglob("*") if file.is_file())
    random.Random(seed).shuffle(files)
    noise = np.random.default_rng(seed)
    images = [(file, read(kind, file, noise)) for file in files[: max(TRAINING_IMAGES) + TEST_IMAGES]]
    tested = images[max(TRAINING_IMAGES) :]
    for number, (file, values) in enumerate(tested):
        write_sound(kind, file, values, work / "inputs/sound" / str(number))
    mistakes = {name: make for name, make in MISTAKES[kind].items() if name not in ORDERS or len(tested[0][1]) > 2}
    for name, make in mistakes.items():
        for number, (_, values) in enumerate(tested[:MISTAKEN_IMAGES]):
            write_mistaken(kind, make(values), work / "inputs" / name / str(number))
    for size in TRAINING_IMAGES:
        data, run = work / f"data{size}", work / f"run{size}"
        for part, chosen in ("train", images[:size]), ("val", tested[:4]):
            for number, (file, values) in enumerate(chosen):
                write_sound(kind, file, values, data / part / str(number % 2) / str(number))
        bands = [] if kind == "photo" else ["--bands=all"]
        train = [
            program,
            *TRAINING.split(),
            "--metrics-listen=127.0.0.1:0",
            *bands,
            f"--data={data}",
            f"--run-dir={run}",
        ]
        subprocess.run(train, check=True, capture_output=True)
        paths = "".join(f"{path}\n" for path in sorted(work.glob("inputs/*/*")))
        predict = [program, "predict", str(run), "-", "--json"]
        output = subprocess.run(predict, input=paths, check=True, capture_output=True, text=True).stdout
        for row in map(json.loads, output.splitlines()):
            path = Path(row["path"])
            name, values = path.parent.name, tested[int(path.stem)][1]
            if name == "sound":
                counts[f"sound, {size} training images", "warnings" in row] += 1
            elif abs(levels(mistakes[name](values), run) - levels(values, run)).mean((1, 2)).max() >= MATERIAL:
                counts[name, "warnings" in row] += 1


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("sets", nargs="+", metavar="KIND:FOLDER", help=f"KIND is one of {', '.join(MISTAKES)}")
    parser.add_argument("--coordinator", default="target/release/coordinator")
    parser.add_argument("--seeds", type=int, default=2, help="number of random training sets of each size")
    arguments = parser.parse_args()
    for argument in arguments.sets:
        kind, _, folder = argument.partition(":")
        counts: Counter[tuple[str, bool]] = Counter()
        for seed in range(arguments.seeds):
            with tempfile.TemporaryDirectory() as work:
                measure(arguments.coordinator, kind, Path(folder), seed, Path(work), counts)
        for name in sorted({name for name, _ in counts}):
            print(argument, name, counts[name, True], counts[name, True] + counts[name, False], sep="\t", flush=True)


if __name__ == "__main__":
    main()
