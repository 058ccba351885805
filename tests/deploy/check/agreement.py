"""Whether files agree about values that several of them contain."""

import re
import tomllib

import yaml
from common import DEPLOY, DOCKERFILE, OVERLAYS, ROOT, check, help_of, known_flags, objects, pods, services

FLAG = re.compile(r"^--([a-z0-9-]+)")


def uses():
    """Each (place, program, arguments, environment) with which a file starts one of the programs."""
    image = dict(re.findall(r"(FINETUNE_[A-Z_]+)=(\S+)", DOCKERFILE))
    yield "Dockerfile", "worker", [], image
    for profile in ("cpu", "gpu"):
        for name, service in services(profile).items():
            program = name.split("-")[0]
            if program in ("coordinator", "worker"):
                yield f"compose {name}", program, service["command"], service.get("environment") or {}
    for overlay, name, template in pods():
        (container,) = template["spec"]["containers"]
        variables = {one["name"]: one.get("value") for one in container.get("env") or []}
        yield f"{overlay} {name}", name, container["args"], variables


@check
def flags_exist():
    """Flags: the programs know all flags in the Dockerfile, the compose file and the manifests."""
    for place, program, arguments, variables in uses():
        flags = {found.group(1) for found in map(FLAG.match, arguments) if found}
        flags |= {
            name.removeprefix("FINETUNE_").lower().replace("_", "-")
            for name in variables
            # The coordinator reads this variable, and has no flag for it.
            if name.startswith("FINETUNE_") and (program, name) != ("coordinator", "FINETUNE_DOWNLOAD_LIMIT")
        }
        for flag in sorted(flags - known_flags(program)):
            yield f"{place}: {program} has no --{flag}"


@check
def subcommands_exist():
    """Flags: `coordinator health` exists, with the flags that the probes give."""
    text = help_of("coordinator", "health")
    for overlay, name, template in pods():
        for container in template["spec"]["containers"]:
            for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
                command = container[kind].get("exec", {}).get("command", [""])[-1]
                for flag in re.findall(r"coordinator health (--\S+)", command):
                    if f" {flag}" not in text:
                        yield f"{overlay} {name}: coordinator health has no {flag}"


def value(arguments, flag):
    return next(one.split("=", 1)[1] for one in arguments if one.startswith(f"--{flag}="))


@check
def images_fit():
    """Storage: a worker mounts the coordinator's images, or limits its downloads to what its volume holds."""
    feature_cache = 4 + 1  # GiB, as in worker/data/src/records.rs and worker/src/features/records.rs
    specs = {(overlay, name): template["spec"] for overlay, name, template in pods()}
    for overlay in OVERLAYS:
        worker, coordinator = (specs[overlay, name]["containers"][0] for name in ("worker", "coordinator"))
        if "--data=coordinator" in worker["args"]:
            (cache,) = (one["emptyDir"] for one in specs[overlay, "worker"]["volumes"] if one["name"] == "cache")
            needed = int(value(worker["args"], "download-limit")) / 1024 + feature_cache
            for limit in (cache["sizeLimit"], worker["resources"]["limits"]["ephemeral-storage"]):
                if needed >= int(limit.removesuffix("Gi")):
                    yield f"{overlay}: a worker may store {needed} GiB, and is evicted at {limit}"
        else:
            data = value(coordinator["args"], "data")
            for container in (worker, coordinator):
                if all(mount["mountPath"] != data for mount in container["volumeMounts"]):
                    yield f"{overlay}: {container['name']} does not mount {data}"


@check
def the_cache_of_the_coordinator_fits():
    """Storage: a coordinator without a persistent volume leaves half of its volume to the run."""
    for overlay, name, template in pods():
        volumes = {one["name"]: one.get("emptyDir") for one in template["spec"]["volumes"]}
        if name == "coordinator" and volumes.get("runs"):
            variables = {one["name"]: one["value"] for one in template["spec"]["containers"][0].get("env", [])}
            limit, size = variables.get("FINETUNE_DOWNLOAD_LIMIT"), volumes["runs"]["sizeLimit"]
            if limit is None or int(limit) > 512 * int(size.removesuffix("Gi")):
                yield f"{overlay}: FINETUNE_DOWNLOAD_LIMIT is {limit}, and the coordinator is evicted at {size}"


@check
def the_weights_can_be_downloaded():
    """Weights: the coordinator has certificates, a cache in its volume, and a way out to the Hub."""
    stage = DOCKERFILE.partition(" AS coordinator\n")[2].partition("\nFROM ")[0]
    for needed in (" ca-certificates", "XDG_CACHE_HOME=/runs/"):
        if needed not in stage:
            yield f"the coordinator's image lacks {needed.strip()}"
    for overlay in OVERLAYS:
        policies = [one["spec"] for one in objects(f"overlays/{overlay}") if one["kind"] == "NetworkPolicy"]
        reaching = {
            policy["podSelector"].get("matchLabels", {}).get("app.kubernetes.io/name", "all pods")
            for policy in policies
            for rule in policy.get("egress", [])
            if {"port": 443} in rule.get("ports", [])
        }
        if reaching != {"coordinator"}:
            yield f"{overlay}: port 443 is open to {sorted(reaching)}"


@check
def the_driver_is_found():
    """Images: the worker for GPUs finds GKE's driver, and has the compatibility package of libtorch's CUDA."""
    stage = DOCKERFILE.partition(" AS worker-cuda\n")[2]
    for needed in ("LD_LIBRARY_PATH=/usr/local/nvidia/lib64", ":/usr/local/nvidia/bin", " /usr/local/cuda/compat"):
        if needed not in stage:
            yield f"worker-cuda lacks {needed}"
    build = tomllib.loads((ROOT / "worker" / "libtorch.toml").read_text())["build"]
    major = build.partition("+cu")[2][:-1]
    if f"ARG CUDA_COMPAT=nvidia/cuda:{major}.0.0-" not in DOCKERFILE:
        yield f"the Dockerfile's CUDA_COMPAT is not an image of CUDA {major}.0.0, whose driver is the oldest"


@check
def ports_agree():
    """Ports: listeners, EXPOSE, services, policies, annotations and scrape targets agree."""
    exposed = set(re.search(r"^EXPOSE (.+)$", DOCKERFILE, re.M).group(1).split())
    grpc, metrics = "7000", "9095"
    if exposed != {grpc, metrics}:
        yield f"the Dockerfile exposes {sorted(exposed)}"
    for place, program, arguments, _ in uses():
        if program == "coordinator":
            found = [value(arguments, flag).rsplit(":", 1)[1] for flag in ("listen", "metrics-listen")]
            if found != [grpc, metrics]:
                yield f"{place} listens on {found}"
        elif arguments and value(arguments, "coordinator") != f"http://coordinator:{grpc}":
            yield f"{place} connects to {value(arguments, 'coordinator')}"
    shown = {port["target"] for port in services("cpu")["coordinator"]["ports"]}
    if shown != {int(metrics)}:
        yield f"compose publishes the ports {shown} of the coordinator"
    for overlay, name, template in pods():
        ports = {port["name"]: port["containerPort"]
                 for port in template["spec"]["containers"][0].get("ports") or []}
        if name == "coordinator" and ports != {"grpc": int(grpc), "metrics": int(metrics)}:
            yield f"{overlay}: {name} has the ports {ports}"
        scraped = template["metadata"].get("annotations", {}).get("prometheus.io/port", metrics)
        if scraped != metrics:
            yield f"{overlay}: {name} is scraped at {scraped}"
    for overlay in OVERLAYS:
        for one in objects(f"overlays/{overlay}"):
            name = f"{overlay}: {one['kind']} {one['metadata']['name']}"
            if one["kind"] == "Service":
                found = {port["name"]: port["port"] for port in one["spec"].get("ports") or []}
                if found not in ({}, {"grpc": int(grpc), "metrics": int(metrics)}):
                    yield f"{name} has the ports {found}"
            if one["kind"] == "NetworkPolicy":
                rules = (one["spec"].get("ingress") or []) + (one["spec"].get("egress") or [])
                allowed = {port["port"] for rule in rules for port in rule.get("ports") or []}
                # Other ports: DNS, and OTLP over gRPC.
                expected = {int(grpc), int(metrics), 53, 4317}
                if one["metadata"]["name"] == "bucket":
                    # HTTPS to the store, and the agents that hand out credentials.
                    expected = {443, 80, 988}
                if one["metadata"]["name"] == "weights":
                    expected = {443}
                if not allowed <= expected:
                    yield f"{name} allows the ports {sorted(allowed)}"


@check
def images_agree():
    """Images: compose file and manifests use the Dockerfile's targets, at the crates' version."""
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    if f"ARG VERSION={version}\n" not in DOCKERFILE:
        yield f"the Dockerfile's VERSION is not {version}"
    targets = set(re.findall(r"^FROM \S+ AS (\S+)$", DOCKERFILE, re.M))
    built = set()
    for profile in ("cpu", "gpu"):
        for name, service in services(profile).items():
            if build := service.get("build"):
                built.add(service["image"])
                if build["target"] not in targets:
                    yield f"compose {name} builds {build['target']}, which is not a target"
                if service["image"] != f"finetune/{build['target']}:{version}":
                    yield f"compose {name} names the image of {build['target']} {service['image']}"
            elif service["image"].endswith(":latest") or ":" not in service["image"]:
                yield f"compose {name} does not pin a version of {service['image']}"
    deployed = {one["image"] for _, _, template in pods() for one in template["spec"]["containers"]}
    if built != deployed:
        yield f"compose builds {sorted(built)}, the manifests run {sorted(deployed)}"


@check
def graces_agree():
    """Times: compose and Kubernetes have the same grace periods."""
    composed = {name.split("-")[0]: one["stop_grace_period"] for name, one in services("cpu").items()
                if "stop_grace_period" in one}
    for overlay, name, template in pods():
        minutes, seconds = re.fullmatch(r"(?:(\d+)m)?(\d+)s", composed[name]).groups(default="0")
        here, there = int(minutes) * 60 + int(seconds), template["spec"]["terminationGracePeriodSeconds"]
        if here != there:
            yield f"{name} has {here} s in compose and {there} s in {overlay}"


@check
def workers_stay():
    """Workers: they wait for the next run in their process, since a restarted one starts late."""
    for place, program, arguments, _ in uses():
        if program == "worker" and arguments and "--stay" not in arguments:
            yield f"{place} exits at the end of a run, and is restarted: it lacks --stay"


@check
def machines_have_one_launcher():
    """Workers: one container per machine starts all of them, so that NCCL can use NVLink."""
    for place, program, arguments, _ in uses():
        if program == "worker" and arguments and not any(one.startswith("--nproc-per-node=") for one in arguments):
            yield f"{place} lacks --nproc-per-node"
    for profile in ("cpu", "gpu"):
        worker, coordinator = services(profile)[f"worker-{profile}"], services(profile)["coordinator"]
        if worker.get("deploy", {}).get("replicas", 1) != 1:
            yield f"compose worker-{profile} has several containers"
        if f"--nproc-per-node={value(coordinator['command'], 'workers')}" not in worker["command"]:
            yield f"compose worker-{profile} does not start the workers that the coordinator waits for"


@check
def mounts_exist():
    """Files: the files that compose mounts exist, and Grafana and Prometheus use them."""
    mounted = {}
    for name in ("prometheus", "grafana"):
        for volume in services("cpu")[name]["volumes"]:
            if volume["type"] == "bind":
                mounted[volume["source"]] = volume["target"]
                if not (DEPLOY / volume["source"]).exists():
                    yield f"compose mounts {volume['source']}, which does not exist"
    for provider in sorted((DEPLOY / "grafana" / "provisioning" / "dashboards").glob("*.y*ml")):
        for one in yaml.safe_load(provider.read_text())["providers"]:
            if one["options"]["path"] != mounted["./grafana/dashboards"]:
                yield f"{provider.name} has the dashboards in {one['options']['path']}, which is not mounted"
    variables = set(services("cpu")["grafana"]["environment"])
    for source in sorted((DEPLOY / "grafana" / "provisioning" / "datasources").glob("*.y*ml")):
        for name in set(re.findall(r"\$\{(\w+)\}", source.read_text())) - variables:
            yield f"{source.name} needs {name}, which compose does not set for grafana"
    configuration = yaml.safe_load((DEPLOY / "prometheus" / "prometheus.yml").read_text())
    looked_up = [
        (name, lookup["port"])
        for job in configuration["scrape_configs"]
        for lookup in job.get("dns_sd_configs", [])
        for name in lookup["names"]
    ]
    if ("coordinator", 9095) not in looked_up:
        yield "prometheus.yml does not scrape coordinator:9095"


@check
def alerts_are_explained():
    """Alerts: docs/reference/alerts.md says for each what to do."""
    rules = yaml.safe_load((DEPLOY / "prometheus" / "rules" / "alerts.yml").read_text())
    alerts = {rule["alert"] for group in rules["groups"] for rule in group["rules"]}
    explained = set(re.findall(r"^\| `(Finetune\w+)` \|", (ROOT / "docs/reference/alerts.md").read_text(), re.M))
    for name in sorted(alerts - explained):
        yield f"docs/reference/alerts.md does not explain {name}"
    for name in sorted(explained - alerts):
        yield f"docs/reference/alerts.md explains {name}, which no rule has"
