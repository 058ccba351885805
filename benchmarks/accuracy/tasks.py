"""`make tasks`: the test mAP or MAE and the CPU time of `--recipe auto` beside two timm scripts, on multi-label and
regression data. Prints a Markdown table. Results that are in the state folder are not measured again.
"""

import csv
import json
import math
import os
import random
import sys
from pathlib import Path
from xml.etree import ElementTree

from recipes import PEERS, cpu_seconds
from tools import ROOT, run, stop_once
from tools.coordinator import Run, arguments

OURS = "`--recipe auto`"


def leaves(sources: Path, columns: list[str]) -> list[list[object]]:
    """A seeded sample of esgario/lara2018: 700 leaves train, and 500 test."""
    root = sources / "lara2018/classification/dataset"
    rows = random.Random(1).sample(list(csv.DictReader((root / "dataset-full.csv").read_text().splitlines())), 1200)
    return [
        [root / f"leaf/{row['id']}.jpg", "train" if at < 700 else "test", *(row[column] for column in columns)]
        for at, row in enumerate(rows)
    ]


def cells(sources: Path, columns: list[str]) -> list[list[object]]:
    """The numbers of boxes of each kind in Shenggan/BCCD_Dataset, with its own test set."""
    root = sources / "BCCD_Dataset/BCCD"
    test = (root / "ImageSets/Main/test.txt").read_text().split()
    boxes = {file.stem: ElementTree.parse(file).findall("object/name") for file in sorted(root.glob("Annotations/*"))}
    return [
        [root / f"JPEGImages/{name}.jpg", "test" if name in test else "train"]
        + [sum(box.text == column for box in found) for column in columns]
        for name, found in boxes.items()
    ]


SETS = {
    "leaves": ("multi-label", "map", leaves, ["miner", "rust", "phoma", "cercospora"]),
    "severity": ("regression", "mae", leaves, ["severity"]),
    "cells": ("regression", "mae", cells, ["RBC", "WBC", "Platelets"]),
}


def measure(method: str, data: Path, weights: Path, programs: Path) -> str:
    """Returns a cell of the table."""
    task, metric, _, columns = SETS[data.stem]
    before, coverage = cpu_seconds(), ""
    if method in PEERS:
        script, model = PEERS[method]
        threads = dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"), "1")
        flags = [str(data), task, f"{weights}/{model}.safetensors", *(["--probe"] if "probe" in script else [])]
        score = float(run(sys.executable, Path(__file__).with_name("timm_tasks.py"), *flags, env=os.environ | threads))
    else:
        flags = [f"--data={data}", f"--task={task}", f"--label-column={','.join(columns)}", "--precision=fp32"]
        with Run(programs, data.with_suffix(""), "--recipe=auto", "--workers=2", *flags) as started:
            print(started.ends(seconds=math.inf), file=sys.stderr)
        test = json.loads((data.with_suffix("") / "test.json").read_text())
        score = test[f"test_{metric}"]
        coverage = f", coverage {test['test_coverage']:.3f}" if "test_coverage" in test else ""
    return f"{score:.3f} ({cpu_seconds() - before:.0f} s){coverage}"


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--sources", type=Path, required=True, metavar="DIR", help="has lara2018 and BCCD_Dataset")
    parser.add_argument("--weights", type=Path, required=True, metavar="DIR", help="has the files NAME.safetensors")
    parser.add_argument("--state", type=Path, default=ROOT / "target/tasks", metavar="DIR")
    given = parser.parse_args()
    stop_once()
    state, weights, methods = given.state.resolve(), given.weights.resolve(), [*PEERS, OURS]
    if not (state / "data").exists():
        (state / "data").mkdir(parents=True)
        (state / "data/weights").symlink_to(weights)
    for name, (_, _, rows, columns) in SETS.items():
        with (state / f"{name}.csv").open("w", newline="") as file:
            csv.writer(file).writerows([["path", "split", *columns], *rows(given.sources.resolve(), columns)])
    print(f"| | {' | '.join(SETS)} |\n|{'---|' * (1 + len(SETS))}")
    for index, method in enumerate(methods):
        results = [state / f"{name}.{index}" for name in SETS]
        for result in results:
            if not result.exists():
                result.write_text(measure(method, result.with_suffix(".csv"), weights, given.programs))
        print(f"| {method} | {' | '.join(result.read_text() for result in results)} |", flush=True)


if __name__ == "__main__":
    main()
