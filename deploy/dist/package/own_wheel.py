"""The wheel of this project: the programs, their libtorch for CPUs, and the package `finetune_rs`.

`make wheel` and `make dist` write it. It needs no package, because deploy/wheel runs it inside of pip.

The programs train without Python, and whichever torch is installed beside them.
"""

import argparse
import base64
import hashlib
import re
import shutil
import sys
import tempfile
import zipfile
from collections.abc import Iterable
from pathlib import Path

import elf
import libtorch
import wheels

ROOT = Path(__file__).resolve().parents[3]
VERSION: str = re.findall(r'^version = "(.+)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[0]
NAME = f"finetune_rs-{VERSION}"
# Where the worker's program and its libtorch go, beside `bin`. pip would leave a folder `libexec` behind.
LIBRARY = "lib/finetune-rs"
PACKAGE = ROOT / "python" / "finetune_rs"
# Only Python code uses the installed torch, and this is the oldest under which the exporter works. Never require
# nvidia-* packages: each torch pins its own. torch warns on import without NumPy, and the exporter writes safetensors.
DEPENDENCIES = ["torch>=2.8", "numpy", "safetensors"]
EXTRAS = {
    "timm": ["timm", "torchvision"],
    "hf": ["datasets[vision]", "transformers"],
    # An older ONNX Runtime cannot quantise a model in memory. finetune_rs.int8 checks the same version.
    "onnx": ["onnx", "onnxruntime>=1.21", "onnxscript"],
}
EXTRAS["all"] = [name for names in EXTRAS.values() for name in names]
# The licence of libgomp, which torch's wheel holds without declaring it.
LIBGOMP = "GPL-3.0-or-later WITH GCC-exception-3.1"
# A zip file has no earlier time.
TIME = (1980, 1, 1, 0, 0, 0)


def stage_worker(scripts: Path, root: Path, programs: Iterable[Path], torch: Path) -> tuple[list[Path], list[Path]]:
    """Lays out the worker as every package has it. Returns the copies of `programs`, and the bundled libraries.

    `scripts` receives the `worker` that users start, and is installed as the folder `bin` of `root`.
    """
    scripts.mkdir(parents=True, exist_ok=True)
    shutil.copyfile(ROOT / "deploy" / "dist" / "worker", scripts / "worker")
    (scripts / "worker").chmod(0o755)
    built = [elf.packaged(program, root / LIBRARY) for program in programs]
    return built, libtorch.bundle(torch, root / LIBRARY / "libtorch")


def describe(into: Path, documents: Iterable[Path] = ()) -> Path:
    """The folder with METADATA and the licences."""
    folder = into / f"{NAME}.dist-info"
    licences = folder / "licenses"
    licences.mkdir(parents=True)
    for document in (ROOT / "LICENSE", *documents):
        (licences / document.name).write_bytes(document.read_bytes())
    (folder / "METADATA").write_text(metadata(sorted(path.name for path in licences.iterdir())))
    return folder


def licence_expression() -> str:
    """Covers all contents of the wheel: this project, the crates that cargo-deny admits, and the bundled libraries."""
    section = (ROOT / ".deny.toml").read_text().partition("[licenses]")[2].partition("\n[")[0]
    of_crates = re.findall(r'"(.+?)"', "".join(re.findall(r"allow = \[([^]]*)", section)))
    of_libraries = " AND ".join([*wheels.LICENCES.values(), LIBGOMP]).split(" AND ")
    return " AND ".join(dict.fromkeys(["MIT", *sorted(of_crates + of_libraries)]))


def metadata(licences: Iterable[str], *, is_source: bool = False) -> str:
    """Returns the core metadata of a wheel or a source distribution with these licence files."""
    terms = ["License-Expression: MIT", "Dynamic: License-Expression"]
    fields = [
        "Metadata-Version: 2.4",
        "Name: finetune-rs",
        f"Version: {VERSION}",
        "Summary: Fault-tolerant distributed fine-tuning of image classifiers",
        *(terms if is_source else [f"License-Expression: {licence_expression()}"]),
        *(f"License-File: {name}" for name in licences),
        "Requires-Python: >=3.10",
        *(f"Requires-Dist: {name}" for name in DEPENDENCIES),
        *(f"Provides-Extra: {extra}" for extra in EXTRAS),
        *(f'Requires-Dist: {name}; extra == "{extra}"' for extra, names in EXTRAS.items() for name in names),
        "Description-Content-Type: text/markdown",
    ]
    return "\n".join(fields) + "\n\n" + (ROOT / "README.md").read_text()


def write(
    coordinator: Path, worker: Path, nccl: Path, torch: Path, out: Path, documents: Iterable[Path] = ()
) -> Path:
    """Packs the Python package, the programs, libc10d_nccl.so, and the CPU libraries of `torch`."""
    with tempfile.TemporaryDirectory() as held:
        stage = Path(held)
        # This copies the targets of symbolic links, which a wheel cannot hold.
        shutil.copytree(PACKAGE, stage / PACKAGE.name, ignore=shutil.ignore_patterns("__pycache__", ".*"))
        data = stage / f"{NAME}.data"
        built, bundled = stage_worker(data / "scripts", data / "data", (worker, nccl), torch)
        files = [elf.packaged(coordinator, data / "scripts"), *built, *bundled]
        glibc = elf.needs(files)["GLIBC"].replace(".", "_")
        tag = f"py3-none-manylinux_{glibc}_{elf.architecture(worker)}"
        info = describe(stage, documents)
        (info / "WHEEL").write_text(
            f"Wheel-Version: 1.0\nGenerator: finetune\nRoot-Is-Purelib: false\nTag: {tag}\n"
        )
        out.mkdir(parents=True, exist_ok=True)
        wheel = out / f"{NAME}-{tag}.whl"
        pack(stage, info / "RECORD", wheel)
    return wheel


def pack(stage: Path, record: Path, wheel: Path) -> None:
    """Zips a folder with the list of its files. The same files give the same bytes."""
    lines = []
    with zipfile.ZipFile(wheel, "w", zipfile.ZIP_DEFLATED) as archive:

        def add(path: Path) -> None:
            entry = zipfile.ZipInfo(str(path.relative_to(stage)), TIME)
            entry.compress_type = zipfile.ZIP_DEFLATED
            entry.external_attr = (0o100755 if path.stat().st_mode & 0o100 else 0o100644) << 16
            content = path.read_bytes()
            archive.writestr(entry, content)
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
            lines.append(f"{entry.filename},sha256={digest},{len(content)}")

        for path in sorted(stage.rglob("*")):
            if path.is_file():
                add(path)
        record.write_text("\n".join([*lines, f"{record.relative_to(stage)},,"]) + "\n")
        add(record)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--coordinator", type=Path, required=True, help="the program")
    parser.add_argument("--worker", type=Path, required=True, help="the program")
    parser.add_argument("--nccl", type=Path, required=True, help="libc10d_nccl.so")
    parser.add_argument("--torch", type=Path, required=True, help="the folder of the pinned torch")
    parser.add_argument("--out", type=Path, required=True, help="the folder for the wheel")
    given = parser.parse_args()
    print(write(given.coordinator, given.worker, given.nccl, given.torch, given.out))
    return 0


if __name__ == "__main__":
    sys.exit(main())
