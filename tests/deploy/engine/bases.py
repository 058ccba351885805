"""The images that the Dockerfile and the compose file start from: pulled where a registry answers,
otherwise built from Debian's packages and this machine's Rust toolchain, under the same names."""

import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import machine
from engine import Engine
from tools import ROOT, Failed, run

# A registry that cannot be reached may never answer.
PULL = "120"


def names() -> dict[str, str]:
    """The names of the images, as the files of the deployment have them."""
    found = dict(re.findall(r"^ARG (DEBIAN|RUST)=(\S+)$", (ROOT / "deploy/docker/Dockerfile").read_text(), re.MULTILINE))
    compose = (ROOT / "deploy/compose.yaml").read_text()
    for image, name in re.findall(r"^ +image: ((?:prom|grafana)/(\w+):\S+)$", compose, re.MULTILINE):
        found[name.upper()] = image
    return found


def provide(engine: Engine, state: Path, seen: Callable[[str], None]) -> bool:
    """Provides all of them but Grafana's; returns whether there is Grafana's."""
    images = names()
    # Those that the others are built on first.
    for name in ("DEBIAN", "RUST", "PROMETHEUS", "GRAFANA"):
        if engine.has(images[name]):
            how = "present"
        elif pulled(engine, images[name]):
            how = "pulled"
        elif name == "GRAFANA":
            seen(f"{images[name]} absent")
            return False
        else:
            how = "built"
            if name == "DEBIAN":
                debian(engine, images, state)
            else:
                build(engine, images, state, name.lower())
        seen(f"{images[name]} {how}")
    return True


def pulled(engine: Engine, image: str) -> bool:
    try:
        run("timeout", PULL, "docker", "pull", "--quiet", image, env=engine.env)
    except Failed:
        return False
    return True


def debian(engine: Engine, images: dict[str, str], state: Path) -> None:
    """Debian as debootstrap installs it, with this machine's certificates and proxies."""
    suite = images["RUST"].rsplit("-", 1)[1]  # As in `rust:1.100.1-slim-bookworm`.
    folder = state / f"debian-{suite}"
    if not (folder / "etc/debian_version").is_file():
        # Without a trace of one that was interrupted.
        new = state / "debian-new"
        shutil.rmtree(new, ignore_errors=True)
        url = machine.debian_url(suite)
        run(
            "debootstrap", "--variant=minbase", suite, new, *([url] if url else []),
            log=engine.logs / "debootstrap.log",
        )
        shutil.rmtree(folder, ignore_errors=True)
        new.rename(folder)
    for path, text in machine.files().items():
        target = folder / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_text(text)
    # As the instruction ENV wants its values.
    quoted = {name: re.sub(r'(["\\$])', r"\\\1", value) for name, value in machine.environment().items()}
    changes = [f'--change=ENV {name}="{value}"' for name, value in quoted.items()]
    with subprocess.Popen(["tar", "-C", folder, "-c", "."], stdout=subprocess.PIPE) as archive:
        assert archive.stdout
        run("docker", "import", *changes, "-", images["DEBIAN"], env=engine.env, stdin=archive.stdout.fileno())
    if archive.returncode:
        raise Failed(f"tar of {folder}: exit code {archive.returncode}")


def build(engine: Engine, images: dict[str, str], state: Path, service: str) -> None:
    """Builds a service of bases.yaml: the compilers of this machine, which must be those that the Dockerfile
    pins, or Debian's Prometheus, which is older than the one that the compose file names."""
    toolchain = empty = str(state / "empty")
    Path(empty).mkdir(exist_ok=True)
    if service == "rust":
        wanted, found = images["RUST"].split(":")[1].split("-")[0], run("rustc", "--version").split()[1]
        if found != wanted:
            raise Failed(
                f"no registry has {images['RUST']}, and this machine's Rust is {found}: "
                f"rustup default {wanted}, or ENGINE= names an engine that has the image"
            )
        toolchain = run("rustc", "--print", "sysroot").strip()
    bases = str(Path(__file__).with_name("bases.yaml"))
    engine.compose(
        "-f", bases, "build", service, log=f"base-{service}.log", TOOLCHAIN=toolchain, EMPTY=empty, **images
    )
