"""Starts a new run."""

from __future__ import annotations

import contextlib
import json
import os
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import history, inputs, models
from .console import Console
from .history import Callback
from .keywords import TrainSettings
from .programs import StrPath, configured, flag_value
from .run import INPUTS, Run
from .signatures import with_keywords
from .tables import COLUMN_SETTINGS, Usage

if TYPE_CHECKING:
    from torch.nn import Module
    from typing_extensions import Unpack


@with_keywords(TrainSettings)
def train(
    data: Any = None,
    *,
    model: StrPath | Module | None = None,
    on_epoch: Callback | None = None,
    verbose: bool = True,
    **settings: Unpack[TrainSettings],
) -> Run:
    """Trains an image model, by default with `recipe="auto"` on all GPUs, and returns the run.

    Args:
        data: A path as for `--data`, a pandas or Polars DataFrame of paths and labels, torchvision's ImageFolder, or a
            Hugging Face Dataset or DatasetDict.
        model: A name or a file as for `--model`, or a `torch.nn.Module`, which is not changed.
        on_epoch: A function that receives the metrics of each epoch. It may raise `StopTraining`.
        verbose: Whether to print the progress and the summary.
        settings: The flags of `coordinator train` with underscores, such as `epochs=5` or `task="regression"`.
    """
    given: dict[str, Any] = {
        key: value for key, value in {"data": data, "model": model, **settings}.items() if value is not None
    }
    module = None if isinstance(model, str | os.PathLike) else model
    named = _given(given, "run_dir")
    directory = Path(named).absolute() if named else _reserve_directory(_is_on(given, "lr_finder"))
    try:
        given = inputs.with_data_files(given, directory.parent / INPUTS, _usage(given))
        if module is not None:
            given = _with_model_file(module, given, directory.parent / INPUTS, Console(verbose))
        elif given.get("pretrained") in (True, False):
            given["pretrained"] = "auto" if given["pretrained"] else "none"
        history.follow(directory, {**_defaults(given), **given, "run_dir": directory}, on_epoch, verbose)
    finally:
        if not named:
            with contextlib.suppress(OSError):
                directory.rmdir()  # It is empty only if the run did not start.
    run = Run(directory)
    run._module = module
    return run


def _usage(settings: dict[str, Any]) -> Usage:
    named = ",".join(_given(settings, key) for key in COLUMN_SETTINGS)
    return Usage(_given(settings, "task") or "single-label", named.split(","))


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
        return configured(file, key)
    return flag_value(value)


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


def _with_model_file(module: Module, settings: dict[str, Any], folder: Path, console: Console) -> dict[str, Any]:
    """Returns the settings with an export of `module` in its place."""
    if not hasattr(module, "state_dict") or isinstance(module, type):
        raise TypeError(f"model must be a name, a path or a torch.nn.Module, not {type(module).__name__}")
    settings, size = dict(settings), _given(settings, "image_size")
    options: dict[str, Any] = {key: _channels(settings, key) for key in ("mean", "std")}
    options["image_size"] = int(size) if size.isdecimal() else None
    if settings.get("pretrained") in (True, False, "none"):
        # For a module, these values describe its own weights instead of naming others.
        options["pretrained"] = settings.pop("pretrained") not in (False, "none")
    elif (weights := _given(settings, "pretrained")) not in ("", "auto"):
        # Other weights will fill all layers, so the module's own values must not decide which of them are kept.
        options |= {"pretrained": False, "classifier": _classifier_in(weights, module)}
    file = inputs.store(folder, "model.safetensors", partial(models.export_model, module, **options))
    if _given(settings, "pretrained") in ("", "auto") and (source := models.metadata(file).get("normalization_source")):
        console.line(f"mean and std: from {source}")
    return settings | {"model": file}


def _channels(settings: dict[str, Any], key: str) -> list[float] | None:
    try:
        return [float(value) for value in _given(settings, key).strip("[]").split(",")]
    except ValueError:
        return None  # The coordinator reports an invalid value.


def _classifier_in(weights: str, module: Module) -> str | None:
    """Returns the layer of `module` at which an earlier run put its head, if `weights` are those of such a run."""
    path = Run(weights).path if weights == "latest" else Path(weights)
    metadata = models.metadata(path / "best.safetensors" if path.is_dir() else path)
    architecture = json.loads(metadata.get("architecture", "{}"))
    name = architecture.get("cut", {}).get("layer") or architecture.get("classifier")
    return name if name in dict(module.named_modules()) else None
