"""The compose file and the Dockerfile."""

import re

from common import DOCKERFILE, check, services


@check
def profiles_start_what_they_should():
    """compose.yaml: each profile starts its own workers only."""
    always = {"token", "coordinator", "prometheus", "grafana"}
    for profile in ("cpu", "gpu"):
        found, wanted = set(services(profile)), always | {f"worker-{profile}"}
        if found != wanted:
            yield f"{profile} starts {sorted(found)}, not {sorted(wanted)}"


@check
def containers_are_locked():
    """compose.yaml: no container has root, capabilities or a writable root file system."""
    for profile in ("cpu", "gpu"):
        for name, service in services(profile).items():
            user = service.get("user", "").split(":")[0]
            if not user.isdigit() or user == "0":
                yield f"{name} runs as root, or its user is not a number"
            if service.get("read_only") is not True:
                yield f"{name} has a writable root file system"
            if service.get("cap_drop") != ["ALL"] or service.get("cap_add"):
                yield f"{name} has capabilities"
            if "no-new-privileges:true" not in service.get("security_opt", []):
                yield f"{name} may gain privileges"
            if service.get("privileged") or "host" in (
                service.get("network_mode"), service.get("pid"), service.get("ipc"),
            ):
                yield f"{name} shares the host's namespaces"
            for port in service.get("ports", []):
                if port.get("host_ip") != "127.0.0.1":
                    yield f"{name} publishes port {port['target']} to other machines"


@check
def completed_runs_stay_visible():
    """compose.yaml: the coordinator serves the page and the metrics after a completed run."""
    if not any(one.startswith("--metrics-linger=") for one in services("cpu")["coordinator"]["command"]):
        yield "no --metrics-linger: after a run the container is healthy, and its page refuses"


@check
def builds_are_cheap():
    """Dockerfile: asks no registry for a front end, and compiles both programs at once."""
    if re.search(r"^# syntax=", DOCKERFILE, re.M | re.I):
        yield "`# syntax=` makes every build fetch an image; Docker's own front end is enough"
    builds = re.findall(r"^[^#\n]*\bcargo build\b.*", DOCKERFILE, re.M)
    if [set(re.findall(r"-p (\S+)", build)) for build in builds] != [{"coordinator", "worker"}]:
        yield f"not one `cargo build` of coordinator and worker, which share crates: {builds}"
