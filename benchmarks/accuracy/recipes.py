"""`make recipes`: the test accuracy and the CPU time of the coordinator beside two PyTorch peers, a linear probe and a
fine-tuning script, on the same images. Prints a Markdown table. Each result is appended to a file, and what that file
has is not measured again: delete it after a change to the programs or the images.
"""

import argparse
import json
import math
import os
import resource
import shlex
import sys
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import mean

from sets import SETS, DataSet
from tools import ROOT, Failed, run, say, stop_once
from tools.coordinator import Run, arguments

# The script and the backbone of each peer.
PEERS = {
    "ConvNeXt-T probe": ("timm_probe.py", "convnext_tiny.fb_in22k"),
    "ResNet18 script": ("timm_finetune.py", "resnet18.tv_in1k"),
}


@dataclass(frozen=True)
class Result:
    """The times are those of whole processes, from their start to their end."""

    test_accuracy: float
    wall_seconds: float
    cpu_seconds: float


# By method and the name of the data set. A method is the name of a peer, or flags of the coordinator.
Results = dict[tuple[str, str], Result]


def peer(name: str, data: DataSet, folder: Path, weights: Path) -> float:
    """The test accuracy of a timm script."""
    script, model = PEERS[name]
    threads = dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"), "1")
    flags = ["--no-flips"] if script == "timm_finetune.py" and not data.flips else []
    command: list[str | Path] = [Path(__file__).with_name(script), folder, model, weights / f"{model}.safetensors"]
    return float(run(sys.executable, *command, *flags, env=os.environ | threads))


def ours(flags: str, data: Path, weights: Path, programs: Path) -> float:
    """The test accuracy of a run. It has a working directory of its own, so that no run profits from another."""
    with tempfile.TemporaryDirectory(prefix="recipes-") as name:
        folder = Path(name)
        (folder / "data").mkdir()
        (folder / "data/weights").symlink_to(weights)
        common = ["--workers=2", f"--data={data}", "--precision=fp32"]
        with Run(programs, folder / "run", *common, *shlex.split(flags)) as started:
            print(started.ends(seconds=math.inf), flush=True)
        report = folder / "run/test.json"
        if not report.exists():
            raise Failed(f"{flags} did not evaluate a test set of {data}")
        return float(json.loads(report.read_text())["test_accuracy"])


def cpu_seconds() -> float:
    """User and system time of the children that have ended, with that of the workers that they waited for."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure(method: str, data: DataSet, folder: Path, weights: Path, programs: Path) -> Result:
    wall, cpu = time.monotonic(), cpu_seconds()
    accuracy = peer(method, data, folder, weights) if method in PEERS else ours(method, folder, weights, programs)
    return Result(accuracy, round(time.monotonic() - wall, 2), round(cpu_seconds() - cpu, 2))


def recorded(path: Path) -> Results:
    """The results of earlier measurements. Removes a last line that was cut short."""
    if not path.exists():
        return {}
    text = path.read_bytes()
    whole = text[: text.rfind(b"\n") + 1]
    try:
        records = [json.loads(line) for line in whole.splitlines()]
        results = {(each["method"], each["data"]): Result(**each["result"]) for each in records}
    except (ValueError, KeyError, TypeError) as error:
        raise Failed(f"{path} is not a file of these results; name another folder with --state") from error
    os.truncate(path, len(whole))
    return results


def record(path: Path, method: str, data: str, result: Result) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as file:
        file.write(json.dumps({"method": method, "data": data, "result": asdict(result)}) + "\n")


def table(results: Results, runs: list[str], names: list[str]) -> str:
    """A row for each data set, with the test accuracy in % and the CPU seconds of each method. Each run is also
    compared with the more accurate peer, and with the CPU time of both peers together."""
    header = ["", *PEERS, *(title for flags in runs for title in (f"`{flags}`", "Lead", "CPU time"))]
    rows = [header, ["---"] * len(header)]
    for title, group in [*((name, [name]) for name in names), ("mean", names)]:
        accuracy = {of: 100 * mean(results[of, name].test_accuracy for name in group) for of in (*PEERS, *runs)}
        seconds = {of: mean(results[of, name].cpu_seconds for name in group) for of in (*PEERS, *runs)}
        best = 100 * mean(max(results[of, name].test_accuracy for of in PEERS) for name in group)
        row = [title]
        for method in (*PEERS, *runs):
            row.append(f"{accuracy[method]:.1f} ({seconds[method]:.0f})")
            if method in runs:
                row += [f"{accuracy[method] - best:+.1f}", f"{seconds[method] / sum(seconds[of] for of in PEERS):.2f}"]
        rows.append(row)
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def parse() -> argparse.Namespace:
    """The arguments, checked before the first of many long runs."""
    parser = arguments(__doc__)
    names = [data.name for data in SETS]
    parser.add_argument("--sources", type=Path, required=True, metavar="DIR", help="has the repositories of sets.py")
    parser.add_argument("--weights", type=Path, required=True, metavar="DIR", help="has the files NAME.safetensors")
    parser.add_argument("--sets", nargs="+", choices=names, default=names, metavar="NAME")
    parser.add_argument("--runs", default="--recipe auto", help="the flags of each run, separated by semicolons")
    parser.add_argument("--state", type=Path, default=ROOT / "target/recipes", metavar="DIR",
                        help="receives the data sets and results.jsonl")  # fmt: skip
    given = parser.parse_args()
    given.runs = [flags.strip() for flags in given.runs.split(";") if flags.strip()]
    # A download during a run would count as its time.
    paths = [given.weights / f"{model}.safetensors" for _, model in PEERS.values()]
    paths += [given.programs / program for program in ("coordinator", "worker") if given.runs]
    if absent := [str(path) for path in paths if not path.exists()]:
        parser.error(f"missing: {', '.join(absent)}")
    return given


def main() -> None:
    given = parse()
    stop_once()
    file, weights = given.state / "results.jsonl", given.weights.resolve()
    results = recorded(file)
    sets = [data for name in given.sets for data in SETS if data.name == name]
    folders = [data.write(given.sources, given.state.resolve()) for data in sets]
    for data, folder in zip(sets, folders):
        for method in (*PEERS, *given.runs):
            if (method, data.name) not in results:
                result = results[method, data.name] = measure(method, data, folder, weights, given.programs)
                record(file, method, data.name, result)
                say(f"{data.name}, {method}: {100 * result.test_accuracy:.1f} % in {result.cpu_seconds:.0f} CPU s")
    for held_out, title in ((False, "Sets on which the recipe was chosen"), (True, "Held-out sets")):
        if names := [data.name for data in sets if data.held_out == held_out]:
            print(f"\n{title}:\n\n{table(results, given.runs, names)}")


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))
