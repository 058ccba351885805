"""Turns the kit's results.json into Markdown."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from statistics import median
from typing import Any

Record = Mapping[str, Any]
Cases = Mapping[str, Sequence[Record]]


def table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    lines = [header, ["---"] * len(header), *rows]
    return "".join(f"| {' | '.join(str(cell).replace('|', '/') for cell in cells)} |\n" for cells in lines)


def spread(values: Sequence[float], form: str) -> str:
    """Returns the median, and the range if there is one."""
    middle, least, most = (format(value, form) for value in [median(values), min(values), max(values)])
    return middle if least == most else f"{middle} ({least} to {most})"


def accuracy(record: Record) -> float:
    """Returns the accuracy of the weights that a job keeps, in percent."""
    best = min(record["epochs"], key=lambda epoch: epoch["validation_loss"] or 0)
    return 100 * float(best["validation_accuracy"])


def line(record: Record) -> str:
    """Returns the main figures of one measurement."""
    if "says" in record:
        return f"{record['says']} ({record['seconds']} s)"
    if "speeds" in record:
        return f"{spread(record['speeds'], ',.0f')} images/s"
    return f"{record['seconds']:.2f} s, {accuracy(record):.1f} %"


def measured(cases: Cases, part: str) -> dict[str, dict[str, list[Record]]]:
    """Returns the measurements of a part by their subject and side."""
    subjects: dict[str, dict[str, list[Record]]] = {}
    for name, records in cases.items():
        if name.startswith(f"{part}/") and (complete := [record for record in records if "seconds" in record]):
            _, subject, side = name.split("/")
            subjects.setdefault(subject, {})[side] = complete
    return subjects


def title(side: str, records: Sequence[Record]) -> str:
    return side if all(record.get("fused", True) for record in records) else f"{side}, not fused"


def speedup(side: str, speeds: Mapping[str, float]) -> str:
    peers = [speed for name, speed in speeds.items() if not name.startswith("ours")]
    return f"{speeds[side] / max(peers):.2f}" if peers else ""


def job_rows(cases: Cases) -> Iterator[list[object]]:
    for job, sides in measured(cases, "jobs").items():
        seconds = {side: [record["seconds"] for record in records] for side, records in sides.items()}
        speeds = {side: 1 / median(own) for side, own in seconds.items()}
        for side, records in sides.items():
            later = [epoch for record in records for epoch in record["epochs"][1:] or record["epochs"]]
            yield [
                job, title(side, records), len(records), spread(seconds[side], ".2f"), speedup(side, speeds),
                spread([accuracy(record) for record in records], ".1f"),
                spread([len(record["epochs"]) for record in records], ".0f"),
                f"{median(epoch['seconds']['total'] for epoch in later):.3f}",
                f"{median(epoch['images_per_second'] for epoch in later):,.0f}",
            ]


def step_rows(cases: Cases) -> Iterator[list[object]]:
    for subject, sides in measured(cases, "steps").items():
        samples = {side: [speed for record in records for speed in record["speeds"]] for side, records in sides.items()}
        speeds = {side: median(own) for side, own in samples.items()}
        model, _, batch = subject.partition("-")
        for side, records in sides.items():
            step = f"{1000 * int(batch) / speeds[side]:.2f}"
            yield [model, batch, title(side, records), spread(samples[side], ",.0f"), step, speedup(side, speeds)]


def check_rows(cases: Cases) -> Iterator[list[object]]:
    rows = [records[-1] for records in cases.values() if "says" in records[-1]]
    for row in sorted(rows, key=lambda row: row["row"]):
        seen = "; ".join(f"{name} {value}" for name, value in row["seen"])
        yield [row["row"], row["run"], row["must"], seen, row["says"], row["seconds"]]


def listed(values: Mapping[str, float]) -> str:
    return "; ".join(f"{name} {value} ms" for name, value in values.items()) or "none"


def trace_blocks(name: str, record: Record) -> Iterator[str]:
    trace = record["trace"]
    yield f"## {name}\n"
    ends = ", ".join(map(str, trace["epoch_ends"]))
    yield (
        f"The traced job took {record['seconds']:.2f} s. Its epochs ended at {ends} s,"
        f" and the GPU worked from {trace['first_work']} to {trace['last_work']} s.\n"
    )
    yield f"CUDA calls of more than 1 ms, in total: {listed(trace['slow_calls_ms'])}.\n"
    for heading, period in trace["periods"].items():
        yield f"### {heading.capitalize()}\n"
        yield f"The GPU was busy for **{100 * period['busy']:.1f} %** of the time. Gaps: {listed(period['idle_ms'])}.\n"
        gaps = ([gap["at"], gap["ms"], " → ".join(gap["log"]), "; ".join(gap["calls"])] for gap in period["gaps"])
        yield table(["idle at, s", "ms", "log, from the last line before", "CUDA calls"], gaps)
        yield f"By kind: {listed(period['kinds_ms'])}.\n"
        kernels = (
            [each["ms"], each["launches"], f"{1000 * each['ms'] / each['launches']:.1f}", f"`{each['name'][:110]}`"]
            for each in period["kernels"][:15]
        )
        yield table(["ms", "launches", "µs each", "kernel"], kernels)


def page(results: Record) -> str:
    cases: Cases = results["cases"]
    blocks = ["; ".join(f"{name}: {value}" for name, value in results["machine"].items() if value) + "\n"]
    for name, records in cases.items():
        for record in [record for record in records if "trace" in record][-1:]:
            blocks += trace_blocks(name, record)
    relative = "speed relative to the fastest peer"
    jobs = ["job", "side", "runs", "seconds", relative, "accuracy, %", "epochs", "a later epoch, s", "its images/s"]
    for heading, header, rows in [
        ("Checks", ["#", "run", "must be seen", "seen", "verdict", "seconds"], list(check_rows(cases))),
        ("Steady steps", ["model", "batch", "side", "images/s", "a step, ms", relative], list(step_rows(cases))),
        ("Jobs", jobs, list(job_rows(cases))),
    ]:
        if rows:
            blocks += [f"## {heading}\n", table(header, rows)]
    errors = [(name, record["error"]) for name, records in cases.items() for record in records if "error" in record]
    if errors:
        blocks += ["## Failures\n", "".join(f"- {name}: {error.splitlines()[0]}\n" for name, error in errors)]
    return "\n".join(blocks)
