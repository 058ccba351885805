"""The list of checks, and what several of them read."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

import yaml
from tools import ROOT

DEPLOY = ROOT / "deploy"
DOCKERFILE = (DEPLOY / "docker" / "Dockerfile").read_text()
OVERLAYS = ("cpu", "cpu-data-volume", "gpu", "gpu-data-volume", "gpu-bucket")
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CHECKS = []


def check(function):
    """Adds a function that yields a sentence for each problem. Its docstring is the name of the check."""
    CHECKS.append(function)
    return function


class Skipped(Exception):
    """A check cannot run; the text says which tool is missing."""


def run(*command, **options):
    """Runs a program, preferably the one in the folder of this Python."""
    own = Path(sys.executable).parent / command[0]
    program = str(own) if own.exists() else shutil.which(command[0])
    if program is None:
        raise Skipped(f"{command[0]} is not installed")
    return subprocess.run([program, *command[1:]], capture_output=True, text=True, check=False, **options)


def complaints(*command, **options):
    """The output of a linter that fails, as lines."""
    done = run(*command, **options)
    return [line for line in (done.stdout + done.stderr).splitlines() if line] if done.returncode else []


def output(*command):
    """The output of a program that must not fail."""
    done = run(*command)
    if done.returncode:
        raise ValueError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return done.stdout


@cache
def objects(path):
    """The Kubernetes objects that kustomize builds from a folder below k8s/.

    The file of the secret is not in the repository, so the build runs on a copy with one.
    """
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder) / "k8s"
        shutil.copytree(DEPLOY / "k8s", copy)
        (copy / "base" / "join-token").write_text("only for this check\n")
        return list(yaml.safe_load_all(output("kubectl", "kustomize", copy / path)))


def pods():
    """Overlay, name and pod template of each workload."""
    for overlay in OVERLAYS:
        for made in objects(f"overlays/{overlay}"):
            if made["kind"] in ("StatefulSet", "Deployment", "DaemonSet", "Job"):
                yield overlay, made["metadata"]["name"], made["spec"]["template"]


@cache
def services(profile):
    """The services of the compose file, as compose reads them."""
    text = output("docker-compose", "-f", DEPLOY / "compose.yaml", "--profile", profile, "config", "--format", "json",
                  "--no-path-resolution")
    return json.loads(text)["services"]


@cache
def help_of(program, *command):
    """What a built program says to --help."""
    built = [TARGET / build / program for build in ("release", "debug") if (TARGET / build / program).exists()]
    if not built:
        raise Skipped(f"{program} is not built: cargo build -p {program}")
    return output(built[0], *command, "--help")


def known_flags(program):
    """The long flags of a program; the coordinator's are those of a run."""
    text = help_of(program, *(["train"] if program == "coordinator" else []))
    return set(re.findall(r"(?:^ +(?:-\w, )?|\[alias:\s+)--([a-z][a-z0-9-]+)", text, re.M))
