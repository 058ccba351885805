"""`make accuracy`: how soon the recipes reach which accuracy, beside PyTorch with the notebook's, from the same weights,
on the same images in the same split. PyTorch runs the tuned program of tests/bench. Writes the figures and a chart.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tools import ROOT
from tools.coordinator import arguments, lines

BENCH = ROOT / "tests/bench"
# The notebook's, as tests/bench has them.
RATES = "stem=1e-5,layer1=1e-5,layer2=4.64e-5,layer3=2.15e-4,layer4=1e-3,fc=1e-3"
Words = list[str | Path]
# Seconds from the start of the program, and the accuracy then.
Point = tuple[float, float]
EPOCHS = {"transfer": 3, "strong": 3, "notebook": 5, "PyTorch": 5}
COLOURS = {"transfer": "#d9480f", "strong": "#1b5e9b", "notebook": "#52606d", "PyTorch": "#9aa5b1"}


def ours(programs: Path, recipe: str, common: Words, out: Path) -> tuple[Words, Path]:
    """The command of a run, and the file of its epochs."""
    words: Words = [programs / "coordinator", "--workers", "1", "--recipe", recipe, "--split", "random",
                    "--image-size", *common, "--run-dir", out / "run", "--metrics-listen", "127.0.0.1:0"]  # fmt: skip
    return words, out / "run/metrics.jsonl"


def pytorch(start: Path, common: Words, out: Path) -> tuple[Words, Path]:
    words: Words = [sys.executable, BENCH / "tuned.py", "--patience", "99", "--global-batch", "128", "--rates", RATES,
                    "--device", "cpu", "--weights", start, "--out", out, "--size", *common]  # fmt: skip
    return words, out / "events.jsonl"


def points(command: Words, file: Path) -> Iterator[Point]:
    """Runs it, and looks when each epoch is written."""
    began, seen = time.time(), 0
    with subprocess.Popen([str(word) for word in command], cwd=file.parents[1], stdout=subprocess.DEVNULL) as process:
        while True:
            over = process.poll() is not None
            epochs = [line for line in (lines(file) if file.exists() else []) if "epoch" in line]
            for epoch in epochs[seen:]:
                yield time.time() - began, float(epoch.get("validation_accuracy") or epoch["accuracy"])
            seen = len(epochs)
            if over:
                break
            time.sleep(0.2)
    if process.returncode:
        raise SystemExit(f"{command[0]} exited with code {process.returncode}")


def draw(found: dict[str, list[Point]], title: str, path: Path) -> None:
    import matplotlib  # type: ignore[import-not-found]

    matplotlib.use("Agg")
    from matplotlib import pyplot

    figure, axis = pyplot.subplots(figsize=(7, 3), layout="constrained")
    for name, of in found.items():
        seconds, accuracy = zip(*of, strict=True)
        label = f"--recipe {name}" if name != "PyTorch" else "PyTorch, tuned, with the notebook's recipe"
        axis.plot(seconds, [100 * value for value in accuracy], marker="o", color=COLOURS[name], label=label)
    axis.set_xlabel("seconds from the start of the program; a point is an epoch")
    axis.set_ylabel("validation accuracy, %")
    axis.set_title(title, fontsize=9)
    axis.set_xlim(left=0)
    axis.grid(axis="y", color="#e4e8ed")
    axis.spines[["top", "right"]].set_visible(False)
    axis.legend(frameon=False, fontsize=8, loc="lower right")
    figure.savefig(path, dpi=110)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--data", type=Path, required=True, help="Caltech101, or another folder of classes")
    parser.add_argument("--weights", type=Path, required=True, help="torchvision's ImageNet weights of ResNet18")
    parser.add_argument("--limit", type=int, default=15, help="images of each class")
    parser.add_argument("--size", type=int, default=128)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--chart", type=Path, default=ROOT / "target/accuracy.png")
    given = parser.parse_args()
    classes = len([each for each in given.data.iterdir() if each.is_dir()])
    found: dict[str, list[Point]] = {}
    with tempfile.TemporaryDirectory(prefix="accuracy-") as folder:
        start = Path(folder) / "start.safetensors"
        made: Words = [sys.executable, BENCH / "start.py", start, str(classes), str(given.seed), given.weights.resolve()]
        subprocess.run([str(word) for word in made], check=True)
        for name, epochs in EPOCHS.items():
            out = Path(folder) / name
            (out / "x").mkdir(parents=True)
            limit = "--limit" if name == "PyTorch" else "--limit-per-class"
            common: Words = [str(given.size), "--data", given.data.resolve(), limit, str(given.limit),
                             "--epochs", str(epochs), "--seed", str(given.seed)]  # fmt: skip
            if name == "PyTorch":
                command, file = pytorch(start, common, out / "x")
            else:
                command, file = ours(given.programs, name, [*common, "--pretrained", given.weights.resolve()], out)
            found[name] = list(points(command, file))
            said = ", ".join(f"{100 * accuracy:.1f} % after {seconds:.0f} s" for seconds, accuracy in found[name])
            print(f"{name}: {said}", flush=True)
    title = f"{classes} classes of {given.limit} images, four of five to train on, at {given.size} px, seed {given.seed}"
    draw(found, title, given.chart)
    given.chart.with_suffix(".json").write_text(json.dumps(found) + "\n")


if __name__ == "__main__":
    main()
