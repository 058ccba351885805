"""The loader that `mlflow.pyfunc.load_model` calls for a model that `--mlflow-uri` has logged."""

import dataclasses
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from . import forks, models, programs
from .images import is_single
from .predictor import Predictor
from .programs import switches


class Model:
    """Predicts with a worker process, so its answers are those of `coordinator predict`."""

    def __init__(self, weights: Path) -> None:
        self._weights = weights
        self._worker: Predictor | None = None
        self._lock = forks.ProcessLock()

    def predict(self, model_input: Any, params: Mapping[str, Any] | None = None) -> list[dict[str, Any]]:
        """Returns the fields of each image's prediction. A data frame has the images in its only column."""
        if hasattr(model_input, "columns"):
            if len(model_input.columns) != 1:
                raise ValueError("the data frame must have one column, with the paths or the bytes of the images")
            model_input = list(model_input[model_input.columns[0]])
        with self._lock.current():
            if self._worker is None or not self._worker.is_running():
                arguments = switches({"weights": self._weights, "threads": len(os.sched_getaffinity(0))})
                takes_arrays = models.takes_arrays(self._weights)
                self._worker = Predictor(["predict", *arguments], programs.environment(), takes_arrays)
            images = [model_input] if is_single(model_input) else model_input
            predictions: list[Any] = self._worker.predict(images, [], False, str)
        return [dataclasses.asdict(own) | {"warnings": own.warnings} for own in predictions]


def _load_pyfunc(path: str) -> Model:
    return Model(Path(path).absolute())
