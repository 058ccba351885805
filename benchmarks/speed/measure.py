"""Runs one command and measures it from outside: wall time, CPU time and memory of all of its
processes, and the time of its first optimizer step.
"""

import json
import os
import pathlib
import re
import subprocess
import time

from tools import get
from tools.coordinator import family, lines, value

TIMEOUT = 3600
PAUSE, MEMORY = 0.02, 2


def run(variant, command, environment, out):
    """The measurements of one run. All times are from exec."""
    ours = variant == "ours"
    out.mkdir(parents=True)
    log = out / "output.txt"
    with open(log, "w") as output:
        began = looked = time.time()
        process = subprocess.Popen(command, env=os.environ | environment, cwd=out, stdin=subprocess.DEVNULL,
                                   stdout=output, stderr=subprocess.STDOUT)
    first, memory = None, 0
    while (ended := os.wait4(process.pid, os.WNOHANG))[0] == 0:
        if ours and first is None:
            first = first_step(log)
        # Rarely: reading the memory of a process takes time from the run that is measured.
        if time.time() > looked + MEMORY:
            looked, memory = time.time(), max(memory, sum(map(memory_of, family(process.pid))))
        if time.time() > began + TIMEOUT:
            process.terminate()
        time.sleep(PAUSE)
    job, (_, status, usage) = time.time() - began, ended
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode != 0:
        raise SystemExit(f"{variant} exited with code {process.returncode}; the end of {log}:\n{log.read_text()[-3000:]}")
    if ours:
        epochs = of_coordinator(out / "run")
    else:
        (event, *epochs) = lines(out / "events.jsonl")
        first = event["first_step"]
    return {"first_step": first - began, "job": job, "epochs": epochs,
            "cpu_seconds": usage.ru_utime + usage.ru_stime, "peak_pss": memory}


def first_step(log):
    """When the coordinator made its first step; nothing if it has not."""
    address = re.search(r"metrics: (http://\S+)", log.read_text())
    try:
        metrics = get(address[1]) if address else ""
    except OSError:
        return None  # It is about to exit.
    count = value(metrics, "finetune_steps_total")
    # After one step its timestamp is exact; after several short steps now is close enough.
    return value(metrics, "finetune_last_step_timestamp_seconds") if count == 1 else time.time() if count else None


def of_coordinator(run):
    """The coordinator's metrics under the names of the PyTorch programs."""
    images = len(json.loads((run / "split.json").read_text())["train"])
    return [{"epoch": epoch["epoch"], "train_seconds": images / epoch["images_per_second"],
             "validation_seconds": epoch["seconds"]["validation"], "seconds": epoch["seconds"]["total"],
             "train_loss": epoch["train_loss"], "validation_loss": epoch["validation_loss"],
             "accuracy": epoch["validation_accuracy"]} for epoch in lines(run / "metrics.jsonl")]


def memory_of(pid):
    """The proportional set size in bytes, which counts shared pages once."""
    try:
        text = pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text()
    except OSError:
        return 0
    found = re.search(r"^Pss: +(\d+) kB", text, re.MULTILINE)
    return int(found[1]) * 1024 if found else 0
