"""Finds the programs, and translates keywords to their flags."""

import os
import shutil
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

from . import paths
from .errors import FinetuneError

StrPath = str | os.PathLike[str]


def find(name: str) -> str:
    """Returns the program that was installed with this package, or else beside the interpreter or on PATH."""
    packages = Path(__file__).absolute().parents[1]
    # The first folder is that of `pip install --target`. Otherwise, packages are in PREFIX/lib/python3.N/*-packages.
    folders = [packages / "bin"]
    if packages.name.endswith("-packages"):
        folders.append(packages.parent.parent.parent / "bin")
    search = [*map(str, folders), os.path.dirname(sys.executable), *os.get_exec_path()]
    if program := shutil.which(name, path=os.pathsep.join(search)):
        return os.path.abspath(program)
    raise FinetuneError(f"the program `{name}` was not found; install the finetune-rs wheel, or add its folder to PATH")


def environment() -> dict[str, str]:
    return {**os.environ, "FINETUNE_PYTHON": sys.executable}


def flags(options: Mapping[str, object]) -> list[str]:
    """Converts keywords to flags without validating them. `None` leaves a flag out."""
    given = {f"--{key.replace('_', '-')}": value for key, value in options.items() if value is not None}
    return [flag if value is True else f"{flag}={flag_value(value)}" for flag, value in given.items()]


def switches(options: Mapping[str, object]) -> list[str]:
    """Is like `flags` for the commands other than `train`, whose boolean flags take no value."""
    return flags({key: value for key, value in options.items() if value is not False})


def flag_value(value: object) -> str:
    """Returns the value of a keyword as the command line spells it."""
    value = paths.named(value)
    if hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, str | os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, Mapping):
        return ",".join(f"{key}={flag_value(item)}" for key, item in value.items())
    if isinstance(value, Iterable):
        return ",".join(map(flag_value, value))
    return str(value).lower() if isinstance(value, bool) else str(value)
