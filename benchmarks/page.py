"""`make bench-tables`: writes the tables of docs/reference/benchmarks.md from the stored results.

Each table of that page follows a comment that names it. With --check, nothing is written, and the exit code is 1 if a
table is stale. It is always 1 if the README quotes other figures.
"""

import argparse
import json
import re
import sys
import tomllib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from statistics import mean, median, stdev
from typing import Any

BENCHMARKS = Path(__file__).resolve().parent
PAGE = BENCHMARKS.parent / "docs/reference/benchmarks.md"
README = BENCHMARKS.parent / "README.md"
TABLE = re.compile(r"^(<!-- table: (?P<name>\w+) -->\n\n)(?:\|.*\n)*", re.MULTILINE)

# The revision whose accuracy the page shows.
REVISION = "994b1a21"
# The validation loss of each epoch in the notebook from which the project grew.
NOTEBOOK_LOSSES = [0.361, 0.306, 0.264, 0.222, 0.208, 0.252, 0.358, 0.300]
SPEED_RESULTS = {
    "Zen 3, fp32": "amd-epyc-2-cores-fp32",
    "Xeon, fp32": "intel-xeon-processor-2-00ghz-2-cores-fp32",
    "Zen 5, bf16": "amd-epyc-2-cores",
}
MODELS = {
    "resnet18": "ResNet18",
    "resnet50": "ResNet50",
    "convnext_tiny": "ConvNeXt-T",
    "vit_small_patch14_dinov2": "DINOv2-S",
    "efficientnet_b0": "EfficientNet-B0",
    "mobilenetv3_large_100": "MobileNetV3",
}
PIPELINES = {
    "plain": "without augmentation",
    "host": "augmented on the host",
    "device": "augmented on the device",
    "uploaded": "uploaded, and augmented on the device",
}
# The title of each row, the measurement and its figure, and the peer's measurement and title.
HOST_ROWS = [
    *((f"an epoch {PIPELINES[name]}", name, "epoch", "DataLoader", "DataLoader") for name in ("host", "uploaded", "device")),
    ("the same epoch", "device", "epoch", "plain", "finetune without augmentation"),
    ("a checkpoint of 335 MB", "checkpoint", "seconds", "torch.save", "`torch.save`"),
]
DATA_SETS = {
    "aerial": "aerial scenes",
    "beetles": "tiger beetles",
    "birds": "bird species",
    "erythrocytes": "shapes of red blood cells",
    "faces": "facial expressions",
    "fruit": "fruit in shops",
    "groceries": "packaged groceries",
    "magnets": "defects of magnetic tiles",
    "numerals": "handwritten Thai digits",
    "scans": "brain tumours in MRI",
    "screws": "wear on ball screws",
    "skin": "skin lesions",
    "sperm": "sperm heads",
    "spoken": "spectrograms of spoken digits",
}


def markdown(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [header, ["---"] * len(header), *rows])


def signed(value: float) -> str:
    return f"{round(value, 1) + 0.0:+.1f}".replace("-", "−")


def mean_and_error(values: Sequence[float]) -> str:
    return f"{signed(mean(values))} ± {stdev(values) / len(values) ** 0.5:.1f}"


def summary(name: str) -> Any:
    return tomllib.loads((BENCHMARKS / "summaries.toml").read_text())[name]


def stored_results(revision: str, method: str) -> dict[str, dict[str, Any]]:
    """Returns the results of a revision and of both peers by set and method, for the sets on which `method` has run.

    A peer's result is taken from the file of experiments only if the main file has none.
    """
    files = [BENCHMARKS / "accuracy" / name for name in ("experiments.jsonl", "results.jsonl")]
    by_set: dict[str, dict[str, Any]] = {}
    for line in (line for file in files for line in file.read_text().splitlines()):
        result = json.loads(line)
        job = result["job"]
        if job["revision"] in (None, revision):
            by_set.setdefault(job["set"], {})[job["method"]] = result
    return {name: methods for name, methods in sorted(by_set.items()) if method in methods}


def accuracy_results() -> dict[str, dict[str, Any]]:
    return stored_results(REVISION, "--recipe auto")


def better_peer(methods: dict[str, Any]) -> float:
    return float(max(methods["probe"]["points"], methods["script"]["points"]))


def lead(methods: dict[str, Any]) -> float:
    return float(methods["--recipe auto"]["points"] - better_peer(methods))


def accuracy() -> str:
    results = accuracy_results()
    rows = []
    for name, methods in results.items():
        points = [f"{methods[method]['points']:.1f}" for method in ("probe", "script", "--recipe auto")]
        seconds = methods["--recipe auto"]["outcome"]["cpu_seconds"]
        rows.append([DATA_SETS[name], *points, signed(lead(methods)), f"{seconds:.0f}"])
    rows.append(["mean", "", "", "", mean_and_error([lead(methods) for methods in results.values()]), ""])
    return markdown(["Test accuracy in %", "Probe", "Script", "`--recipe auto`", "Lead", "CPU seconds"], rows)


def default_recipe() -> str:
    results = [json.loads(line) for line in (BENCHMARKS / "accuracy/default_recipe.jsonl").read_text().splitlines()]
    by_job = {(result["job"]["set"], bool(result["job"]["method"])): result for result in results}
    rows, leads = [], []
    for name in ("flowers", "sports", "wildfires", "fundus", "rooms"):
        transfer, default = by_job[name, False], by_job[name, True]
        leads.append(default["points"] - transfer["points"])
        cost = default["outcome"]["cpu_seconds"] / transfer["outcome"]["cpu_seconds"]
        rows.append([name, f"{transfer['points']:.1f}", f"{default['points']:.1f}", signed(leads[-1]), f"{cost:.1f}"])
    rows.append(["mean", "", "", mean_and_error(leads), ""])
    return markdown(["Test accuracy in %", "`transfer`", "`default`", "Lead", "Ratio of CPU time"], rows)


def notebook() -> str:
    result = json.loads((BENCHMARKS / "accuracy/notebook.json").read_text())
    curves = [NOTEBOOK_LOSSES, result["validation_loss"]]
    columns = [[f"{min(curve):.3f}", str(curve.index(min(curve)) + 1), str(len(curve))] for curve in curves]
    titles = ["best validation loss", "in epoch", "stopped after epoch"]
    return markdown(["Caltech101", "The notebook", "`--recipe notebook`"], zip(titles, *columns, strict=True))


def multilayer_scale() -> str:
    def cell(run: dict[str, float]) -> str:
        return f"{run['accuracy']:.1f} %, {run['seconds']} s, {run['mb']:,} MB"

    rows = [
        [f"{row['images']:,}", cell(row["probe"]), cell(row["multilayer"])]
        for row in summary("multilayer_scale")["rows"]
    ]
    return markdown(["Images", "`--head probe`", "`--head multilayer`"], rows)


def review_result() -> Any:
    return json.loads((BENCHMARKS / "accuracy/label_errors.json").read_text())


def errors_at_the_front() -> int:
    """Returns the number of planted errors among as many of the review's first images as there are planted errors."""
    result = review_result()
    return sum(place <= result["planted"] for place in result["places"])


def label_errors() -> str:
    result = review_result()
    rows = [
        ["wrong labels in the training set", str(result["planted"])],
        [f"of these, among the first {result['planted']} images of the review", str(errors_at_the_front())],
        [f"among all {result['doubted']} images that it doubts", str(len(result["places"]))],
        ["test accuracy before the corrections", f"{100 * result['before']:.1f} %"],
        ["and after them", f"{100 * result['after']:.1f} %"],
    ]
    return markdown(["Eight classes of Caltech101", "Result"], rows)


def speed_result(machine: str) -> Any:
    return json.loads((BENCHMARKS / f"speed/results/{SPEED_RESULTS[machine]}.json").read_text())


def job_seconds(machine: str) -> tuple[float, float]:
    """Returns the median times of PyTorch and of finetune with two workers."""
    runs = speed_result(machine)["runs"]["2"]
    return median(run["job"] for run in runs["tuned"]), median(run["job"] for run in runs["ours"])


def speed_ratio(machine: str) -> float:
    theirs, ours = job_seconds(machine)
    return theirs / ours


def training() -> str:
    rows = []
    for machine in SPEED_RESULTS:
        times = [f"{seconds:.1f} s" for seconds in job_seconds(machine)]
        rows.append([machine, str(speed_result(machine)["images"]), *times, f"{speed_ratio(machine):.2f}"])
    return markdown(["Whole job", "Training images", "PyTorch", "finetune", "Ratio"], rows)


def turns(name: str) -> list[Any]:
    return [json.loads(line) for line in (BENCHMARKS / f"speed/{name}.jsonl").read_text().splitlines()]


def ratio_of(seconds: Sequence[Sequence[float]]) -> str:
    """Returns the median and the range of the peer's time divided by finetune's."""
    ratios = [theirs / ours for theirs, ours in seconds]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def steps() -> str:
    rows = []
    for result in turns("steps"):
        model, _, batch = result["case"].split(":")
        rates = [f"{int(batch) / median(column):.1f}" for column in zip(*result["seconds"], strict=True)]
        rows.append([MODELS[model], *rates, ratio_of(result["seconds"])])
    return markdown(["Images per second", "PyTorch", "finetune", "Ratio (range)"], rows)


def interfaces() -> str:
    rows = []
    for result in turns("interfaces"):
        times = [f"{median(column):.3g} s" for column in zip(*result["seconds"], strict=True)]
        rows.append([result["case"], result["peer"], *times, ratio_of(result["seconds"])])
    return markdown(["Case", "Peer", "Its time", "finetune's", "Ratio (range)"], rows)


def inference() -> str:
    rows = []
    for model, rates in speed_result("Zen 3, fp32")["inference"].items():
        theirs, ours = median(rates["onnxruntime"]), median(rates["ours"])
        rows.append([MODELS[model], f"{theirs:.3g}", f"{ours:.3g}", f"{ours / theirs:.2f}"])
    return markdown(["Images per second", "ONNX Runtime", "finetune", "Ratio"], rows)


def scaling() -> str:
    rows = []
    for row in summary("scaling")["rows"]:
        middle, least, most = row["speed_up"]
        speed_up = f"{middle:.2f} ({least:.2f} to {most:.2f})"
        rows.append([row["job"], row["link"], f"{row['one_machine_seconds']} s", speed_up])
    return markdown(["Job", "Link", "One machine", "Speed-up on two"], rows)


def recovery() -> str:
    times = summary("recovery")["seconds"]
    rows = [[f"with {who}", f"{middle:.2f} s", f"{most:.2f} s"] for who, (middle, most) in times.items()]
    return markdown(["The run continues", "Median", "Maximum"], rows)


def host_result() -> Any:
    return json.loads((BENCHMARKS / "speed/host.json").read_text())


def median_and_range(values: Sequence[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def host() -> str:
    rounds = host_result()["rounds"]
    rows = []
    for title, ours, figure, peer, peer_title in HOST_ROWS:
        seconds, theirs = ([each[name][figure] for each in rounds] for name in (ours, peer))
        ratios = [one / other for one, other in zip(seconds, theirs, strict=True)]
        rows.append([title, f"{median(seconds):.2f}", peer_title, f"{median(theirs):.2f}", median_and_range(ratios)])
    return markdown(["Seconds", "finetune", "Peer", "The peer's", "Ratio"], rows)


def share_of_the_loader() -> float:
    return float(median(each["device"]["epoch"] / each["DataLoader"]["epoch"] for each in host_result()["rounds"]))


def host_steps() -> str:
    steps = host_result()["steps"]
    rows = [
        [title, f"{steps[name]['launches']:.0f}", f"{steps[name]['bytes'] / 1e6:.1f} MB"]
        for name, title in PIPELINES.items()
    ]
    return markdown(["A step of 128 images", "Launches", "Uploaded"], rows)


def large_job() -> str:
    rows = [
        [f"{row['images']:,}", *(f"{row[key]} s" for key in ("first_step", "end"))]
        + [f"{row[key]:,} MB" for key in ("coordinator", "worker")]
        for row in summary("large_job")["rows"]
    ]
    return markdown(["Images", "CPU time to the first step", "To the end", "Coordinator", "Largest worker"], rows)


def distance_to_teacher() -> list[float]:
    return [row["int8"] - row["teacher"] for row in summary("students")["sets"].values()]


def students() -> str:
    sets = summary("students")["sets"]
    gains = [row["int8"] - row["alone"] for row in sets.values()]
    distances = distance_to_teacher()
    rows = []
    for (name, row), distance, gain in zip(sets.items(), distances, gains, strict=True):
        points = [f"{row[key]:.1f}" for key in ("teacher", "alone", "int8")]
        times = [f"{row['ms']:.1f} ms", f"{row['cost']:.1f}"]
        rows.append([DATA_SETS[name], *points, signed(distance), signed(gain), *times])
    rows.append(["mean", "", "", "", mean_and_error(distances), mean_and_error(gains), "", ""])
    header = ["Test accuracy in %", "Teacher", "Alone", "Student", "Against teacher", "Against alone"]
    return markdown([*header, "Latency", "Cost"], rows)


TABLES: dict[str, Callable[[], str]] = {
    table.__name__: table
    for table in (
        *(recovery, scaling, host, host_steps, large_job, accuracy),
        *(default_recipe, notebook),
        *(multilayer_scale, label_errors, training, steps, inference, interfaces, students),
    )
}


def headlines() -> list[str]:
    """Returns the phrases in which the README quotes the results."""
    leads = [lead(methods) for methods in accuracy_results().values()]
    planted = review_result()["planted"]
    distances = distance_to_teacher()
    return [
        f"after {summary('recovery')['seconds']['a new worker'][0]:.1f} seconds",
        f"ResNet18 {summary('scaling')['rows'][0]['speed_up'][0]:.1f} times as fast",
        f"{100 * share_of_the_loader():.0f} % of the CPU time of PyTorch's DataLoader",
        f"{errors_at_the_front()} of the {planted} wrong training labels into the first {planted} places",
        f"lead of {mean_and_error(leads).removeprefix('+')} points",
        f"{speed_ratio('Xeon, fp32'):.1f} to {speed_ratio('Zen 3, fp32'):.1f} times as fast",
        f"lead was only {speed_ratio('Zen 5, bf16'):.1f}",
        f"{-mean(distances):.1f} points on average, and {-min(distances):.1f} at worst",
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
