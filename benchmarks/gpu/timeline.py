"""Summarises the output of trace.cc with the logs of the traced run: when the GPU was idle, and what it computed."""

import json
import re
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from itertools import groupby
from pathlib import Path
from typing import Any, NamedTuple

from tools import Failed

SECOND, MILLISECOND = 10**9, 10**6
# The first pattern that matches a name decides.
KINDS = {
    "copies between host and GPU": r"^memcpy to",
    "fused normalisation": r"^(norm_|sum_over_groups)",
    "fused input": r"^(gather_images|to_squares)",
    "optimiser": r"^adam_|multi_tensor_apply",
    "libtorch's normalisation and pooling": r"batch_norm|batchnorm|::bn_|_pool",
    "cuDNN's layout changes": r"(?i)addpadding|nchwtonhwc|nhwctonchw|tensortransform|converttensor",
    "linear algebra": r"(?i)potr|trsm|syrk|getrf|syev|cusolver",
    "convolutions and matrix products": r"(?i)cudnn|cutlass|xmma|gemm|gemv|nvjet|convol|[wd]grad|fprop|splitk",
    "copies, casts and fills": r"(?i)^mem|copy|fill",
    "other kernels of libtorch": r"at::",
}


class Span(NamedTuple):
    start: int
    end: int
    kind: str
    place: str
    name: str


def records(file: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in file.read_text().splitlines()]


def parse(text: str) -> list[Span]:
    """Returns the spans in the order of their starts. A killed process may leave its last line incomplete."""
    rows = (line.split("\t") for line in text.splitlines())
    spans = sorted(Span(int(row[1]), int(row[2]), row[0], row[3], row[4]) for row in rows if len(row) == 5)
    if not any(span.kind == "gpu" for span in spans):
        raise Failed("the trace has no work of the GPU")
    return spans


def compact(spans: Sequence[Span]) -> str:
    """Returns a line of JSON that lists each kind, place and name, and then a line for each span.

    That has the nanoseconds since the previous span's start or since 1970, the duration, and an index into the list.
    """
    sources: dict[tuple[str, ...], int] = {}
    lines, previous = [], 0
    for span in spans:
        lines.append(f"{span.start - previous} {span.end - span.start} {sources.setdefault(span[2:], len(sources))}\n")
        previous = span.start
    return json.dumps(list(sources)) + "\n" + "".join(lines)


def example(began: float, seconds: float) -> str:
    """Returns a trace for a dry run, in which two streams together keep the GPU busy for 75 % of the time."""
    lines = []
    for start in range(int(began * SECOND), int((began + seconds) * SECOND), 20 * MILLISECOND):
        for kind, first, last, name in [("gpu", 0, 10, "fprop"), ("gpu", 5, 15, "f"), ("host", 15, 19, "cudaFree")]:
            lines.append(f"{kind}\t{start + first * MILLISECOND}\t{start + last * MILLISECOND}\t{first}\t{name}\n")
    return "".join(lines)


def nanoseconds(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp() * SECOND)


def epoch_ends(logs: Path) -> list[int]:
    """Returns the Unix time of each epoch's end. The run counts from an origin that only the files' times reveal."""
    ends = [int(epoch["run_seconds"] * SECOND) for epoch in records(logs / "metrics.jsonl")]
    origin = min(file.stat().st_mtime_ns - end for file, end in zip(sorted(logs.glob("[0-9]*.json")), ends))
    return [origin + end for end in ends]


def messages(logs: Path) -> list[tuple[int, str]]:
    """Returns the run's events, the ends of its epochs and its workers' log lines, in order."""
    found = [(nanoseconds(event["time"]), f"event {event['event']}") for event in records(logs / "events.jsonl")]
    found += [(end, f"end of epoch {number}") for number, end in enumerate(epoch_ends(logs), 1)]
    for log in logs.glob("worker-*.log"):
        for time, text in re.findall(r"^(\d{4}-\S+Z) +[A-Z]+ (.*)$", log.read_text(errors="replace"), re.MULTILINE):
            found.append((nanoseconds(time), text.rpartition("training thread ")[2][-90:]))
    return sorted(found)


def idle_times(work: Sequence[Span], first: int, last: int) -> list[tuple[int, int]]:
    """Returns the parts of a period that no span covers."""
    gaps, reached = [], first
    for span in work:
        if span.start >= last:
            break
        if span.start > reached:
            gaps.append((reached, span.start))
        reached = max(reached, span.end)
    return gaps + [(reached, last)] * (reached < last)


def summarise(spans: Sequence[Span], logs: Path, began: float) -> dict[str, Any]:
    """Returns the figures of a trace. Points in time are seconds since `began`, the start of the command."""
    work, calls = ([span for span in spans if span.kind == kind] for kind in ["gpu", "host"])
    origin, ends, said = int(began * SECOND), epoch_ends(logs), messages(logs)
    times = [time for time, _ in said]

    def at(time: int) -> float:
        return round((time - origin) / SECOND, 3)

    def describe(start: int, end: int) -> dict[str, Any]:
        texts = [text for _, text in said[max(bisect_left(times, start) - 1, 0) : bisect_right(times, end)]]
        texts = [text for text, _ in groupby(texts)]
        overlaps: Counter[str] = Counter()
        for call in calls:
            overlaps[f"{call.name} in {call.place}"] += max(min(call.end, end) - max(call.start, start), 0)
        return {
            "at": at(start),
            "ms": round((end - start) / MILLISECOND, 1),
            "log": texts if len(texts) <= 7 else [*texts[:3], "...", *texts[-3:]],
            "calls": [f"{name} {time / MILLISECOND:.0f} ms" for name, time in overlaps.most_common(3) if time],
        }

    def period(first: int, last: int) -> dict[str, Any]:
        gaps = sorted(idle_times(work, first, last), key=lambda gap: gap[0] - gap[1])
        lengths = [end - start for start, end in gaps]
        durations: Counter[str] = Counter()
        launches: Counter[str] = Counter()
        for span in work:
            if first <= span.start < last:
                durations[span.name] += span.end - span.start
                launches[span.name] += 1
        kinds: Counter[str] = Counter()
        for name, time in durations.items():
            kinds[next((kind for kind, pattern in KINDS.items() if re.search(pattern, name)), "other")] += time
        bounds = {"below 10 µs": (0, 10**4), "up to 1 ms": (10**4, MILLISECOND), "longer": (MILLISECOND, last)}
        return {
            "from": at(first),
            "to": at(last),
            "busy": 1 - sum(lengths) / max(last - first, 1),
            "idle_ms": {
                name: round(sum(length for length in lengths if low <= length < high) / MILLISECOND, 1)
                for name, (low, high) in bounds.items()
            },
            "gaps": [describe(*gap) for gap in sorted(gaps[:12])],
            "kinds_ms": {kind: round(time / MILLISECOND, 1) for kind, time in kinds.most_common()},
            "kernels": [
                {"name": name, "launches": launches[name], "ms": round(time / MILLISECOND, 2)}
                for name, time in durations.most_common(30)
            ],
        }

    slow: Counter[str] = Counter()
    for call in calls:
        slow[f"{call.name} in {call.place}"] += call.end - call.start
    return {
        "epoch_ends": [at(end) for end in ends],
        "first_work": at(work[0].start),
        "last_work": at(max(span.end for span in work)),
        "slow_calls_ms": {name: round(time / MILLISECOND) for name, time in slow.most_common(12)},
        "periods": {
            "until the end of the first epoch": period(origin, ends[0]),
            "the epochs after the first": period(ends[0], ends[-1]),
        },
    }
