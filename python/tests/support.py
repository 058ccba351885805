"""Settings and helpers of the tests."""

import contextlib
import csv
import json
import os
import time
from pathlib import Path

COLOURS = ["blue", "green", "red"]
TINY = {
    "model": "tiny",
    "pretrained": "none",
    "recipe": "notebook",
    "image_size": 33,
    "batch_size": 4,
    "epochs": 1,
    "workers": 1,
    "threads_per_worker": 1,
    "device": "cpu",
    "precision": "fp32",
}
# This run ends only when a test stops it, and its last checkpoint may take any time.
ENDLESS = TINY | {"epochs": 10_000, "patience": 10_000, "grace": 300, "run_dir": "endless"}


def programs():
    """Returns the ids of the coordinators and workers in the working directory, which each test has to itself."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            name = (process / "comm").read_text().strip()
            if name in ("coordinator", "worker") and os.path.samefile(process / "cwd", "."):
                found.append(int(process.name))
    return found


def wait_until(condition):
    """The deadline only turns a hang into a failure."""
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def end_reason(run):
    events = map(json.loads, (run.path / "events.jsonl").read_text().splitlines())
    return [event["reason"] for event in events if event["event"] == "ended"][-1]


def review_content(page):
    return json.loads(Path(page).read_text().split('application/json">')[1].split("</script>")[0])


def save_decisions(file, content, items, labels):
    """Writes the file that the review page with this content saves for a class of each of the items."""
    with open(file, "w", newline="") as opened:
        writer = csv.writer(opened)
        writer.writerow(["image", "decision", "class", "id", "source", "run"])
        for item, label in zip(items, labels, strict=False):
            source = "" if item["label"] else content["source"]
            writer.writerow([item["image"], "new", label, item["id"], source, content["run"]])
