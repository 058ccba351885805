"""Computes embeddings with `coordinator embed`, or joins those of a worker that is kept."""

from __future__ import annotations

import csv
import warnings
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import forks, inputs
from .errors import DataError
from .keywords import ModelEmbedOptions
from .predictor import Features
from .process import Command
from .programs import StrPath, switches
from .signatures import with_keywords

if TYPE_CHECKING:
    from numpy.typing import NDArray
    from typing_extensions import Unpack


@with_keywords(ModelEmbedOptions)
def embed(
    images: Any, output: StrPath | None = None, *, model: StrPath, **options: Unpack[ModelEmbedOptions]
) -> tuple[NDArray[Any], list[str]]:
    """Is like `Run.embed`, but uses a pretrained `model` without training. See `coordinator embed --model`."""
    takes_arrays = options.get("bands") is not None or options.get("intensity_range") is not None
    return features([], images, output, {"model": model, **options}, takes_arrays)


def features(
    run: Sequence[str], images: Any, output: StrPath | None, options: Mapping[str, Any], takes_arrays: bool
) -> tuple[NDArray[Any], list[str]]:
    """Returns the features and the path of each row. `run` holds the run's directory, unless `options` name a model."""
    import numpy

    named = inputs.with_names(images)
    with forks.temporary_folder() as folder:
        array = Path(output or f"{folder}/features.npy")
        column = options.get("path_column")
        with inputs.image_sources(named, column, takes_arrays=takes_arrays, may_skip=True) as (sources, variables):
            flags = switches({"output": output or array, **options})
            command = Command(["embed", *run, *sources, *flags], variables=variables)
            command.wait()
        if command.notes:
            warnings.warn(command.notes, stacklevel=3)
        with array.with_suffix(".csv").open(encoding="utf-8", newline="") as file:
            return numpy.load(array), [row["path"] for row in csv.DictReader(file)]


def stacked(results: Sequence[Any]) -> tuple[NDArray[Any], list[str]]:
    """Returns the rows and the paths of the readable images among a worker's `results`."""
    import numpy

    rows, names, skipped = [], [], []
    for number, result in enumerate(results):
        name = result.path or f"image {number}"
        if isinstance(result, Features):
            rows.append(numpy.frombuffer(result.row, "<f4"))
            names.append(name)
        else:
            skipped.append(f"skipped {name}: {result.error}")
    if not rows:
        raise DataError("no image can be read")
    if skipped:
        warnings.warn("\n".join(skipped), stacklevel=3)
    return numpy.stack(rows), names
