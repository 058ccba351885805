"""Packages built programs for machines without a compiler.

`make dist` builds them, installs requirements.txt and runs this. Into --out go an archive and a bill
of materials for each of `coordinator`, `worker-cpu` and `worker-cuda`, the wheel, install.sh, and
SHA256SUMS. The same programs give the same bytes.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import archive
import crates
import elf
import libtorch
import licences
import own_wheel
import readme
import sbom
import wheels

HERE = Path(__file__).resolve().parents[1]


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--coordinator", type=Path, required=True, help="the program")
    parser.add_argument("--worker", type=Path, required=True, help="the program")
    parser.add_argument("--nccl", type=Path, required=True, help="libc10d_nccl.so")
    parser.add_argument("--torch", type=Path, required=True, help="the folder of the pinned torch")
    parser.add_argument("--out", type=Path, required=True, help="an empty folder is created here")
    return parser.parse_args()


class Release:
    """The files of a release, in one folder."""

    def __init__(self, given: argparse.Namespace) -> None:
        self.given = given
        # The wheels' folder, also where .libtorch is a link to the torch in it.
        self.torch: Path = given.torch.resolve()
        self.out: Path = given.out
        self.architecture = elf.architecture(given.worker)
        self.time = int(os.environ.get("SOURCE_DATE_EPOCH") or committed())

    def name(self, component: str) -> str:
        return f"finetune-{component}-{own_wheel.VERSION}-{self.architecture}-linux"

    def stage(self, component: str) -> Path:
        """The folder whose content is packed; all archives have the same name for it, so that they
        can be unpacked into one another."""
        return self.out / component / f"finetune-{own_wheel.VERSION}"

    def finish(self, component: str, package: str, files: list[Path], provided: list[Path]) -> None:
        """Adds the documents to what is staged, packs it, and lists what it is made of."""
        stage = self.stage(component)
        document = stage / "share" / "doc" / f"finetune-{package}"
        document.mkdir(parents=True)
        parts = crates.of_program(package, self.architecture)
        libraries = [path.name for path in provided]
        bundled = wheels.of_libraries(self.torch.parent, libraries) if provided else []
        shutil.copy(crates.ROOT / "LICENSE", document)
        shutil.copy(licences.toolchain() / "COPYRIGHT-library.html", document)
        (document / "LICENSES-third-party.txt").write_text(licences.notices(list(parts), bundled, libraries))
        needs = elf.needs(files + provided)
        text = readme.text(component, own_wheel.VERSION, libtorch.BUILD, self.architecture, needs)
        (document / "README.md").write_text(text)
        name = self.name(component)
        archive.write(stage, self.out / f"{name}.tar.gz", self.time)
        bill = sbom.write(f"finetune-{component}", own_wheel.VERSION, self.time, parts, bundled)
        (self.out / f"{name}.cdx.json").write_text(bill)
        shutil.rmtree(self.out / component)

    def coordinator(self) -> None:
        built = elf.packaged(self.given.coordinator, self.stage("coordinator") / "bin")
        self.finish("coordinator", "coordinator", [built], [])

    def worker(self, component: str) -> None:
        stage, given = self.stage(component), self.given
        programs = [given.worker] if component == "worker-cpu" else [given.worker, given.nccl]
        built, provided = own_wheel.stage_worker(stage / "bin", stage, programs, self.torch)
        self.finish(component, "worker", built, provided)

    def wheel(self) -> None:
        """What the archives of the coordinator and of the worker for GPUs have, for pip."""
        parts = crates.of_program("coordinator", self.architecture) | crates.of_program("worker", self.architecture)
        names = [path.name for path in libtorch.cpu_libraries(self.torch)]
        with tempfile.TemporaryDirectory() as held:
            notices = Path(held) / "LICENSES-third-party.txt"
            notices.write_text(licences.notices(list(parts), wheels.of_libraries(self.torch.parent, names), names))
            documents = [notices, licences.toolchain() / "COPYRIGHT-library.html"]
            given = self.given
            own_wheel.write(given.coordinator, given.worker, given.nccl, self.torch, self.out, documents)

    def sums(self) -> None:
        shutil.copy(HERE / "install.sh", self.out)
        lines = [f"{archive.digest(path)}  {path.name}" for path in sorted(self.out.iterdir())]
        (self.out / "SHA256SUMS").write_text("\n".join(lines) + "\n")


def committed() -> str:
    """The time of the revision."""
    command = ["git", "log", "-1", "--format=%ct"]
    return subprocess.run(command, cwd=crates.ROOT, capture_output=True, check=True).stdout.decode()


def main() -> int:
    given = arguments()
    for path in (given.coordinator, given.worker, given.nccl, given.torch):
        if not path.exists():
            print(f"{path} does not exist; `make dist` builds it", file=sys.stderr)
            return 1
    shutil.rmtree(given.out, ignore_errors=True)
    given.out.mkdir(parents=True)
    release = Release(given)
    release.coordinator()
    release.worker("worker-cpu")
    release.worker("worker-cuda")
    release.wheel()
    release.sums()
    for path in sorted(given.out.iterdir()):
        print(f"{path.stat().st_size / 1e6:8.1f} MB  {path}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
