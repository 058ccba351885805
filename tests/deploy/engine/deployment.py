"""The compose file of the project, under a project name of the test's own."""

import json
import tempfile
from dataclasses import dataclass
from pathlib import Path

from engine import Engine
from tools import ROOT, Failed, get, until
from tools.coordinator import lines
from tools.prometheus import Json, Prometheus

PROJECT = "finetune-engine-test"
PAGE, PROMETHEUS = "http://127.0.0.1:9095", Prometheus("http://127.0.0.1:9090")


@dataclass(frozen=True)
class Moment:
    """How far a run is."""

    state: str
    generation: int
    world: int
    position: tuple[int, int]
    events: tuple[Json, ...]


class Deployment:
    """One run of the compose file with the profile `cpu`; a `long` run is there to be disturbed."""

    def __init__(self, engine: Engine, name: str, workers: int, grafana: bool, long: bool = False) -> None:
        self.engine, self.name, self.workers = engine, name, workers
        # The folder of images to mount. Without one, the run is the demo.
        self.data: Path | None = None
        self.services = ["coordinator", "worker-cpu", "prometheus", *(["grafana"] if grafana else [])]
        files = [ROOT / "deploy/compose.yaml", *([Path(__file__).with_name("long.yaml")] if long else [])]
        self.files = [word for file in files for word in ("-f", str(file))]

    def compose(self, *arguments: str, log: str | None = None) -> str:
        # Without the variables of a file `deploy/.env`.
        return self.engine.compose(
            "-p", PROJECT, "--env-file", "/dev/null", *self.files, "--profile", "cpu", *arguments,
            log=log, RUN=self.name, WORKERS=str(self.workers), CALTECH101=str(self.data or ""),
        )

    def change_command(self, before: list[str], after: list[str], file: Path) -> None:
        """Adds words around the coordinator's `command`. A user edits the compose file; this writes another."""
        shipped = json.loads(self.compose("config", "--format", "json"))["services"]["coordinator"]["command"]
        # JSON is YAML.
        file.write_text(json.dumps({"services": {"coordinator": {"command": [*before, *shipped, *after]}}}))
        self.files += ["-f", str(file)]

    def build(self) -> None:
        self.compose("build", *self.services, log="build.log")

    def up(self) -> None:
        self.compose("up", "-d", *self.services, log=f"up-{self.name}.log")

    def down(self) -> None:
        """Removes the containers, networks and volumes; what the containers logged stays."""
        try:
            self.compose("logs", "--no-color", log=f"containers-{self.name}.log")
        finally:
            self.compose("down", "--volumes", log=f"down-{self.name}.log")

    def containers(self, service: str) -> list[str]:
        """Names of the containers of a service, in the order of their numbers."""
        listed = self.engine.docker(
            "ps", "-a", "--format", "{{.Names}}",
            "--filter", f"label=com.docker.compose.project={PROJECT}",
            "--filter", f"label=com.docker.compose.service={service}",
        )
        return sorted(listed.split())

    def all(self) -> list[str]:
        return [name for service in self.services for name in self.containers(service)]

    def state(self, container: str) -> Json:
        found: Json = self.engine.inspect(container)["State"]
        return found

    def restarted(self) -> list[str]:
        """The containers that Docker has restarted."""
        return [name for name in self.all() if self.engine.inspect(name)["RestartCount"]]

    def healthy(self) -> bool:
        """Whether all containers run and all health checks pass."""
        states = [self.state(name) for name in self.all()]
        return all(state.get("Health", {}).get("Status") == "healthy" for state in states)

    def moment(self) -> Moment:
        status = json.loads(get(f"{PAGE}/status"))
        return Moment(
            status["state"], status["generation"], status["world_size"],
            (status["epoch"] or 0, status["step"] or 0), tuple(status["events"]),
        )

    def trains(self, after: int = 0, seconds: float = 90) -> None:
        """Waits until all workers make steps in a group newer than `after`."""

        def formed() -> Moment | None:
            now = self.moment()
            fits = now.state == "training" and now.world == self.workers and now.generation > after
            return now if fits else None

        first = until(f"{self.workers} workers in a group after number {after}", seconds, formed)
        until("a step", 60, lambda: self.moment().position > first.position, pause=0.05)

    def complete(self) -> None:
        """Starts what does not run, and waits until all workers train."""
        self.engine.docker("start", *self.all())
        self.trains()

    def ends(self, seconds: float) -> None:
        ends = {"finished", "failed"}
        until("the end of the run", seconds, lambda: self.moment().state in ends, pause=1)
        if (state := self.moment().state) != "finished":
            raise Failed(f"the run is {state}")

    def epochs(self) -> list[Json]:
        """The records of the run, from its directory, which is copied as an operator does."""
        with tempfile.TemporaryDirectory() as folder:
            self.compose("cp", f"coordinator:/runs/{self.name}", f"{folder}/results")
            return lines(Path(folder) / "results" / "metrics.jsonl")
