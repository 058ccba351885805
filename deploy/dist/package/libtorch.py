"""The private copy of libtorch that every package of the worker holds."""

import re
import shutil
import subprocess
from pathlib import Path

import elf

PINS = Path(__file__).resolve().parents[3] / "worker" / "libtorch.toml"
# The version with its CUDA suffix, as in `torch.__version__`.
BUILD: str = re.findall(r'^build = "(.+)"$', PINS.read_text(), re.MULTILINE)[0]
# PyTorch's libraries may be changed; NVIDIA's may not.
STRIPPED = ("libtorch_cpu.so", "libc10.so")


def cpu_libraries(torch: Path) -> list[Path]:
    """Returns libtorch_cpu.so of the installed `torch`, and the libraries that it loads from wheels."""
    torch = torch.resolve()
    provided = {path.name: path for path in (*torch.parent.glob("nvidia/*/lib/*"), *torch.glob("lib/*"))}
    found = [torch / "lib" / "libtorch_cpu.so"]
    # The list grows while it is read.
    for library in found:
        found += [provided[name] for name in elf.libraries(library) if name in provided and provided[name] not in found]
    return sorted(found)


def bundle(torch: Path, into: Path) -> list[Path]:
    """Copies the CPU libraries of `torch` into one folder, and returns the copies."""
    into.mkdir(parents=True)
    for library in cpu_libraries(torch):
        if library.name in STRIPPED and not elf.is_rewritten(library):
            subprocess.run(["strip", "--strip-unneeded", "-o", into / library.name, library], check=True)
        else:
            shutil.copy(library, into)
    return sorted(into.iterdir())
