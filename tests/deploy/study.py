"""The sweep that the tests of Compose and of Kubernetes both run, and what must hold of it."""

import json
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from http.client import HTTPException
from itertools import dropwhile
from urllib.error import HTTPError

from tools import Failed, get
from tools.coordinator import value

# The first candidate diverges, the second learns, and the third hardly changes its random weights.
FLAGS = ("--vary=lr=1e30,3e-3,1e-8", "--epochs=3", "--limit-per-class=40", "--image-size=40")
STATES = ["failed", "finished", "finished"]
WINNER = 2
DIVERGED = 10
PATHS = ("/healthz", "/", "/status", "/metrics")
# Seconds between two rounds of probes.
PAUSE = 0.1
# One scrape of either of these raises a critical alert.
ALARMING = ('finetune_run_state{state="failed"}', 'finetune_stop_reason_info{reason="non_finite_loss"}')
FINISHED = 'finetune_run_state{state="finished"}'


@dataclass(frozen=True)
class Probe:
    """One request. `text` is the body, or else the error. A probe that got an HTTP error is `answered`."""

    time: str
    path: str
    text: str
    answered: bool
    ok: bool


def probe(url: str, path: str) -> Probe:
    now = time.strftime("%H:%M:%S")
    try:
        return Probe(now, path, get(url + path), answered=True, ok=True)
    except (Failed, OSError, HTTPException) as error:
        return Probe(now, path, str(error), answered=isinstance(error.__cause__, HTTPError), ok=False)


@contextmanager
def probed(connect: Callable[[], AbstractContextManager[str]]) -> Iterator[list[Probe]]:
    """Probes the coordinator throughout the block, and once after it. `connect` provides its URL, and is called
    again after a failure, because that ends a forwarded port."""
    probes: list[Probe] = []
    done = threading.Event()

    def until_failure(url: str) -> None:
        while True:
            last = done.wait(PAUSE)
            probes.extend(probe(url, path) for path in PATHS)
            if last or not probes[-1].ok:
                return

    def watch() -> None:
        while not done.wait(PAUSE):
            try:
                with connect() as url:
                    until_failure(url)
            except Failed as error:
                probes.append(Probe(time.strftime("%H:%M:%S"), "the port", str(error), answered=False, ok=False))

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield probes
    finally:
        done.set()
        thread.join()


def check_probes(probes: list[Probe]) -> str:
    """From the first answer to one that shows the finished job, every probe succeeds and no counter falls."""
    served = list(dropwhile(lambda each: not each.answered, probes))
    # The coordinator may exit after the job.
    while served and not served[-1].answered:
        served.pop()
    if failed := [each for each in served if not each.ok]:
        first = failed[0]
        raise Failed(f"{len(failed)} of {len(served)} probes failed, first {first.path} at {first.time}: {first.text}")
    scrapes = [each for each in served if each.path == "/metrics"]
    if not scrapes or value(scrapes[0].text, FINISHED) or not value(scrapes[-1].text, FINISHED):
        raise Failed(f"the {len(scrapes)} answers of /metrics do not lead from an open job to a finished one")
    latest: dict[str, float] = {}
    for scrape in scrapes:
        now = counters(scrape.text)
        for series, count in now.items():
            if count < latest.get(series, 0):
                raise Failed(f"{series} fell from {latest[series]:g} to {count:g} at {scrape.time}")
        latest |= now
        for series in ALARMING:
            if value(scrape.text, series):
                raise Failed(f"{series} was 1 at {scrape.time}")
    if not latest.get("finetune_steps_total") or value(scrapes[-1].text, 'finetune_candidates{state="failed"}') != 1:
        raise Failed("the last metrics do not count the steps and the failed candidate")
    return f"{len(served)} probes succeeded, and none of {len(latest)} counters fell"


def counters(metrics: str) -> dict[str, float]:
    """The series of all counters and histograms."""
    names = "|".join(re.findall(r"^# TYPE (\w+) (?:counter|histogram)$", metrics, re.MULTILINE))
    found = re.findall(rf"^((?:{names})(?:_total|_bucket|_sum|_count)?(?:{{.*}})?) (\S+)$", metrics, re.MULTILINE)
    return {series: float(count) for series, count in found}


def check_result(read: Callable[[str], str]) -> str:
    """The job succeeded with the right winner. `read` returns a file of its directory."""
    last = json.loads(read("events.jsonl").splitlines()[-1])
    if last["event"] != "ended" or not last["ok"]:
        raise Failed(f"the last event of the job is {last}")
    study = json.loads(read("study.json"))
    results = [candidate["result"] for candidate in study["candidates"]]
    if [result["state"] for result in results] != STATES or results[0]["exit_code"] != DIVERGED:
        raise Failed(f"the results of the candidates are {results}")
    if study["winner"] != WINNER:
        raise Failed(f"candidate {study['winner']} won, with the results {results}")
    if read("metrics.jsonl") != read(f"candidates/{WINNER}/metrics.jsonl"):
        raise Failed("the job's directory does not have the epochs of the winner")
    return f"candidate {WINNER} won with a loss of {results[1]['loss']:.2f} against {results[2]['loss']:.2f}"


def check_workers(log: str, workers: int) -> None:
    """By the log of a launcher, each worker was started once and stayed with the coordinator to the end."""
    if (started := log.count("started a worker")) != workers:
        raise Failed(f"a launcher of {workers} workers started {started} processes")
    # With --stay, a worker restarts in its own process, which its launcher does not notice.
    restarted: set[str] = set()
    for line in log.splitlines():
        if rank := re.search(r"local.rank\W+(\d+)", line):
            if "waiting for the next" in line:
                restarted.add(rank[1])
            elif "joined run" in line and rank[1] in restarted:
                raise Failed(f"a worker restarted during the job: {line}")
    if lost := re.search(r".*lost the coordinator.*", log):
        raise Failed(f"a worker logged: {lost[0]}")
