"""What linters say, and the tests of the packages."""

import re
import sys

import yaml
from common import DEPLOY, ROOT, check, complaints, services

WORKFLOWS = sorted((ROOT / ".github" / "workflows").glob("*.yml"))
SCRIPTS = [path for folder in ("dist", "docker") for path in sorted((DEPLOY / folder).iterdir())
           if path.is_file() and path.read_text().startswith("#!/bin/sh")]


def steps():
    """The name of each job, after that of its workflow, with each of its steps."""
    for workflow in WORKFLOWS:
        for name, job in yaml.safe_load(workflow.read_text())["jobs"].items():
            for step in job.get("steps", []):
                yield f"{workflow.stem}, {name}", step


@check
def files_follow_the_schemas():
    """compose.yaml, workflows/: follow the schemas of compose and of GitHub."""
    yield from complaints("check-jsonschema", "--builtin-schema", "vendor.compose-spec", DEPLOY / "compose.yaml")
    yield from complaints("check-jsonschema", "--builtin-schema", "vendor.github-workflows", *WORKFLOWS)


@check
def dockerfile_is_clean():
    """Dockerfile: hadolint reports nothing."""
    return complaints("hadolint", DEPLOY / "docker" / "Dockerfile")


@check
def workflows_are_safe():
    """workflows/: zizmor reports nothing: permissions, pinned actions, injected text."""
    return complaints("zizmor", "--offline", "--quiet", "--no-progress", *WORKFLOWS)


@check
def scripts_are_clean():
    """dist/, docker/, slurm/, .ci/, workflows/: shellcheck reports nothing about the scripts and the steps."""
    yield from complaints("shellcheck", *SCRIPTS, DEPLOY / "slurm" / "train.sbatch", *(ROOT / ".ci").iterdir())
    for job, step in steps():
        if text := step.get("run"):
            # As GitHub starts it.
            for line in complaints("shellcheck", "--shell=bash", "-", input=f"set -eo pipefail\n{text}"):
                yield f"{job}, {step['name']}: {line}"


@check
def workflows_agree_with_the_rest():
    """workflows/: push the images that compose uses, and call targets that the Makefile has."""
    release = next(workflow for workflow in WORKFLOWS if workflow.name == "release.yml")
    jobs = yaml.safe_load(release.read_text())["jobs"]
    used = {service["build"]["target"] for profile in ("cpu", "gpu") for service in services(profile).values()
            if "build" in service}
    for job in ("images", "manifests"):
        pushed = set(jobs[job]["strategy"]["matrix"]["target"])
        if pushed != used:
            yield f"the release pushes {sorted(pushed)} in {job}, and compose uses {sorted(used)}"
    checked = [job for job, step in steps() if ".ci/run" in step.get("run", "")]
    if checked != ["check, check"]:
        yield f"{checked} run .ci/run; a release calls check.yml, so that it is tested where pull requests are"
    makefiles = "".join(path.read_text() for path in (ROOT / "Makefile", *ROOT.glob("*/*.mk")))
    targets = set(re.findall(r"^([a-z-]+):", makefiles, re.M))
    for job, step in steps():
        for target in re.findall(r"\bmake ([a-z-]+)", step.get("run", "")):
            if target not in targets:
                yield f"{job} calls `make {target}`, which does not exist"


@check
def packages_do_what_they_should():
    """dist/: install.sh, the launcher of the worker and the wheel pass their tests."""
    return complaints(sys.executable, "-B", DEPLOY / "dist" / "test.py")
