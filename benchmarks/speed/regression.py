"""Compares the speed ratios of a benchmark with the recorded ones. It has no side effects.

Both sides of a ratio are measured in turns on one machine, so it varies far less than a time does.
"""

from statistics import median
from typing import Any

# A ratio fails below this share of the lowest recorded one. Machines and rounds differ by less.
SHARE = 0.75


def ratios(result: dict[str, Any]) -> dict[str, float]:
    """Returns our speed relative to the peer's, by a name that is the same for comparable work."""
    found = {}
    for workers, runs in result["runs"].items():
        if "job" in result and {"ours", "tuned"} <= runs.keys():
            ours, tuned = (median(run["epochs"][-1]["train_seconds"] for run in runs[name]) for name in ("ours", "tuned"))
            found[f"training against tuned PyTorch ({result['job']}, workers: {workers})"] = tuned / ours
    for model, rates in result.get("inference", {}).items():
        name = f"{model} against ONNX Runtime ({result['size']} px)"
        found[name] = median(rates["ours"]) / median(rates["onnxruntime"])
    return found


def find(result: dict[str, Any], recorded: list[dict[str, Any]]) -> list[str]:
    """Returns one line for each ratio that has fallen well below all recorded values of it."""
    known = [ratios(record) for record in recorded]
    lines = []
    for name, ratio in ratios(result).items():
        lowest = min((record[name] for record in known if name in record), default=0.0)
        if ratio < SHARE * lowest:
            lines.append(f"regression: {name} is {ratio:.2f} times as fast, but {lowest:.2f} is recorded")
    return lines
