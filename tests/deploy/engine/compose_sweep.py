"""A sweep with the compose file, as the guide describes it."""

import tempfile
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

from deployment import PAGE, PROMETHEUS, Deployment
from tools import Failed, until

from deploy import study


def run(deployment: Deployment, seen: Callable[[str], None]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        deployment.change_command(["sweep"], list(study.FLAGS), Path(folder) / "sweep.yaml")
        try:
            with study.probed(lambda: nullcontext(PAGE)) as probes:
                start(deployment)
                deployment.ends(600)
                seen(no_critical_alert())
            seen(study.check_result(lambda name: read(deployment, name)))
            seen(study.check_probes(probes))
            if restarted := deployment.restarted():
                raise Failed(f"Docker restarted {', '.join(restarted)}")
            study.check_workers(deployment.compose("logs", "--no-color", "worker-cpu"), deployment.workers)
            seen("no worker restarted")
        finally:
            deployment.down()


def start(deployment: Deployment) -> None:
    """The workers start last, so that Prometheus sees all of the job, however fast the machine is."""
    deployment.compose("up", "-d", "coordinator", "prometheus", log="up-sweep.log")
    until("the first scrape", 120, lambda: PROMETHEUS.now("finetune_run_state"))
    deployment.compose("up", "-d", "--no-deps", "worker-cpu", log="up-sweep-workers.log")


def read(deployment: Deployment, name: str) -> str:
    return deployment.compose("exec", "-T", "coordinator", "cat", f"/runs/{deployment.name}/{name}")


def no_critical_alert() -> str:
    """None has fired by the time that all rules have seen the finished job."""
    until("the finished job in Prometheus", 60, lambda: PROMETHEUS.now(f"{study.FINISHED} == 1"))
    before = evaluations()
    until("another evaluation of all rules", 60, lambda: evaluations().isdisjoint(before), pause=1)
    fired = PROMETHEUS.now('max_over_time(ALERTS{severity="critical", alertstate="firing"}[1h])')
    if fired:
        raise Failed(f"critical alerts fired: {', '.join(sorted(each['metric']['alertname'] for each in fired))}")
    return "no critical alert"


def evaluations() -> set[tuple[str, str]]:
    """Each rule with the time of its last evaluation."""
    return {(rule["name"], rule["lastEvaluation"]) for rule in PROMETHEUS.rules()}
