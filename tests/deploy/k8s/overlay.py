"""The manifests of the test: the shipped overlay `cpu` in a namespace of the test's own."""

import base64
import json
import os
import secrets
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

SHIPPED = Path(__file__).resolve().parents[3] / "deploy/k8s"
# Everything that the test makes has this label, with the name of the test as its value.
LABEL = "finetune/k8s-test"
IMAGES = ("finetune/coordinator", "finetune/worker-cpu")
# More than any cluster trains during the test, which ends the run by lowering it.
ENDLESS = 1000
# The demo set needs little, and three workers are to fit on a small cluster.
REQUESTS = {"cpu": "250m", "memory": "1Gi", "ephemeral-storage": "1Gi"}
CONTAINER = "/spec/template/spec/containers/0"


def patch(name: str, *operations: dict[str, Any]) -> dict[str, Any]:
    return {"target": {"kind": "StatefulSet", "name": name}, "patch": json.dumps(operations)}


def appended(field: str, *words: str) -> list[dict[str, Any]]:
    """The operations that append words to a list of the container."""
    return [{"op": "add", "path": f"{CONTAINER}/{field}/-", "value": word} for word in words]


class Overlay:
    """Writes two folders for `kubectl … -k`, beside a copy of the shipped manifests: the copy has a join
    token, which the checkout must not get."""

    def __init__(self, folder: Path, name: str, registry: str) -> None:
        self.name, self.registry = name, registry
        self.namespace, self.run = folder / "namespace", folder / "run"
        copy = folder / "k8s"
        shutil.copytree(SHIPPED, copy, ignore=shutil.ignore_patterns("join-token"))
        token = os.open(copy / "base" / "join-token", os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(token, "wb") as file:
            file.write(base64.b64encode(secrets.token_bytes(32)) + b"\n")
        self.namespace.mkdir()
        # kustomize reads files only below the folder of the kustomization.
        shutil.copy(SHIPPED / "namespace.yaml", self.namespace)
        self.save(self.namespace, resources=["namespace.yaml"], labels=[{"pairs": {LABEL: name}}])
        self.run.mkdir()
        self.train(ENDLESS)

    def train(self, epochs: int) -> None:
        """Sets the number of epochs."""
        self.save_run(*appended("args", "--data=demo", f"--epochs={epochs}", f"--patience={ENDLESS}"))

    def sweep(self, directory: str, flags: Sequence[str]) -> None:
        """Replaces the run by a sweep in another directory, with the patch of the guide."""
        run_dir = f"{CONTAINER}/args/4"
        self.save_run(
            {"op": "test", "path": run_dir, "value": "--run-dir=/runs/main"},
            {"op": "replace", "path": run_dir, "value": f"--run-dir={directory}"},
            *appended("command", "sweep"),
            *appended("args", "--data=demo", *flags),
        )

    def save_run(self, *of_coordinator: dict[str, Any]) -> None:
        self.save(
            self.run,
            resources=["../k8s/overlays/cpu"],
            labels=[{"pairs": {LABEL: self.name}, "includeTemplates": True}],
            images=[{"name": name, "newName": f"{self.registry}/{name}"} for name in IMAGES]
            if self.registry else [],
            patches=[
                patch("coordinator", *of_coordinator),
                patch("worker", {
                    "op": "replace", "path": f"{CONTAINER}/resources/requests", "value": REQUESTS,
                }),
            ],
        )

    def save(self, folder: Path, **fields: Any) -> None:
        kind = {"apiVersion": "kustomize.config.k8s.io/v1beta1", "kind": "Kustomization", "namespace": self.name}
        # JSON is YAML.
        (folder / "kustomization.yaml").write_text(json.dumps(kind | fields, indent=2) + "\n")
