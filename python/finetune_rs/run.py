"""A run directory, and what can be done with it."""

from __future__ import annotations

import csv
import html
import json
import os
import tempfile
import threading
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, overload

from . import history, inputs, models
from .errors import FinetuneError
from .history import Callback, Metrics
from .images import is_single
from .predictor import Prediction, Predictor
from .process import Command
from .programs import StrPath, switches

if TYPE_CHECKING:
    from numpy.typing import NDArray
    from torch.nn import Module
    from typing_extensions import Self

# The folder beside a run that holds its inputs, because a new run directory has to be empty.
INPUTS = ".inputs"


class Run:
    """A run in a directory, from Python or from the command line. `"latest"` is the newest run in `runs/`."""

    def __init__(self, path: StrPath) -> None:
        if path == "latest":
            if not (runs := Command(["runs", "--json"]).wait()):
                raise FinetuneError(f"there is no run in {Path('runs').absolute()}; name the directory of a run")
            path = json.loads(runs[0])["run"]
        self.path = Path(path).absolute()
        if not (self.path / "config.toml").is_file():
            raise FinetuneError(f"{self.path} is not a run directory: it has no config.toml")
        self._module: Module | None = None
        self._predictor: Predictor | None = None
        self._loaded: object = None
        self._lock = threading.RLock()

    @property
    def history(self) -> list[Metrics]:
        """The metrics of each finished epoch."""
        return history.read(self.path)

    @property
    def classes(self) -> list[str]:
        """The names of the classes, labels or targets, in the order of the model's outputs."""
        return list(json.loads(models.metadata(self._weights())["classes"]))

    def resume(self, *, on_epoch: Callback | None = None, verbose: bool = True, **settings: Any) -> Self:
        """Continues from the last checkpoint, and returns this run. A larger `epochs` continues a finished run."""
        self.close()
        history.follow(self.path, {**self._with_files(settings), "resume": self.path}, on_epoch, verbose)
        return self

    def evaluate(self, data: Any = None, **options: Any) -> dict[str, Any]:
        """Returns the metrics on the validation set or on `data`. `options` are those of `coordinator evaluate`."""
        options = self._with_files({"data": data, **options, "json": True})
        return dict(json.loads(self._command("evaluate", options)))

    def export(self, output: StrPath, **options: Any) -> Path:
        """Writes the model to an `.onnx`, `.safetensors` or `.html` file, with the options of `coordinator export`."""
        self._command("export", {"output": output, **options})
        return Path(output)

    # `Any` stands for the predictions of the other tasks, so that single-label code needs no `isinstance`.
    @overload
    def predict(self, images: StrPath, **options: Any) -> Prediction | Any: ...
    @overload
    def predict(
        self, images: list[Any] | tuple[Any, ...] | Iterator[Any], **options: Any
    ) -> list[Prediction | Any]: ...
    @overload
    def predict(self, images: object, **options: Any) -> Any: ...

    def predict(self, images: Any, **options: Any) -> Any:
        """Returns the prediction for a path, PIL image, array or tensor, and a list of them for several.

        The options are `top`, `uncalibrated`, `device` and `threads`. The worker process is kept until they or the
        weights change.
        """
        weights, is_one = self._weights(), is_single(images)
        arguments = switches({"weights": weights, "threads": len(os.sched_getaffinity(0)), **options})
        status = weights.stat()
        wanted = (arguments, status.st_ino, status.st_mtime_ns)
        with self._lock:
            if self._predictor is None or self._loaded != wanted or not self._predictor.is_running():
                self.close()
                self._predictor, self._loaded = Predictor(arguments), wanted
            return self._predictor.predict([images])[0] if is_one else self._predictor.predict(images)

    def embed(self, images: Any, output: StrPath | None = None, **options: Any) -> tuple[NDArray[Any], list[str]]:
        """Returns the pooled features of a data set or of images, and the path of each row. See `coordinator embed`."""
        import numpy

        with tempfile.TemporaryDirectory(prefix="finetune-") as folder:
            array = Path(output or f"{folder}/features.npy")
            self._command("embed", {"output": array, **options}, inputs.image_source(images, Path(folder)))
            with array.with_suffix(".csv").open(encoding="utf-8", newline="") as file:
                return numpy.load(array), [row["path"] for row in csv.DictReader(file)]

    def torch_model(self, module: Module | None = None) -> Module:
        """Returns the best model in eval mode. It takes normalized images.

        A built-in model comes from timm. Any other is a copy of `module`, by default the one that `train` was given.
        Without either, it is rebuilt from the weights file. The output is that of the head: logits, or the values of
        a regression. Only a copy that ends in the task's own softmax or sigmoid returns probabilities instead.
        """
        return models.load(self._weights(), self._module if module is None else module)

    def close(self) -> None:
        """Ends the process that `predict` keeps, which frees its memory. The run remains usable."""
        with self._lock:
            if self._predictor is not None:
                self._predictor.close()

    def _weights(self) -> Path:
        weights = self.path / "best.safetensors"
        if not weights.is_file():
            raise FinetuneError(f"the run in {self.path} has no weights yet; resume it to finish an epoch")
        return weights

    def _with_files(self, settings: dict[str, Any]) -> dict[str, Any]:
        task = models.metadata(self.path / "best.safetensors").get("task", "")
        return inputs.with_data_files(settings, self.path.parent / INPUTS, task)

    def _command(self, name: str, options: dict[str, Any], *paths: str) -> str:
        command = Command([name, str(self.path), *paths, *switches(options)])
        output = command.wait()
        if command.stderr:
            warnings.warn("\n".join(command.stderr), stacklevel=3)
        return "\n".join(output)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __fspath__(self) -> str:
        return str(self.path)

    def __reduce__(self) -> tuple[type[Self], tuple[Path]]:
        return type(self), (self.path,)

    def __repr__(self) -> str:
        return f"Run({str(self.path)!r})"

    def _repr_html_(self) -> str | None:
        """Shows the report in a notebook. The frame keeps its styles and scripts apart from the notebook's."""
        report = self.path / "report.html"
        if not report.is_file():
            return None
        page = html.escape(report.read_text(encoding="utf-8"))
        return f'<iframe title="Report" sandbox="allow-scripts" width="100%" height="700" srcdoc="{page}"></iframe>'
