"""README.md of an archive."""

TITLES = {
    "coordinator": "the coordinator",
    "worker-cpu": "the worker, with libtorch for CPUs",
    "worker-cuda": "the worker, with libtorch for CPUs and the support for GPUs",
}

COORDINATOR = """\
`bin/coordinator` needs no other file. It starts the `worker` beside it; `coordinator --help` lists
its flags and exit codes.
"""

WORKER = """\
`bin/worker` chooses a libtorch and starts `lib/finetune-rs/worker` in its own process. On CPUs it
needs only the copy in `lib/finetune-rs/libtorch`. `worker --help` lists flags and exit codes.
"""

CUDA = """
On GPUs the worker needs `bin/coordinator` beside it. It uses an installed torch {torch},
or else downloads that torch's libraries once into `~/.cache/finetune`. `coordinator fetch cuda`
does so in advance.
"""


def text(component: str, version: str, torch: str, architecture: str, needs: dict[str, str]) -> str:
    """The text, with what the programs need from the system."""
    system = f"glibc {needs['GLIBC']} or newer"
    if "GLIBCXX" in needs:
        system += f", and a libstdc++ with GLIBCXX_{needs['GLIBCXX']}"
    if component != "coordinator":
        system += ". Several workers also need OpenSSL 1.1.1 or 3"
    body = COORDINATOR if component == "coordinator" else WORKER
    if component == "worker-cuda":
        body += CUDA
    return (
        f"# finetune {version}: {TITLES[component]}\n\n{body.format(torch=torch)}\n"
        f"It needs Linux on {architecture} with {system}.\n\n"
        "`install.sh` of the release installs it. By hand: unpack the archives of the coordinator\n"
        "and of a worker into the same folder.\n\n"
        "LICENSE is the licence of finetune, LICENSES-third-party.txt has those of its components,\n"
        "and COPYRIGHT-library.html those of Rust's standard library.\n"
    )
