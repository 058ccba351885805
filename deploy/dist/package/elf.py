"""The ELF files of programs: what they need from the system, and copies for other machines."""

import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

VERSION = re.compile(r"\b(GLIBC|GLIBCXX)_(\d+(?:\.\d+)+)\b")
# Values of `e_machine` in the header.
MACHINES = {62: "x86_64", 183: "aarch64"}


def architecture(file: Path) -> str:
    """The processor that a file is for, as `uname -m` names it."""
    with file.open("rb") as opened:
        machine = int.from_bytes(opened.read(20)[18:], "little")
    if machine not in MACHINES:
        raise ValueError(f"{file} is for neither {' nor '.join(MACHINES.values())}")
    return MACHINES[machine]


def needs(files: Iterable[Path]) -> dict[str, str]:
    """The newest symbol version of each of glibc and libstdc++ that the files import."""
    newest: dict[str, tuple[int, ...]] = {}
    for file in files:
        done = subprocess.run(
            ["objdump", "-T", str(file)], capture_output=True, text=True, check=True
        )
        for line in done.stdout.splitlines():
            # Without a weak symbol a program starts all the same.
            if "*UND*" in line and not re.search(r"^\S+ +w", line):
                for library, text in VERSION.findall(line):
                    version = tuple(int(number) for number in text.split("."))
                    newest[library] = max(newest.get(library, ()), version)
    return {library: ".".join(map(str, version)) for library, version in newest.items()}


def libraries(file: Path) -> list[str]:
    """The names of the shared libraries that a file loads."""
    done = subprocess.run(["objdump", "-p", str(file)], capture_output=True, text=True, check=True)
    return re.findall(r"^ +NEEDED +(.+)", done.stdout, re.MULTILINE)


def is_rewritten(file: Path) -> bool:
    """Whether the optimizer BOLT has rearranged a file. GNU strip damages such files."""
    done = subprocess.run(["objdump", "-h", str(file)], capture_output=True, text=True, check=True)
    return ".note.bolt_info" in done.stdout


def run_path(file: Path) -> str:
    """Where a program looks for its libraries."""
    done = subprocess.run(["objdump", "-p", str(file)], capture_output=True, text=True, check=True)
    return ":".join(re.findall(r"^ +(?:RUNPATH|RPATH) +(.+)", done.stdout, re.MULTILINE))


def packaged(source: Path, into: Path) -> Path:
    """A copy of a program, or of a library of this project, without debug information and without
    the folders of the machine that built it."""
    into.mkdir(parents=True, exist_ok=True)
    copy = into / source.name
    subprocess.run(["strip", "--strip-debug", "-o", copy, source], check=True)
    if path := run_path(copy).encode():
        beside = b":".join(one for one in path.split(b":") if one.startswith(b"$ORIGIN"))
        content = copy.read_bytes()
        # In place: the string ends at its first zero byte.
        if content.count(path) != 1:
            raise ValueError(f"{copy} has its run path {content.count(path)} times")
        copy.write_bytes(content.replace(path, beside.ljust(len(path), b"\0")))
    return copy
