"""`make bench-tables`: writes the tables of docs/reference/benchmarks.md from the results that `make bench` stored.

Each table of that page follows a comment that names it. With --check, nothing is written, and the exit code is 1 if a
table is stale. It is always 1 if the README quotes other figures.
"""

import argparse
import json
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from statistics import mean, median, stdev
from typing import Any

BENCHMARKS = Path(__file__).resolve().parent
PAGE = BENCHMARKS.parent / "docs/reference/benchmarks.md"
README = BENCHMARKS.parent / "README.md"
TABLE = re.compile(r"^(<!-- table: (?P<name>\w+) -->\n\n)(?:\|.*\n)*", re.MULTILINE)

# The validation loss of each epoch in the notebook from which the project grew.
NOTEBOOK_LOSSES = [0.361, 0.306, 0.264, 0.222, 0.208, 0.252, 0.358, 0.300]
SCALING_JOBS = {"notebook": "ResNet18, 224 px, batch 128", "resnet18": "ResNet18, 64 px, auto recipe"}
MODELS = {
    "resnet18": "ResNet18",
    "resnet50": "ResNet50",
    "convnext_tiny": "ConvNeXt-T",
    "vit_small_patch14_dinov2": "DINOv2-S",
    "efficientnet_b0": "EfficientNet-B0",
    "mobilenetv3_large_100": "MobileNetV3",
}
PIPELINES = {
    "host": "augmented on the host",
    "device": "augmented on the device",
    "uploaded": "uploaded, and augmented on the device",
}
# The title of each row, the measurement and its figure, and the peer's measurement and title.
HOST_ROWS = [
    *((f"an epoch {title}", name, "epoch", "DataLoader", "DataLoader") for name, title in PIPELINES.items()),
    ("a checkpoint of 335 MB", "checkpoint", "seconds", "torch.save", "`torch.save`"),
]
DATA_SETS = {
    "aerial": "aerial scenes",
    "beetles": "tiger beetles",
    "birds": "bird species",
    "faces": "facial expressions",
    "fruit": "fruit in shops",
    "magnets": "defects of magnetic tiles",
    "numerals": "handwritten Thai digits",
    "scans": "brain tumours in MRI",
    "screws": "wear on ball screws",
    "sperm": "sperm heads",
}


def markdown(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [header, ["---"] * len(header), *rows])


def signed(value: float) -> str:
    return f"{round(value, 1) + 0.0:+.1f}".replace("-", "−")


def mean_and_error(values: Sequence[float]) -> str:
    return f"{signed(mean(values))} ± {stdev(values) / len(values) ** 0.5:.1f}"


def results_folder() -> Path:
    folders = sorted((BENCHMARKS / "results").iterdir())
    if len(folders) != 1:
        sys.exit(f"the results must be of one revision, but there are {len(folders)}: finish `make bench`")
    return folders[0]


def stored(name: str) -> Any:
    return json.loads((results_folder() / f"{name}.json").read_text())


def accuracy_results() -> dict[str, dict[str, Any]]:
    """Returns the results by data set and method."""
    by_set: dict[str, dict[str, Any]] = {name: {} for name in DATA_SETS}
    for line in (results_folder() / "accuracy.jsonl").read_text().splitlines():
        result = json.loads(line)
        by_set[result["job"]["set"]][result["job"]["method"]] = result
    return by_set


def better_peer(methods: dict[str, Any]) -> float:
    return float(max(methods["probe"]["points"], methods["script"]["points"]))


def lead(methods: dict[str, Any]) -> float:
    return float(methods["--recipe auto"]["points"] - better_peer(methods))


def cpu_seconds(methods: dict[str, Any]) -> float:
    return float(methods["--recipe auto"]["outcome"]["cpu_seconds"])


def accuracy() -> str:
    results = accuracy_results()
    rows = []
    for name, methods in results.items():
        points = [f"{methods[method]['points']:.1f}" for method in ("probe", "script", "--recipe auto")]
        rows.append([DATA_SETS[name], *points, signed(lead(methods)), f"{cpu_seconds(methods):.0f}"])
    rows.append(["mean", "", "", "", mean_and_error([lead(methods) for methods in results.values()]), ""])
    return markdown(["Test accuracy in %", "Probe", "Script", "`--recipe auto`", "Lead", "CPU seconds"], rows)


def notebook() -> str:
    curves = [NOTEBOOK_LOSSES, stored("notebook")["validation_loss"]]
    columns = [[f"{min(curve):.3f}", str(curve.index(min(curve)) + 1), str(len(curve))] for curve in curves]
    titles = ["best validation loss", "in epoch", "stopped after epoch"]
    return markdown(["Caltech101", "The notebook", "`--recipe notebook`"], zip(titles, *columns, strict=True))


def errors_at_the_front() -> int:
    """Returns the number of planted errors among as many of the review's first images as there are planted errors."""
    result = stored("label-errors")
    return sum(place <= result["planted"] for place in result["places"])


def label_errors() -> str:
    result = stored("label-errors")
    rows = [
        ["wrong labels in the training set", str(result["planted"])],
        [f"of these, among the first {result['planted']} images of the review", str(errors_at_the_front())],
        [f"among all {result['doubted']} images that it doubts", str(len(result["places"]))],
        ["test accuracy before the corrections", f"{100 * result['before']:.1f} %"],
        ["and after them", f"{100 * result['after']:.1f} %"],
    ]
    return markdown(["Eight classes of Caltech101", "Result"], rows)


def job_seconds() -> list[tuple[float, float]]:
    """Returns the times of PyTorch and of finetune in each round."""
    runs = stored("job")["runs"]["2"]
    return [(theirs["job"], ours["job"]) for theirs, ours in zip(runs["tuned"], runs["ours"], strict=True)]


def training() -> str:
    job, seconds = stored("job"), job_seconds()
    runs = [job["runs"]["2"][variant] for variant in ("tuned", "ours")]
    losses = [f"{mean(run['epochs'][-1]['validation_loss'] for run in rounds):.3f}" for rounds in runs]
    times = [f"{median(column):.1f} s" for column in zip(*seconds, strict=True)]
    rows = [["whole job", *times, ratio_of(seconds)], ["validation loss", *losses, ""]]
    return markdown([f"{job['images']} training images", "PyTorch", "finetune", "Ratio (range)"], rows)


def median_and_range(values: Sequence[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def ratios(seconds: Sequence[Sequence[float]]) -> list[float]:
    """Returns the peer's time divided by finetune's, for each round."""
    return [theirs / ours for theirs, ours in seconds]


def ratio_of(seconds: Sequence[Sequence[float]]) -> str:
    return median_and_range(ratios(seconds))


def steps() -> str:
    rows = []
    for result in stored("steps"):
        model, _, batch = result["case"].split(":")
        rates = [f"{int(batch) / median(column):.1f}" for column in zip(*result["seconds"], strict=True)]
        rows.append([MODELS[model], *rates, ratio_of(result["seconds"])])
    return markdown(["Images per second", "PyTorch", "finetune", "Ratio (range)"], rows)


def interfaces() -> str:
    rows = []
    for result in stored("interfaces"):
        times = [f"{median(column):.3g} s" for column in zip(*result["seconds"], strict=True)]
        rows.append([result["case"], result["peer"], *times, ratio_of(result["seconds"])])
    return markdown(["Case", "Peer", "Its time", "finetune's", "Ratio (range)"], rows)


def inference() -> str:
    rows = []
    for model, rates in stored("job")["inference"].items():
        theirs, ours = median(rates["onnxruntime"]), median(rates["ours"])
        rows.append([MODELS[model], f"{theirs:.3g}", f"{ours:.3g}", f"{ours / theirs:.2f}"])
    return markdown(["Images per second", "ONNX Runtime", "finetune", "Ratio"], rows)


def training_seconds(job: str) -> list[tuple[float, float]]:
    """Returns the times on one machine and on two in each round."""
    return [(each[job]["one machine"]["training"], each[job]["1 Gbit/s"]["training"]) for each in stored("scaling")]


def scaling() -> str:
    rows = []
    for job, title in SCALING_JOBS.items():
        seconds = training_seconds(job)
        rows.append([title, f"{median(one for one, _ in seconds):.0f} s", ratio_of(seconds)])
    return markdown(["Job", "One machine", "Speed-up on two (range)"], rows)


def recovery() -> str:
    rows = [[title, f"{median(seconds):.2f} s", f"{max(seconds):.2f} s"] for title, seconds in stored("recovery")]
    return markdown(["The run continues", "Median", "Maximum"], rows)


def host() -> str:
    rounds = stored("host")["rounds"]
    rows = []
    for title, ours, figure, peer, peer_title in HOST_ROWS:
        seconds, theirs = ([each[name][figure] for each in rounds] for name in (ours, peer))
        ratio = ratio_of(list(zip(theirs, seconds, strict=True)))
        rows.append([title, f"{median(seconds):.2f}", peer_title, f"{median(theirs):.2f}", ratio])
    return markdown(["Seconds", "finetune", "Peer", "The peer's", "Ratio (range)"], rows)


def share_of_the_loader() -> float:
    return float(median(each["device"]["epoch"] / each["DataLoader"]["epoch"] for each in stored("host")["rounds"]))


TABLES: dict[str, Callable[[], str]] = {
    table.__name__: table
    for table in (notebook, recovery, scaling, host, accuracy, label_errors, training, steps, inference, interfaces)
}


def headlines() -> list[str]:
    """Returns the phrases in which the README quotes the results."""
    leads = [lead(methods) for methods in accuracy_results().values()]
    planted = stored("label-errors")["planted"]
    return [
        f"after {median(dict(stored('recovery'))['with a new worker']):.1f} seconds",
        f"ResNet18 {median(ratios(training_seconds('notebook'))):.1f} times as fast",
        f"{100 * share_of_the_loader():.0f} % of the CPU time of PyTorch's DataLoader",
        f"{errors_at_the_front()} of the {planted} wrong training labels into the first {planted} places",
        f"from {-min(leads):.0f} points worse to {max(leads):.0f} better",
        f"a job takes about {median(cpu_seconds(methods) for methods in accuracy_results().values()) / 60:.0f} minutes",
        f"runs {median(ratios(job_seconds())):.1f} times as fast",
    ]


def with_current_tables(page: str) -> str:
    names = [match["name"] for match in TABLE.finditer(page)]
    if sorted(names) != sorted(TABLES):
        sys.exit(f"{PAGE} must have one comment for each of these tables: {', '.join(TABLES)}")
    return TABLE.sub(lambda match: match[1] + TABLES[match["name"]](), page)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true", help="compare the page with the results, and write nothing")
    parser.add_argument("--page", type=Path, default=PAGE, metavar="FILE")
    given = parser.parse_args()
    page = given.page.read_text()
    current = with_current_tables(page)
    if not given.check:
        given.page.write_text(current)
    elif current != page:
        sys.exit(f"{given.page} differs from the stored results: run `make bench-tables`")
    readme = README.read_text()
    if missing := [phrase for phrase in headlines() if phrase not in readme]:
        sys.exit(f"README.md must quote the stored results: {'; '.join(missing)}")


if __name__ == "__main__":
    main()
