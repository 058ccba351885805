"""A Slurm cluster of two nodes on this machine, made of Debian's packages.

It runs in namespaces of its own, which end with the test, however that ends. The nodes have separate host
names and networks, joined by a veth pair, and neither has a route to this machine's network.
"""

import os
import shutil
import socket
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tools import need, run, say, until

PACKAGES = ("slurmctld", "slurmd", "slurm-client", "munge")
# The first node also runs the controller and the test.
NODES = {"node1": "10.0.0.1", "node2": "10.0.0.2"}

CONFIGURATION = """\
ClusterName=test
SlurmctldHost=node1
SlurmUser=root
StateSaveLocation=/run/slurmctld
SlurmdSpoolDir=/run/slurmd-%n
SlurmdPidFile=/run/slurmd-%n.pid
MailProg=/bin/true
# These plugins need no control groups, which would outlast the namespaces.
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
SchedulerParameters=sched_interval=1,batch_sched_delay=0
MessageTimeout=60
# The nodes claim processors and GPUs that this machine need not have.
SlurmdParameters=config_overrides
GresTypes=gpu
NodeName=node[1-2] CPUs=32 Gres=gpu:fake:4
PartitionName=normal Nodes=ALL Default=YES
PartitionName=urgent Nodes=ALL PriorityTier=2
"""


def install(root: Path) -> None:
    """Unpacks the packages that this machine lacks into `root`. Their installation scripts do not run, so no
    service is started or enabled."""
    if root.exists():
        return
    need({"apt-get": "apt", "dpkg-deb": "dpkg"})
    say(f"installing {', '.join(PACKAGES)} into {root}")
    partial = root.with_suffix(".part")
    shutil.rmtree(partial, ignore_errors=True)
    (partial / "usr").mkdir(parents=True)
    run(
        "apt-get", "install", "--yes", "--download-only", "--no-install-recommends",
        "--option", f"Dir::Cache::archives={partial}", *PACKAGES,
    )
    for package in partial.glob("*.deb"):
        run("dpkg-deb", "--extract", package, partial)
    # The scripts would create these links. Under another name, the daemons ignore the nodes' GPUs.
    for daemon in partial.glob("usr/sbin/*-wlm"):
        daemon.with_name(daemon.name.removesuffix("-wlm")).symlink_to(daemon.name)
    partial.rename(root)


def enclose(command: Sequence[str]) -> int:
    """Runs a command in new namespaces, and returns its exit code. The kernel kills all that is left in them
    when the command or this process ends."""
    need({"setpriv": "util-linux", "unshare": "util-linux", "nsenter": "util-linux", "ip": "iproute2"})
    namespaces = ["--mount", "--net", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # The shell stays as the first process, which reaps orphans.
    shell = ["sh", "-c", '"$@"; exit', "sh"]
    enclosed = ["setpriv", "--pdeathsig", "KILL", "unshare", *namespaces, *shell, *command]
    return subprocess.run(enclosed, stdin=subprocess.DEVNULL, start_new_session=True, check=False).returncode


def start(root: Path, folder: Path) -> None:
    """Starts the daemons, with their configuration and logs in `folder`. Call it only inside of `enclose`."""
    for name in [name for name in os.environ if name.startswith(("SLURM_", "SBATCH_", "SRUN_"))]:
        del os.environ[name]
    os.environ["SLURM_CONF"] = str(folder / "slurm.conf")
    (folder / "slurm.conf").write_text(CONFIGURATION)
    run("mount", "-t", "overlay", "-o", f"lowerdir={root}/usr:/usr", "overlay", "/usr")
    for path in ("/run", "/dev/shm"):
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", path)
    (folder / "gres.conf").write_text("Name=gpu Type=fake File=/run/gpu[0-3] Flags=nvidia_gpu_env\n")
    for gpu in range(4):
        Path(f"/run/gpu{gpu}").symlink_to(os.devnull)
    connect(folder)

    def daemon(name: str, *command: str) -> None:
        with (folder / f"{name}.log").open("w") as log:
            subprocess.Popen(command, stdout=log, stderr=log)

    Path("/run/munge").mkdir()
    run("mungekey", "--keyfile=/run/munge/key")
    daemon("munged", "munged", "--foreground", "--key-file=/run/munge/key", "--seed-file=/run/munge/seed")
    until("munged", 60, lambda: run("munge", "--no-input"))
    daemon("slurmctld", "slurmctld", "-D")
    for node in NODES:
        slurmd = f"hostname {node} && exec slurmd -D"
        daemon(node, *on(node), "unshare", "--uts", "sh", "-c", slurmd)
    await_idle()


def on(node: str) -> list[str]:
    """The prefix that runs a command in the network of a node."""
    return ["nsenter", f"--net=/run/netns/{node}"]


def connect(folder: Path) -> None:
    """Creates the networks of the nodes, and their host names."""
    first, second = NODES
    socket.sethostname(first)
    hosts = {"localhost": "127.0.0.1", **NODES}
    (folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in hosts.items()))
    run("mount", "--bind", folder / "hosts", "/etc/hosts")
    run("ip", "netns", "attach", first, str(os.getpid()))
    run("ip", "netns", "add", second)
    run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", second)
    for node, address in NODES.items():
        run(*on(node), "ip", "address", "add", f"{address}/24", "dev", "eth0")
        for link in ("lo", "eth0"):
            run(*on(node), "ip", "link", "set", link, "up")


def await_idle() -> None:
    """Waits until all nodes are up and have no job."""
    states = ("sinfo", "--noheader", "--Node", "--format=%t")
    until("idle nodes", 120, lambda: set(run(*states).split()) == {"idle"})
