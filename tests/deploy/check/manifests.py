"""The Kubernetes manifests: they build, follow the schemas, and have no dangling references."""

import sys
import tempfile
from pathlib import Path

import kubernetes_validate
import yaml
from common import OVERLAYS, ROOT, check, objects, output, pods

# What each pod and each container says of itself. With the other keys and the volumes that are allowed
# here, it follows the restricted profile of Kubernetes.
POD = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
CONTAINER = {
    "allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]},
}
USERS = {"runAsUser", "runAsGroup", "fsGroup", "fsGroupChangePolicy"}
VOLUMES = {"name", "emptyDir", "secret", "persistentVolumeClaim"}


@check
def follow_the_schemas():
    """k8s: each overlay builds and follows the schemas of Kubernetes."""
    version = kubernetes_validate.latest_version()
    for path in [f"overlays/{name}" for name in OVERLAYS]:
        for made in objects(path):
            try:
                kubernetes_validate.validate(made, version, strict=True)
            except kubernetes_validate.ValidationError as error:
                where = "/".join(str(step) for step in error.path)
                yield f"{path}: {made['kind']} {made['metadata']['name']} {where}: {error.message}"


@check
def runs_survive():
    """k8s: deletions keep the runs, changes reach pods that are not ready, and workers find a new coordinator."""
    for path in [f"overlays/{name}" for name in OVERLAYS]:
        for one in objects(path):
            kind, name, spec = one["kind"], one["metadata"]["name"], one.get("spec", {})
            if kind in ("Namespace", "PersistentVolumeClaim"):
                yield f"{path}: `kubectl delete -k` would delete the runs with it"
            if kind == "StatefulSet":
                if spec.get("persistentVolumeClaimRetentionPolicy", {}).get("whenDeleted", "Retain") != "Retain":
                    yield f"{path}: {name} does not retain its claims"
                if spec.get("podManagementPolicy") != "Parallel":
                    yield f"{path}: {name} waits for its pods to become ready"
            # A cluster's DNS caches the address of a pod.
            if (kind, name) == ("Service", "coordinator") and spec.get("clusterIP") == "None":
                yield f"{path}: the service of the coordinator has no address of its own"


@check
def components_build():
    """k8s: the ServiceMonitor builds and selects the coordinator."""
    (monitor,) = objects("components/service-monitor")
    selector = monitor["spec"]["selector"]["matchLabels"]
    services = [made for made in objects("overlays/cpu") if made["kind"] == "Service"]
    chosen = [made for made in services if selector.items() <= made["metadata"]["labels"].items()]
    if [made["metadata"]["name"] for made in chosen] != ["coordinator"]:
        yield f"the ServiceMonitor selects {len(chosen)} services, not the coordinator's"
    for endpoint in monitor["spec"]["endpoints"]:
        if all(endpoint["port"] != port["name"] for port in chosen[0]["spec"]["ports"]):
            yield f"the coordinator's service has no port {endpoint['port']}"
        sources = {rule["targetLabel"]: rule["sourceLabels"] for rule in endpoint.get("relabelings", [])}
        if "__meta_kubernetes_pod_name" not in sources.get("instance", []):
            yield "a restarted coordinator would be another instance, because the label is not its pod's name"


@check
def references_resolve():
    """k8s: volumes, secrets, services and selectors refer to existing objects."""
    for path in [f"overlays/{name}" for name in OVERLAYS]:
        made = objects(path)
        names = {(one["kind"], one["metadata"]["name"]) for one in made}
        labels = [one["spec"]["template"]["metadata"]["labels"] for one in made if one["kind"] == "StatefulSet"]
        for one in made:
            spec, name = one.get("spec", {}), f"{one['kind']} {one['metadata']['name']}"
            if one["metadata"].get("namespace", "finetune") != "finetune":
                yield f"{path}: {name} is in another namespace"
            if one["kind"] == "StatefulSet":
                if ("Service", spec["serviceName"]) not in names:
                    yield f"{path}: {name} has no service {spec['serviceName']}"
                template = spec["template"]["spec"]
                volumes = {volume["name"]: volume for volume in template.get("volumes", [])}
                claims = {claim["metadata"]["name"] for claim in spec.get("volumeClaimTemplates", [])}
                mounted = {
                    mount["name"]
                    for container in template["containers"]
                    for mount in container.get("volumeMounts", [])
                }
                if mounted != set(volumes) | claims:
                    yield f"{path}: {name} mounts {sorted(mounted)}, has {sorted(set(volumes) | claims)}"
                for volume in volumes.values():
                    secret = volume.get("secret", {}).get("secretName")
                    if secret and ("Secret", secret) not in names:
                        yield f"{path}: {name} has no secret {secret}"
            selector = spec.get("podSelector", spec.get("selector", {}))
            wanted = selector.get("matchLabels", selector)
            if not any(wanted.items() <= have.items() for have in labels):
                yield f"{path}: {name} selects no pod"


@check
def pods_follow_the_profile():
    """k8s: all pods follow the restricted profile, with a read-only root file system."""
    for overlay, name, template in pods():
        spec = template["spec"]
        user = {key: value for key, value in spec["securityContext"].items() if key in USERS}
        wrong = [key for key in ("hostNetwork", "hostPID", "hostIPC", "initContainers") if key in spec]
        wrong += ["securityContext"] if spec["securityContext"] != POD | user or user.get("runAsUser") == 0 else []
        wrong += [volume["name"] for volume in spec["volumes"] if not volume.keys() <= VOLUMES]
        for container in spec["containers"]:
            wrong += ["securityContext of the container"] if container["securityContext"] != CONTAINER else []
            wrong += ["hostPort"] if any("hostPort" in port for port in container.get("ports", [])) else []
        if spec.get("automountServiceAccountToken") is not False:
            wrong += ["a token for the Kubernetes API"]
        if wrong:
            yield f"{overlay}: {name} has {', '.join(wrong)}"


@check
def the_test_has_the_shipped_objects():
    """k8s-test: its overlay has the shipped objects, in its own namespace."""
    sys.path.append(str(ROOT / "tests/deploy/k8s"))
    from overlay import LABEL, Overlay

    with tempfile.TemporaryDirectory() as folder:
        overlay = Overlay(Path(folder), "finetune-test", "registry.example")
        made = list(yaml.safe_load_all(output("kubectl", "kustomize", overlay.run)))
    if len(made) != len(objects("overlays/cpu")):
        yield f"it has {len(made)} objects"
    for one in made:
        if one["metadata"]["namespace"] != "finetune-test" or one["metadata"]["labels"][LABEL] != "finetune-test":
            yield f"{one['kind']} {one['metadata']['name']} would stay after the test"
        for container in one["spec"]["template"]["spec"]["containers"] if one["kind"] == "StatefulSet" else []:
            if not container["image"].startswith("registry.example/finetune/"):
                yield f"{one['metadata']['name']} has the image {container['image']}"
