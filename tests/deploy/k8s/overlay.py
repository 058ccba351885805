"""The manifests of the test: the shipped overlays for CPUs in a namespace of the test's own."""

import base64
import io
import json
import os
import secrets
import shutil
import tarfile
from collections.abc import Mapping, Sequence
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


def run_in(directory: str) -> list[dict[str, Any]]:
    """The operations that give the coordinator another run directory."""
    run_dir = f"{CONTAINER}/args/4"
    return [
        {"op": "test", "path": run_dir, "value": "--run-dir=/runs/main"},
        {"op": "replace", "path": run_dir, "value": f"--run-dir={directory}"},
    ]


def packed(files: Mapping[str, bytes]) -> str:
    """A compressed tar archive, in Base64."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return base64.b64encode(buffer.getvalue()).decode()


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
        self.save_run(*run_in(directory), *appended("command", "sweep"), *appended("args", "--data=demo", *flags))

    def fine_tune(self, directory: str, flags: Sequence[str]) -> None:
        """Replaces the run by one on the claim `images`, in another directory."""
        mirror = [{"name": "HF_ENDPOINT", "value": os.environ.get("HF_ENDPOINT", "")}]
        self.save_run(
            *run_in(directory),
            *appended("args", *flags),
            {"op": "add", "path": f"{CONTAINER}/env", "value": mirror},
            shipped="cpu-data-volume",
        )

    def images_volume(self, files: Mapping[str, bytes], like: dict[str, Any]) -> Path:
        """Writes the manifests of the claim `images`, and of a pod `fill` that puts these files into it. That pod has
        the image and the privileges of the pod `like`."""
        (container,) = like["spec"]["containers"]
        fill = {key: container[key] for key in ("image", "securityContext")} | {
            "name": "fill",
            "command": ["/bin/sh", "-c", 'echo "$0" | base64 -d | tar -xz -C /images', packed(files)],
            "volumeMounts": [{"name": "images", "mountPath": "/images"}],
        }
        name = {"key": "metadata.name", "operator": "In", "values": [like["spec"]["nodeName"]]}
        node = {"nodeSelectorTerms": [{"matchFields": [name]}]}
        pod = {
            "restartPolicy": "Never",
            "securityContext": like["spec"]["securityContext"],
            "containers": [fill],
            "volumes": [{"name": "images", "persistentVolumeClaim": {"claimName": "images"}}],
            # A volume may be tied to the node of its first pod.
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": node}},
        }
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        items = [
            {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
            for kind, name, spec in (("PersistentVolumeClaim", "images", claim), ("Pod", "fill", pod))
        ]
        file = self.run.with_name("images.json")
        file.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        return file

    def save_run(self, *of_coordinator: dict[str, Any], shipped: str = "cpu") -> None:
        self.save(
            self.run,
            resources=[f"../k8s/overlays/{shipped}"],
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
