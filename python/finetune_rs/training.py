"""Starts a new run."""

from __future__ import annotations

import contextlib
import os
import re
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import history, inputs, models
from .history import Callback
from .programs import StrPath
from .run import INPUTS, Run

if TYPE_CHECKING:
    from torch.nn import Module


def train(
    data: Any = None,
    *,
    model: StrPath | Module | None = None,
    on_epoch: Callback | None = None,
    verbose: bool = True,
    **settings: Any,
) -> Run:
    """Trains an image model, by default with `recipe="auto"` on all GPUs, and returns the run.

    Args:
        data: A path as for `--data`, a pandas DataFrame of paths and labels, or a Hugging Face Dataset or DatasetDict.
        model: A name or a file as for `--model`, or a `torch.nn.Module`, which is not changed.
        on_epoch: A function that receives the metrics of each epoch. It may raise `StopTraining`.
        verbose: Whether to print the progress and the summary.
        settings: The flags of `coordinator train` with underscores, such as `epochs=5` or `task="regression"`.
    """
    settings = {key: value for key, value in {"data": data, "model": model, **settings}.items() if value is not None}
    module = None if isinstance(model, str | os.PathLike) else model
    named = _given(settings, "run_dir")
    directory = Path(named).absolute() if named else _reserve_directory(_is_on(settings, "lr_finder"))
    try:
        settings = inputs.with_data_files(settings, directory.parent / INPUTS, _given(settings, "task"))
        if module is not None:
            # For a module, these values describe its own weights instead of naming others.
            pretrained = (
                settings.pop("pretrained") is True if settings.get("pretrained") in (True, False, "none") else None
            )
            settings["model"] = _model_file(module, pretrained, settings, directory.parent / INPUTS)
        history.follow(directory, {**_defaults(settings), **settings, "run_dir": directory}, on_epoch, verbose)
    finally:
        if not named:
            with contextlib.suppress(OSError):
                directory.rmdir()  # It is empty only if the run did not start.
    run = Run(directory)
    run._module = module
    return run


def _defaults(settings: dict[str, Any]) -> dict[str, str]:
    """Returns the defaults that differ from the command line's. They become flags, which override other sources."""
    defaults = {}
    if not _given(settings, "workers") and not _is_on(settings, "no_spawn"):
        defaults["workers"] = "auto"
    has_random_weights = _given(settings, "pretrained") == "none" or (
        not _given(settings, "pretrained") and models.metadata(_given(settings, "model")).get("pretrained") == "false"
    )
    has_recipe = _given(settings, "recipe") or _given(settings, "config") or _given(settings, "data") in ("", "demo")
    if not (has_random_weights or has_recipe or _is_on(settings, "lr_finder")):
        defaults["recipe"] = "auto"
    return defaults


def _given(settings: dict[str, Any], key: str) -> str:
    """Returns a setting from the keywords, the environment or the configuration file, or an empty string."""
    value = settings.get(key, os.environ.get(f"FINETUNE_{key.upper()}", ""))
    if value == "" and key != "config" and os.path.isfile(file := _given(settings, "config")):
        # Python 3.10 has no TOML parser, and the file is flat.
        pattern = rf"""^\s*["']?{key.replace("_", "[-_]")}["']?\s*=\s*(?:"(.*?)"|'(.*?)'|([^\s#]+))"""
        found = re.search(pattern, Path(file).read_text(encoding="utf-8-sig", errors="replace"), re.MULTILINE)
        return "".join(found.groups("")) if found else ""
    return os.fsdecode(value) if isinstance(value, os.PathLike) else str(value)


def _is_on(settings: dict[str, Any], key: str) -> bool:
    return _given(settings, key).lower() in ("true", "1", "yes", "on")


def _reserve_directory(is_lr_finder: bool) -> Path:
    """Creates `runs/TIME` as the coordinator would. Runs that start in the same second get a suffix."""
    parent = Path("runs/lr-finder" if is_lr_finder else "runs").absolute()
    parent.mkdir(parents=True, exist_ok=True)
    name = time.strftime("%Y%m%d-%H%M%S", time.gmtime())
    directory, number = parent / name, 1
    while True:
        with contextlib.suppress(FileExistsError):
            directory.mkdir()
            return directory
        number += 1
        directory = parent / f"{name}-{number}"


def _model_file(module: Module, pretrained: bool | None, settings: dict[str, Any], folder: Path) -> Path:
    if not hasattr(module, "state_dict") or isinstance(module, type):
        raise TypeError(f"model must be a name, a path or a torch.nn.Module, not {type(module).__name__}")
    given = _given(settings, "image_size")
    size = int(given) if given.isdecimal() else None
    return inputs.store(
        folder, "model.safetensors", partial(models.export_model, module, image_size=size, pretrained=pretrained)
    )
