"""Starts a new run or a sweep."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import buckets, history, inputs, models, paths
from .console import Console
from .history import Callback
from .image_sizes import parse_size
from .keywords import TrainSettings
from .programs import StrPath, flag_value
from .run import INPUTS, Run
from .settings import Given, merged, named_columns
from .signatures import with_keywords
from .tables import Usage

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
    with _prepared(data, model, settings, verbose) as (run_dir, keywords, given):
        history.follow(run_dir, {**_defaults(given), **keywords}, on_epoch, verbose)
    return _opened(run_dir, model)


@with_keywords(TrainSettings)
def sweep(
    data: Any = None,
    *,
    vary: Mapping[str, Iterable[object]] | None = None,
    folds: int | None = None,
    model: StrPath | Module | None = None,
    verbose: bool = True,
    **settings: Unpack[TrainSettings],
) -> Run:
    """Trains every combination of some settings side by side, by default on all GPUs, and returns the winner's run.

    Its `candidates` have the results of all. The default recipe is the command line's, and not `"auto"`.

    Args:
        data: As for `train`.
        vary: The values of each setting, such as `{"lr": [1e-4, 1e-3], "model": ["resnet18", "convnext_tiny"]}`.
        folds: The number of folds in which each combination is cross-validated. It needs no `vary`. The run's
            `cross_validation` has the winner's pooled results, and `ensemble=folds` joins its folds.
        model: As for `train`.
        verbose: Whether to print the progress and the leaderboard.
        settings: As for `train`. They hold for all candidates.
    """
    grid = [_varied(key, values) for key, values in (vary or {}).items()]
    with _prepared(data, model, settings, verbose) as (run_dir, keywords, given):
        defaults = _defaults(given) | {"recipe": None, "folds": folds}
        history.follow(run_dir, {**defaults, **keywords}, None, verbose, ["sweep", *grid])
    return _opened(run_dir, model)


def _varied(key: str, values: Iterable[object]) -> str:
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise TypeError(f"vary[{key!r}] must be a list of values, not {type(values).__name__}")
    return f"--vary={key}={';'.join(map(flag_value, values))}"


def _opened(run_dir: Path | str, model: StrPath | Module | None) -> Run:
    run = Run(run_dir)
    run._module = None if isinstance(model, str | os.PathLike) else model
    return run


@contextlib.contextmanager
def _prepared(
    data: Any, model: StrPath | Module | None, settings: Mapping[str, Any], verbose: bool
) -> Iterator[tuple[Path | str, dict[str, Any], Given]]:
    """Reserves a run directory, and writes the inputs that are in memory to files.

    Yields that directory or the run's URL, the keywords for the coordinator, and the settings from all sources.
    """
    model = paths.downloaded(model)
    keywords: dict[str, Any] = {
        key: paths.named(value)
        for key, value in {"data": data, "model": model, **settings}.items()
        if value is not None
    }
    module = None if isinstance(model, str | os.PathLike) else model
    if module is not None and (not hasattr(module, "state_dict") or isinstance(module, type)):
        raise TypeError(f"model must be a name, a path or a torch.nn.Module, not {type(module).__name__}")
    is_pretrained = None
    if keywords.get("pretrained") in (True, False, "none"):
        is_pretrained = keywords.pop("pretrained") not in (False, "none")
        # For a module, these values describe its own weights instead of naming others.
        keywords["pretrained"] = "auto" if is_pretrained or module is not None else "none"
    train_only = ["resume_if_exists", "upload_timeout", "ensemble"]
    # Without its model, a command with corrections would seem to inherit the settings of the reviewed run.
    of_module = ["model", "corrections"] if module is not None else []
    unwritten = [*inputs.in_memory(keywords), *train_only, *of_module]
    written = {key: value for key, value in keywords.items() if key not in unwritten}
    # Any name of a model keeps the command from taking the settings of its `pretrained` run, as the module's file will.
    stand_in = {"model": "tiny"} if module is not None else {}
    given = merged(written | stand_in | {"reserve": True})
    named = given.get("run_dir") or given["reserved"]
    url = named if buckets.is_url(named) else None
    directory = Path(named).absolute()
    folder = (Path("runs").absolute() if url else directory.parent) / INPUTS
    try:
        usage = Usage(given.get("task", "single-label"), named_columns(given), label_column=given.get("label_column"))
        keywords = inputs.with_data_files(keywords, folder, usage)
        if module is not None:
            keywords["model"] = _model_file(module, is_pretrained, given, folder, Console(verbose))
        given |= {key: str(keywords[key]) for key in ("data", "model") if key in keywords}
        run_dir = url or directory
        yield run_dir, keywords | {"run_dir": run_dir}, given
    finally:
        if "reserved" in given:
            with contextlib.suppress(OSError):
                directory.rmdir()  # It is empty only if the run did not start.


def _defaults(given: Given) -> dict[str, str]:
    """Returns the defaults that differ from the command line's. They become flags, which override other sources."""
    defaults = {}
    if "workers" not in given and given.get("no_spawn") != "true":
        defaults["workers"] = "auto"
    weights = given.get("pretrained", "auto")
    has_random_weights = weights == "none" or (
        weights == "auto" and models.metadata(given.get("model", "")).get("pretrained") == "false"
    )
    has_recipe = "recipe" in given or "config" in given or given.get("data", "demo") == "demo"
    if not (has_random_weights or has_recipe or given.get("lr_finder") == "true"):
        defaults["recipe"] = "auto"
    return defaults


def _model_file(module: Module, is_pretrained: bool | None, given: Given, folder: Path, console: Console) -> Path:
    """Exports `module` below `folder`."""
    size, weights = given.get("image_size", ""), given.get("pretrained", "auto")
    options: dict[str, Any] = {key: _channels(given.get(key, "")) for key in ("mean", "std")}
    options |= {"image_size": parse_size(size) if size else None, "pretrained": is_pretrained}
    if weights != "auto":
        # Other weights will fill all layers, so the module's own values must not decide which of them are kept.
        options |= {"pretrained": False, "classifier": _classifier_in(weights, module)}
    file = inputs.store(folder, "model.safetensors", partial(models.export_model, module, **options))
    if weights == "auto" and (source := models.metadata(file).get("normalization_source")):
        console.line(f"mean and std: from {source}")
    return file


def _channels(text: str) -> list[float] | None:
    try:
        return [float(value) for value in text.split(",")]
    except ValueError:
        return None  # The coordinator reports an invalid value.


def _classifier_in(weights: str, module: Module) -> str | None:
    """Returns the layer of `module` at which an earlier run put its head, if `weights` are those of such a run."""
    is_run_url = buckets.is_url(weights) and not weights.endswith((".safetensors", ".pth"))
    path = Run(weights).path if weights == "latest" or is_run_url else Path(weights)
    metadata = models.metadata(path / "best.safetensors" if path.is_dir() else path)
    architecture = json.loads(metadata.get("architecture", "{}"))
    name = architecture.get("cut", {}).get("layer") or architecture.get("classifier")
    return name if name in dict(module.named_modules()) else None
