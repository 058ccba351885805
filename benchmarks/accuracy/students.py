"""`make bench-students`: distils the auto recipe's model into a file of 5 MB and 10 ms, and prints a row for each set.

The baseline has the student's settings and at least as many steps, but only the labels, with the recipe's label
smoothing. A run that has ended is not repeated.
"""

import csv
import json
import math
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import numpy as np  # type: ignore[import-not-found]
import onnxruntime  # type: ignore[import-not-found]
from PIL import Image  # type: ignore[import-not-found]
from stopwatch import Stopwatch
from tools import ROOT, run
from tools.coordinator import arguments
from unlabelled_sets import FURTHER_IMAGES, write_unlabelled

COMMON = ("--workers=1", "--threads-per-worker=1", "--precision=fp32")
LIMITS = ("--max-model-size=5", "--max-latency=10")
# The exit code of a run whose int8 file has lost too much on the validation set.
INT8_REFUSED = 4
HEADINGS = "Set|Teacher|Alone|Student|int8|Student − alone|px|MB|ms|CPU time"


def train(coordinator: Path, directory: Path, *flags: str) -> float:
    """Returns the CPU seconds of the run."""
    seconds = directory.with_suffix(".seconds")
    if not seconds.exists():
        shutil.rmtree(directory, ignore_errors=True)
        stopwatch = Stopwatch()
        with directory.with_suffix(".log").open("w") as log:
            command = [str(coordinator), f"--run-dir={directory}", *COMMON, *flags]
            code = subprocess.run(command, cwd=directory.parent, stdout=log, stderr=log, check=False).returncode
        if code not in (0, INT8_REFUSED) or not (directory / "test.json").exists():
            sys.exit(f"the run has failed; see {log.name}")
        seconds.write_text(str(stopwatch.read()[0]))
    return float(seconds.read_text())


def read_json(file: Path) -> Any:
    return json.loads(file.read_text())


def baseline_flags(teacher: Path, student: Path, data: Path) -> list[str]:
    """Also writes the teacher's split as a list."""
    split, listing = read_json(teacher / "split.json"), student.with_name("split.csv")
    rows = [(data / path, path.split("/")[1], part) for part in ("train", "validation", "test") for path in split[part]]
    with listing.open("w", newline="") as file:
        csv.writer(file).writerows([("path", "label", "split"), *rows])
    settings = tomllib.loads((student / "config.toml").read_text())
    steps = [math.ceil(len(read_json(each / "split.json")["train"]) / 32) for each in (student, teacher)]
    ratio = steps[0] / steps[1]
    epochs = math.ceil(settings["epochs"] * ratio)
    for key in ("teacher", "unlabelled", "max-model-size", "max-latency", "label-smoothing"):
        del settings[key]
    settings |= {"data": listing, "epochs": epochs, "patience": epochs, "warmup-epochs": round(ratio)}
    settings["early-stopping-start"] = epochs - epochs // 5
    return [f"--{key}={json.dumps(value) if isinstance(value, bool) else value}" for key, value in settings.items()]


def hits(model: Path, data: Path) -> np.ndarray:
    """Returns 100 for each test image that an ONNX file classifies correctly, and 0 for the others."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    session = onnxruntime.InferenceSession(model, options)

    def is_correct(file: Path) -> bool:
        pixels = np.asarray(Image.open(file).convert("RGB"))[None]
        return bool(session.run(["class"], {"images": pixels})[0][0] == file.parent.name)

    return 100 * np.array([is_correct(file) for file in sorted(data.glob("test/*/*"))])


def measure(coordinator: Path, data: Path, unlabelled: Path, folder: Path) -> list[str]:
    teacher, student, alone = (folder / name for name in ("teacher", "student", "alone"))
    teacher_seconds = train(coordinator, teacher, f"--data={data}", "--recipe=auto")
    seconds = train(coordinator, student, f"--teacher={teacher}", f"--unlabelled={unlabelled}", *LIMITS)
    train(coordinator, alone, *baseline_flags(teacher, student, data))
    for each in (student, alone):
        run(coordinator, "export", each, "--force")
    file, remark = student / "model-int8.onnx", ""
    if not file.exists():
        file, remark = folder / "refused.onnx", ", refused"
        command = ["export", str(student), "--int8", "--int8-mode=weights", "--force", f"--output={file}"]
        subprocess.run([str(coordinator), *command], capture_output=True, check=False)
    results = [hits(model, data) for model in (alone / "model.onnx", student / "model.onnx", file)]
    gain = results[1] - results[0]
    return [
        f"{100 * read_json(teacher / 'test.json')['test_accuracy']:.1f}",
        *(f"{each.mean():.1f}" for each in results[:2]),
        f"{results[2].mean():.1f}{remark}",
        f"{gain.mean():+.1f} ± {gain.std() / math.sqrt(len(gain)):.1f}",
        str(tomllib.loads((student / "config.toml").read_text())["image-size"]),
        f"{file.stat().st_size / 1e6:.1f}",
        f"{1e3 * read_json(student / 'trade-off.json')['models'][-1]['latency']['seconds']:.1f}",
        f"{seconds / teacher_seconds:.1f}",
    ]


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--sources", type=Path, default="data", metavar="DIR", help="has the repositories of sets.py")
    parser.add_argument("--weights", type=Path, default="data/weights", metavar="DIR", help="has pretrained weights")
    parser.add_argument("--state", type=Path, default=ROOT / "target/recipes", metavar="DIR")
    parser.add_argument("--sets", nargs="+", choices=FURTHER_IMAGES, default=list(FURTHER_IMAGES))
    given = parser.parse_args()
    os.environ["FINETUNE_PYTHON"] = sys.executable
    state = given.state.resolve()
    print(f"| {HEADINGS.replace('|', ' | ')} |\n{'|---' * len(HEADINGS.split('|'))}|")
    for name in given.sets:
        unlabelled, folder = write_unlabelled(name, given.sources, state), state / "students" / name
        if not (folder / "data").exists():
            (folder / "data").mkdir(parents=True)
            (folder / "data/weights").symlink_to(given.weights.resolve())
        cells = measure(given.programs / "coordinator", state / name, unlabelled, folder)
        print(f"| {' | '.join([name, *cells])} |", flush=True)


if __name__ == "__main__":
    main()
