"""Tests the manifests on a real cluster, in a namespace of its own. `make k8s-test` runs it."""

import argparse
import json
import secrets
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from kubectl import Json, Kubectl
from overlay import LABEL, Overlay
from tools import Failed, need, run, say, stop_once, until

from deploy import fine_tuning, study

COORDINATOR = "coordinator-0"
CLAIM = f"runs-{COORDINATOR}"
DIRECTORY = "/runs/main"
SWEEP = "/runs/sweep"
PHOTOS = "/runs/photos"
# The run ends this many epochs after the one that was finished last.
EPOCHS_LEFT = 2
# Kills the worker of a pod, and not its launcher.
CRASH = 'for p in /proc/[0-9]*; do ! grep -qsxz FINETUNE_LOCAL_RANK=0 $p/environ || kill -KILL ${p#/proc/}; done'

Position = tuple[int, int]


class Test:
    """The steps of the test, in their order. Each returns what it found."""

    def __init__(self, kubectl: Kubectl, overlay: Overlay) -> None:
        self.kubectl, self.overlay = kubectl, overlay
        # What the volume had when the run had ended.
        self.left_behind: dict[str, list[Json]] = {}

    def apply(self) -> str:
        # It fails if there is such a namespace.
        self.kubectl("create", "-k", str(self.overlay.namespace))
        self.kubectl("apply", "-k", str(self.overlay.run))
        pods = self.ready(2, 600)
        return ", ".join(f"{name} on {pod['spec']['nodeName']}" for name, pod in sorted(pods.items()))

    def ready(self, workers: int, seconds: float = 300) -> dict[str, Json]:
        """Waits until the pods of the coordinator and of so many workers are ready, and no other is there."""
        wanted = {COORDINATOR, *(f"worker-{index}" for index in range(workers))}

        def found() -> dict[str, Json]:
            pods = self.kubectl.pods()
            if pods.keys() != wanted:
                raise Failed(f"the pods are {', '.join(sorted(pods))}")
            for name, pod in pods.items():
                for container in pod["status"].get("containerStatuses", []):
                    reason = container["state"].get("waiting", {}).get("reason", "")
                    if "Image" in reason:
                        raise RuntimeError(f"{name} has no image: {reason}; set REGISTRY, or load the images")
                conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
                if conditions.get("Ready") != "True":
                    raise Failed(f"{name} is not ready")
            return pods

        return until(f"{', '.join(sorted(wanted))} to be ready", seconds, found, pause=2)

    def status(self) -> Json:
        status: Json = json.loads(self.kubectl.page(COORDINATOR, 9095, "/status"))
        return status

    def trains(self, ranks: int = 2) -> Json:
        """Waits until the run trains with so many ranks, and then makes steps."""

        def training(after: Position = (0, 0)) -> Json | None:
            now = self.status()
            right = now["state"] == "training" and now["world_size"] == ranks
            return now if right and position(now) > after else None

        first = until(f"a run with {ranks} ranks", 300, training, pause=2)
        return until("a step", 300, lambda: training(position(first)), pause=2)

    def scale(self) -> str:
        for count in 3, 1, 2:
            self.kubectl("scale", "statefulset/worker", f"--replicas={count}")
            self.ready(count)
            self.trains(count)
        return "trains with 3 workers, with 1, and with 2"

    def crash(self) -> str:
        """The launcher restarts a killed worker, and the container keeps running."""

        def restarts() -> int:
            return int(self.kubectl.pods()["worker-1"]["status"]["containerStatuses"][0]["restartCount"])

        generation, before = self.trains()["generation"], restarts()
        self.kubectl("exec", "worker-1", "--", "/bin/sh", "-c", CRASH)
        until("a new process group", 300, lambda: self.status()["generation"] > generation, pause=2)
        self.trains()
        if restarts() != before:
            raise Failed("the container of worker-1 was restarted")
        return "the launcher of worker-1 restarted its worker"

    def drain(self) -> str:
        """Only a worker of this test is evicted: the cluster may have other pods."""
        node = self.kubectl.pods()["worker-1"]["spec"]["nodeName"]
        selector = f"{LABEL}={self.overlay.name},statefulset.kubernetes.io/pod-name=worker-1"
        try:
            self.kubectl(
                "drain", node, f"--pod-selector={selector}", "--ignore-daemonsets", "--delete-emptydir-data",
                "--timeout=240s", seconds=250,
            )
        finally:
            self.kubectl("uncordon", node)
        now = self.ready(2)["worker-1"]["spec"]["nodeName"]
        self.trains()
        return f"worker-1 left {node}, and is on {now}"

    def delete_coordinator(self) -> str:
        """The new one continues where the former was stopped: at SIGTERM that writes a checkpoint."""
        before = self.trains()
        self.kubectl("delete", "pod", COORDINATOR, "--wait", seconds=250)
        now = self.trains()
        resumed = [event for event in now["events"] if event["event"] == "resumed" and event not in before["events"]]
        if not resumed:
            raise Failed("the coordinator began a new run instead of resuming the one on its volume")
        if (resumed[-1]["epoch"], resumed[-1]["completed"]) < position(before):
            raise Failed(f"the run went back from {position(before)} to {resumed[-1]}")
        self.has_epochs_of(before, now["history"])
        return f"was at {position(before)}, resumed, and is at {position(now)}"

    def has_epochs_of(self, before: Json, rows: list[Json]) -> None:
        losses = [row["train_loss"] for row in before["history"]]
        if [row["train_loss"] for row in rows][: len(losses)] != losses:
            raise Failed("the run does not have the epochs of the former coordinator")

    def end(self) -> str:
        """The number of epochs is lowered: as any change of a template it restarts the coordinator, which
        resumes."""
        before = self.trains()
        self.overlay.train(len(before["history"]) + EPOCHS_LEFT)
        self.kubectl("apply", "-k", str(self.overlay.run))
        files = self.ended()
        self.has_epochs_of(before, files["metrics.jsonl"])
        last = files["events.jsonl"][-1]
        if last["event"] != "ended" or not last["ok"]:
            raise Failed(f"the last event of the run is {last}")
        self.kubectl("exec", COORDINATOR, "--", "test", "-s", f"{DIRECTORY}/best.safetensors")
        self.left_behind = files
        return f"{len(files['metrics.jsonl'])} epochs, {last['reason']}"

    def ended(self) -> dict[str, list[Json]]:
        """Waits for the end of the run; the lines of the files that tell its history."""
        self.exited()
        texts = {name: self.read(f"{DIRECTORY}/{name}") for name in ("metrics.jsonl", "events.jsonl")}
        return {name: [json.loads(line) for line in text.splitlines()] for name, text in texts.items()}

    def exited(self) -> None:
        """Waits until the coordinator has exited with code 0."""
        until("the end of the run", 600, lambda: [self.kubectl("exec", COORDINATOR, "--", "test", "-e", "/tmp/ended")], 2)

    def read(self, path: str) -> str:
        return self.kubectl("exec", COORDINATOR, "--", "cat", path)

    def delete(self) -> None:
        self.kubectl("delete", "-k", str(self.overlay.run), "--timeout=180s", seconds=190)
        until("the end of the pods", 180, lambda: not self.kubectl.pods(), pause=2)

    def delete_and_apply(self) -> str:
        """The volume stays, with the run."""
        claim = self.kubectl.get("persistentvolumeclaim", CLAIM)["metadata"]["uid"]
        self.delete()
        self.kubectl("apply", "-k", str(self.overlay.run))
        if self.ended() != self.left_behind:
            raise Failed("the files of the old run have changed")
        if self.kubectl.get("persistentvolumeclaim", CLAIM)["metadata"]["uid"] != claim:
            raise Failed(f"the claim {CLAIM} is another one than before")
        return f"{CLAIM} still has {len(self.left_behind['metrics.jsonl'])} epochs"

    def sweep(self) -> str:
        """It gets new pods, so that their logs and their counts of restarts are those of this job."""
        self.delete()
        self.overlay.sweep(SWEEP, study.FLAGS)
        with study.probed(lambda: self.kubectl.forwarded(COORDINATOR, 9095)) as probes:
            self.kubectl("apply", "-k", str(self.overlay.run))
            self.exited()
        found = [study.check_result(lambda name: self.read(f"{SWEEP}/{name}")), study.check_probes(probes)]
        for name, pod in self.kubectl.pods().items():
            if pod["status"]["containerStatuses"][0]["restartCount"]:
                raise Failed(f"the container of {name} was restarted")
            if name != COORDINATOR:
                study.check_workers(self.kubectl("logs", name), 1)
        return "; ".join([*found, "no worker restarted"])

    def fine_tune(self) -> str:
        """The overlay for a volume of images refuses the demo's run, and fine-tunes pretrained weights in another."""
        volume = self.overlay.images_volume(fine_tuning.images(), like=self.kubectl.pods()[COORDINATOR])
        self.delete()
        self.kubectl("create", "-f", str(volume))
        self.kubectl("wait", "pod/fill", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=240s", seconds=250)
        self.kubectl("delete", "pod/fill")
        self.overlay.fine_tune(DIRECTORY, ())
        self.kubectl("apply", "-k", str(self.overlay.run))
        until("a refusal", 300, lambda: fine_tuning.REFUSAL in self.kubectl("logs", COORDINATOR), pause=2)
        self.delete()
        self.overlay.fine_tune(PHOTOS, fine_tuning.FLAGS)
        self.kubectl("apply", "-k", str(self.overlay.run))
        self.exited()
        return fine_tuning.check(lambda line: self.kubectl("exec", COORDINATOR, "--", "/bin/sh", "-c", line), PHOTOS)

    def remove(self) -> None:
        """Deletes the namespace, if it is from this test."""
        found = self.kubectl.get("namespace", self.overlay.name)
        if found and found["metadata"].get("labels", {}).get(LABEL) == self.overlay.name:
            self.kubectl("delete", "namespace", self.overlay.name, "--wait", "--timeout=240s", seconds=250)


def position(status: Json) -> Position:
    return status["epoch"], status["step"]


def chosen() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="k8s-test", description=__doc__)
    parser.add_argument("--context", default="", help="the context of the cluster; there is no default")
    parser.add_argument("--registry", default="", help="what to write before the names of the images")
    parser.add_argument("--results", type=Path, default=Path("."), help="where a failed test is recorded")
    given = parser.parse_args()
    known = run("kubectl", "config", "get-contexts", "--output=name").split()
    if given.context not in known:
        parser.error(f"name the cluster: make k8s-test CONTEXT=name; this kubeconfig has: {', '.join(known) or 'none'}")
    return given


def main() -> None:
    need({"kubectl": "kubernetes-client"})
    given = chosen()
    name = f"finetune-test-{secrets.token_hex(4)}"
    with tempfile.TemporaryDirectory(prefix="k8s-test-") as folder:
        overlay = Overlay(Path(folder), name, given.registry)
        kubectl = Kubectl(given.context, name)
        test = Test(kubectl, overlay)
        steps: list[Callable[[], str]] = [
            test.apply, test.scale, test.crash, test.drain, test.delete_coordinator, test.end, test.delete_and_apply,
            test.sweep, test.fine_tune,
        ]
        stop_once()
        say(f"the namespace is {name}")
        try:
            for step in steps:
                began = time.monotonic()
                found = step()
                say(f"{step.__name__}: {found}; {time.monotonic() - began:.0f} s")
        except (Failed, RuntimeError) as error:
            say(f"{step.__name__} FAILED: {error}")
            kubectl.record(given.results / name)
            sys.exit(f"events and logs: {given.results / name}")
        finally:
            try:
                test.remove()
            except Failed as error:
                sys.exit(f"not put back: the namespace {name}: {error}")


if __name__ == "__main__":
    main()
