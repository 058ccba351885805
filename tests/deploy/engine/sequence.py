"""The phases of the test, in their order."""

import argparse
import json
import os
import statistics
import tempfile
import time
from pathlib import Path

import bases
import compose_data
import compose_sweep
import faults
import hardening
from deployment import PAGE, PROMETHEUS, Deployment
from engine import Engine
from phases import Phases
from tools import Failed, get, say, until
from tools.coordinator import Run, lines
from tools.prometheus import Json

GRAFANA = "http://127.0.0.1:3000"
# A network that learned the demo set; a guess is right for one image of four or less.
ACCURACY = 0.9
# The speed in containers beside that on the bare host.
SPEED = 0.9


def run(engine: Engine, options: argparse.Namespace) -> int:
    """Returns the exit code of the test."""
    phases = Phases()
    with phases.phase("engine", 60, needed=True) as seen:
        seen(engine.version())
    with phases.phase("base images", 900, needed=True) as seen:
        grafana = bases.provide(engine, options.state, seen)
    demo = Deployment(engine, "demo", 2, grafana)
    with phases.phase("images built", 7200, needed=True) as seen:
        demo.build()
        images = engine.docker("images", "--format", "{{.Repository}} {{.Size}}", "--filter", "reference=finetune/*")
        seen(", ".join(sorted(images.splitlines())))
    if not options.only_build:
        try:
            trained(demo, phases)
        finally:
            demo.down()
        with phases.phase("pretrained weights on mounted images", 900) as seen:
            compose_data.run(Deployment(engine, "photos", 2, grafana), seen)
        with phases.phase("sweep", 900) as seen:
            compose_sweep.run(Deployment(engine, "sweep", 2, grafana), seen)
        disturbed = Deployment(engine, "disturbed", 2, grafana, long=True)
        try:
            survives(disturbed, phases)
        finally:
            disturbed.down()
        for workers in options.speed:
            with phases.phase(f"speed of {workers} workers", 1200) as seen:
                seen(compared(Deployment(engine, f"speed-{workers}", workers, grafana), options.programs))
    say(f"failed: {', '.join(phases.failed)}" if phases.failed else "all of it held")
    return 1 if phases.failed else 0


def trained(demo: Deployment, phases: Phases) -> None:
    """A run to its end, and what is to be seen of it meanwhile and afterwards."""
    with phases.phase("demo starts", 180, needed=True):
        demo.up()
        demo.trains()
    with phases.phase("health checks", 90):
        until("healthy containers", 80, demo.healthy)
    with phases.phase("Prometheus", 130) as seen:
        found = until("steps in Prometheus", 60, lambda: PROMETHEUS.now("rate(finetune_steps_total[30s]) > 0"))
        seen(f"{float(found[0]['value'][1]):.1f} steps a second")
        seen(f"{until('the evaluation of all rules', 60, rules)} rules ok")
    if "grafana" in demo.services:
        with phases.phase("Grafana", 60):
            until("Grafana", 50, dashboards)
    with phases.phase("demo trained to its end", 600) as seen:
        demo.ends(580)
        best = max(epoch["validation_accuracy"] for epoch in demo.epochs())
        seen(f"accuracy {best:.2%}")
        if best < ACCURACY:
            raise Failed(f"below {ACCURACY:.0%}")
    with phases.phase("finished run stays visible", 90):
        # For more than the 15 s for which a coordinator serves Prometheus by default: a sample comes each 5 s.
        expr = 'sum(sum_over_time(finetune_run_state{state="finished"}[5m])) >= 6'
        until("six samples of the finished run", 60, lambda: PROMETHEUS.now(expr))
        if get(f"{PAGE}/readyz").strip() != "ready" or demo.moment().state != "finished":
            raise Failed("the page does not show a finished run")
        if not demo.healthy():
            raise Failed("a container is not healthy after the run")
        if restarted := demo.restarted():
            raise Failed(f"Docker restarted {', '.join(restarted)}")
    with phases.phase("containers are locked", 60) as seen:
        seen(hardening.check(demo))
    if demo.engine.outside:
        with phases.phase("workers are confined", 60) as seen:
            seen(hardening.workers_are_confined(demo))


def rules() -> int:
    """The number of rules, once all are evaluated without an error."""
    found = PROMETHEUS.rules()
    if wrong := [f"{rule['name']}: {rule.get('lastError')}" for rule in found if rule["health"] == "err"]:
        raise RuntimeError("; ".join(wrong))
    return len(found) if all(rule["health"] == "ok" for rule in found) else 0


def dashboards() -> bool:
    """Grafana has the dashboards, and its data source answers."""
    found = {one["title"] for one in json.loads(get(f"{GRAFANA}/api/search", type="dash-db"))}
    if not found >= {"Run", "Fleet", "Coordinator"}:
        raise Failed(f"Grafana has the dashboards {sorted(found)}")
    answer = json.loads(get(f"{GRAFANA}/api/datasources/proxy/uid/prometheus/api/v1/query", query="up"))
    return bool(answer["data"]["result"])


def survives(disturbed: Deployment, phases: Phases) -> None:
    with phases.phase("long run starts", 180, needed=True):
        disturbed.up()
        disturbed.trains()
    for what, limit, fault in (
        ("worker crashed", 150, faults.worker_crashed),
        ("container killed", 150, faults.killed),
        ("launcher crashed", 150, faults.crashed),
        ("workers drained on SIGTERM", 150, faults.drained),
        ("coordinator restarted", 240, faults.coordinator_restarted),
        ("all stopped", 120, faults.stopped),
    ):
        with phases.phase(what, limit) as seen:
            # Whatever the check before has left, should it have failed.
            disturbed.complete()
            seen(fault(disturbed))


def compared(deployment: Deployment, programs: Path) -> str:
    """Training speed in the containers beside that of the same demo run on the bare host."""
    wait_for_quiet()
    with tempfile.TemporaryDirectory() as folder:
        flags = [f"--workers={deployment.workers}", "--data=demo", "--metrics-linger=0"]
        with Run(programs, Path(folder) / "run", *flags) as on_host:
            on_host.ends()
        host = speed(lines(on_host.directory / "metrics.jsonl"))
    wait_for_quiet()
    try:
        deployment.up()
        deployment.trains()
        deployment.ends(600)
        share = speed(deployment.epochs()) / host
    finally:
        deployment.down()
    if share < SPEED:
        raise Failed(f"{share:.0%} of the {host:.0f} images/s on the host; at least {SPEED:.0%} is required")
    return f"{share:.0%} of the {host:.0f} images/s on the host"


def speed(epochs: list[Json]) -> float:
    """Without the first epoch, in which libtorch warms up."""
    return statistics.median(float(epoch["images_per_second"]) for epoch in epochs[1:])


def wait_for_quiet() -> None:
    """Waits two minutes at most until others leave the processors alone."""
    deadline = time.monotonic() + 120
    while os.getloadavg()[0] > 0.1 * (os.cpu_count() or 1) and time.monotonic() < deadline:
        time.sleep(2)
