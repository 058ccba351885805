"""`make backbones`: test accuracy, wall time and CPU time of the coordinator with each model, beside linear probes
with timm and scikit-learn on the same images. Prints a Markdown table. Each result is appended to a file, and what
that file has is not measured again: delete it after a change to the programs or the images.
"""

import argparse
import json
import math
import os
import random
import resource
import shlex
import sys
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import mean

from tools import ROOT, Failed, run, say, stop_once
from tools.coordinator import Run, arguments

PEER = Path(__file__).resolve().with_name("timm_probe.py")
BACKBONES = [
    "convnext_tiny.fb_in22k",
    "vit_small_patch14_dinov2.lvd142m",
    "efficientnet_b0.ra_in1k",
    "mobilenetv3_large_100.ra_in1k",
]
# The sample of Caltech101: its name, its images of each class, and the seed that draws them.
SAMPLE, TRAIN, TEST, SEED = "caltech8", 8, 4, 1


@dataclass(frozen=True)
class Method:
    """A row of the table: the peer or the coordinator, with all that its result depends on besides the images."""

    peer: bool
    model: str
    size: int
    flags: str = ""

    def __str__(self) -> str:
        if self.peer:
            return f"timm probe on `{self.model}`"
        return f"`{f'--model {self.model} {self.flags}'.strip()}`"


@dataclass(frozen=True)
class Result:
    """The times are those of whole processes, from their start to their end."""

    test_accuracy: float
    wall_seconds: float
    cpu_seconds: float


# By method and the name of the data set.
Results = dict[tuple[Method, str], Result]


def draw_sample(source: Path, into: Path) -> Path:
    """Links TRAIN and TEST images of each class below `into`, the same ones each time."""
    if (source / "101_ObjectCategories").is_dir():
        source /= "101_ObjectCategories"
    classes = sorted(each for each in source.glob("*") if each.is_dir())
    if not classes:
        raise Failed(f"{source} has no folders of classes")
    generator = random.Random(SEED)
    for folder in classes:
        images = sorted(folder.glob("*.jpg"))
        if len(images) < TRAIN + TEST:
            raise Failed(f"{folder} has {len(images)} JPEG images, and the sample needs {TRAIN + TEST}")
        for index, image in enumerate(generator.sample(images, TRAIN + TEST)):
            link = into / ("train" if index < TRAIN else "test") / folder.name / image.name
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(image.resolve())
    return into


def peer(method: Method, data: Path, weights: Path) -> float:
    """The test accuracy of the timm script."""
    threads = dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"), "1")
    file = weights / f"{method.model}.safetensors"
    return float(run(sys.executable, PEER, data, method.model, file, f"--size={method.size}", env=os.environ | threads))


def ours(method: Method, data: Path, weights: Path, programs: Path) -> float:
    """The test accuracy of a run. It has a working directory of its own, so that no run profits from another."""
    with tempfile.TemporaryDirectory(prefix="backbones-") as name:
        folder = Path(name)
        (folder / "data").mkdir()
        (folder / "data/weights").symlink_to(weights)
        flags = ["--workers=2", f"--data={data}", f"--model={method.model}", "--precision=fp32",
                 f"--image-size={method.size}", *shlex.split(method.flags)]  # fmt: skip
        with Run(programs, folder / "run", *flags) as started:
            started.ends(seconds=math.inf)
        report = folder / "run/test.json"
        if not report.exists():
            raise Failed(f"{method} did not evaluate a test set of {data}")
        return float(json.loads(report.read_text())["test_accuracy"])


def cpu_seconds() -> float:
    """User and system time of the children that have ended, with that of the workers that they waited for."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(method: Method, data: Path, weights: Path, programs: Path) -> Result:
    wall, cpu = time.monotonic(), cpu_seconds()
    accuracy = peer(method, data, weights) if method.peer else ours(method, data, weights, programs)
    return Result(accuracy, round(time.monotonic() - wall, 2), round(cpu_seconds() - cpu, 2))


def recorded(path: Path) -> Results:
    """The results of earlier measurements. Removes a last line that was cut short."""
    if not path.exists():
        return {}
    text = path.read_bytes()
    whole = text[: text.rfind(b"\n") + 1]
    try:
        records = [json.loads(line) for line in whole.splitlines()]
        results = {(Method(**each["method"]), each["data"]): Result(**each["result"]) for each in records}
    except (ValueError, KeyError, TypeError) as error:
        raise Failed(f"{path} is not a file of these results; name another with --results") from error
    os.truncate(path, len(whole))
    return results


def record(path: Path, method: Method, data: str, result: Result) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as file:
        file.write(json.dumps({"method": asdict(method), "data": data, "result": asdict(result)}) + "\n")


def table(results: Results, methods: list[Method], names: list[str]) -> str:
    rows = [["test accuracy in % (wall s, CPU s)", *names, "mean", "wall s, all", "CPU s, all"]]
    rows.append(["---"] * len(rows[0]))
    for method in methods:
        found = [results[method, name] for name in names]
        rows.append([
            str(method),
            *(f"{100 * each.test_accuracy:.1f} ({each.wall_seconds:.0f}, {each.cpu_seconds:.0f})" for each in found),
            f"{100 * mean(each.test_accuracy for each in found):.1f}",
            f"{sum(each.wall_seconds for each in found):.0f}",
            f"{sum(each.cpu_seconds for each in found):.0f}",
        ])  # fmt: skip
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def parse() -> argparse.Namespace:
    """The arguments, checked before the first of many long runs."""
    parser = arguments(__doc__)
    parser.add_argument("data", type=Path, nargs="*", help="folders with train/ and test/")
    parser.add_argument("--caltech101", type=Path, metavar="DIR",
                        help=f"adds a sample of it: {TRAIN} training and {TEST} test images of each class")  # fmt: skip
    parser.add_argument("--weights", type=Path, required=True, metavar="DIR", help="has the files NAME.safetensors")
    parser.add_argument("--models", nargs="*", default=[*BACKBONES, "auto"], metavar="NAME", help="of the coordinator")
    parser.add_argument("--peers", nargs="*", default=BACKBONES, metavar="NAME", help="backbones of the timm script")
    parser.add_argument("--flags", default="", help='more flags of the coordinator, as in --flags="--recipe probe"')
    parser.add_argument("--size", type=int, default=224, help="of the images")
    parser.add_argument("--results", type=Path, default=ROOT / "target/backbones.jsonl", metavar="FILE")
    given = parser.parse_args()
    given.data = [Path(os.path.abspath(folder)) for folder in given.data]
    names = [folder.name for folder in given.data] + ([SAMPLE] if given.caltech101 else [])
    if not names:
        parser.error("name a folder with train/ and test/, or --caltech101")
    if len(set(names)) < len(names):
        parser.error(f"results are kept by the name of the folder, so these must differ: {', '.join(names)}")
    # A download during a run would count as its time.
    needed = {*given.peers, *given.models, *(BACKBONES if "auto" in given.models else [])} - {"auto", "resnet18"}
    paths = [given.weights, *(given.weights / f"{name}.safetensors" for name in sorted(needed))]
    paths += [folder / part for folder in given.data for part in ("train", "test")]
    paths += [given.programs / program for program in ("coordinator", "worker") if given.models]
    if absent := [str(path) for path in paths if not path.exists()]:
        parser.error(f"missing: {', '.join(absent)}")
    return given


def main() -> None:
    given = parse()
    stop_once()
    methods = [Method(True, model, given.size) for model in given.peers]
    methods += [Method(False, model, given.size, given.flags) for model in given.models]
    results = recorded(given.results)
    with tempfile.TemporaryDirectory(prefix="backbones-") as folder:
        sets: list[Path] = given.data
        if given.caltech101:
            sets.append(draw_sample(given.caltech101, Path(folder) / SAMPLE))
        for data in sets:
            for method in methods:
                if (method, data.name) in results:
                    continue
                result = results[method, data.name] = measure(method, data, given.weights.resolve(), given.programs)
                record(given.results, method, data.name, result)
                say(f"{data.name}, {method}: {100 * result.test_accuracy:.1f} % after {result.wall_seconds:.0f} s")
    print(f"\n{table(results, methods, [data.name for data in sets])}")


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))
