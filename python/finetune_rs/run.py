"""A run directory, and what can be done with it."""

from __future__ import annotations

import html
import json
import os
import re
import warnings
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, overload

from . import (
    buckets,
    candidates,
    embedding,
    forks,
    history,
    inputs,
    labels,
    models,
    programs,
    reviewing,
    stages,
    warning_records,
)
from .candidates import Candidate
from .errors import DataError, FinetuneError
from .history import Callback, Metrics
from .images import is_single, read
from .keywords import EmbedOptions, EvaluateOptions, ExportOptions, PredictOptions, ResumeSettings, ReviewOptions
from .predictor import Prediction, Predictor, prediction
from .process import Command
from .programs import StrPath, switches
from .settings import merged, named_columns
from .signatures import with_keywords
from .stages import Stage
from .tables import Usage
from .warning_records import WarningRecord

if TYPE_CHECKING:
    from numpy.typing import NDArray
    from torch.nn import Module
    from typing_extensions import Self, Unpack

# The folder beside a run that holds its inputs, because a new run directory has to be empty.
INPUTS = ".inputs"
_COMMAND_OPTIONS = ("path_column", "workers", "worker_binary")


def _needs_command(images: Any, options: Mapping[str, Any]) -> bool:
    """Returns whether only the coordinator can list these images or obey these options, and no worker that is kept."""
    has_options = any(options.get(key) is not None for key in _COMMAND_OPTIONS)
    return has_options or inputs.is_data_set(images) or bool(inputs.urls_of(images))


class Run:
    """A run in a directory, from Python or from the command line. `"latest"` is the newest run in `runs/`.

    A run in a bucket is named by its URL, such as `"s3://bucket/runs/a"`. `path` is then a local copy of its results,
    which is downloaded when it is needed, and again when it is missing or outdated.
    """

    def __init__(self, path: StrPath) -> None:
        if path == "latest":
            if not (runs := Command(["runs", "--json"]).wait()):
                raise FinetuneError(f"there is no run in {Path('runs').absolute()}; name the directory of a run")
            path = json.loads(runs[0])["run"]
        name = buckets.checked(path)
        self.url = name if buckets.is_url(name) else None
        self._location = buckets.Results(name) if self.url else Path(name).absolute()
        if not (self._records() / "config.toml").is_file():
            raise FinetuneError(f"{self.path} is not a run directory: it has no config.toml")
        self._module: Module | None = None
        # The worker of each command, and what it has loaded.
        self._workers: dict[str, tuple[Predictor, object]] = {}
        self._lock = forks.ProcessLock()

    @property
    def path(self) -> Path:
        """The run directory."""
        return self._location.directory() if isinstance(self._location, buckets.Results) else self._location

    @path.setter
    def path(self, path: Path) -> None:
        self._location = path

    @property
    def history(self) -> list[Metrics]:
        """The metrics of each finished epoch."""
        return history.read(self._records())

    @property
    def results(self) -> dict[str, Any]:
        """What `coordinator train --json` prints: the state, and figures such as `test_balanced_accuracy`."""
        (line,) = Command(["compare", self.url or str(self.path), "--json"]).wait()
        return dict(json.loads(line))

    @property
    def settings(self) -> dict[str, Any]:
        """The settings on which the results depend, by their keywords."""
        return dict(self.results["settings"])

    @property
    def candidates(self) -> list[Candidate]:
        """The models that a sweep or the auto recipe has compared, in the order of their numbers."""
        return candidates.read(self._records(), self.url or str(self.path))

    @property
    def cross_validation(self) -> dict[str, Any] | None:
        """For a sweep with `folds`, the pooled `metrics` and the `folds` of the winner, as in `cross-validation.json`.

        `predictions` is the path of the CSV file with the out-of-fold prediction for each image.
        """
        file = self.path / "cross-validation.json"
        if not file.is_file():
            return None
        pooled = json.loads(file.read_text(encoding="utf-8"))
        # A sweep that has got further candidates keeps the file of its former winner until they end.
        study = json.loads((self.path / "study.json").read_text(encoding="utf-8"))
        if pooled["folds"][0]["candidate"] != study["winner"]:
            return None
        return {**pooled, "predictions": file.with_name("out-of-fold.csv")}

    @property
    def stages(self) -> list[Stage]:
        """The stages of the run's job in their order, or an empty list if the run has no `plan.json`."""
        return stages.read(self._records())

    @property
    def warnings(self) -> list[str]:
        """The reasons not to take the results at face value, as of the last time that the run ended."""
        return [str(record) for record in self.warning_records]

    @property
    def warning_records(self) -> list[WarningRecord]:
        """The same warnings with their kind, cause, count and remedy. Those of the largest likely effect are first."""
        return warning_records.read(self.path)

    @property
    def comparison(self) -> dict[str, Any] | None:
        """With `corrections` or a `pretrained` run: the main metric `before` and `after`, the change's `interval`."""
        file = self.path / "comparison.json"
        if not file.is_file():
            return None
        stored = dict(json.loads(file.read_text(encoding="utf-8")))
        return stored if stored.pop("weights") == models.metadata(self._weights()).get("validation_loss") else None

    @property
    def test(self) -> dict[str, Any] | None:
        """The figures in `test.json`, such as `test_accuracy`. `model` is the file of the model that they describe."""
        for file in (self.path / "test.json", self.path / "test-best.json"):
            if file.is_file():
                figures = {"model": "best.safetensors", **json.loads(file.read_text(encoding="utf-8"))}
                model = self.path / figures["model"]
                if model.is_file() and models.metadata(model).get("epoch") == str(figures["epoch"]):
                    return figures
        return None

    @property
    def classes(self) -> list[Any]:
        """The classes, labels or targets, in the order of the model's outputs, and in the type that they were given."""
        return list(map(labels.reader(self.path), json.loads(models.metadata(self._weights())["classes"])))

    @with_keywords(ResumeSettings)
    def resume(
        self, *, on_epoch: Callback | None = None, verbose: bool = True, **settings: Unpack[ResumeSettings]
    ) -> Self:
        """Continues from the last checkpoint, and returns this run. A larger `epochs` continues a finished run.

        If a limit has made this run a teacher whose student is still to come, this object becomes the student.
        """
        self.close()
        run = self.url or self.path
        if student := history.awaited_student(run, self._records()):
            history.follow(student, {**self._with_files(settings), "resume": student}, on_epoch, verbose)
            vars(self).update(vars(Run(student)))
            return self
        try:
            history.follow(run, {**self._with_files(settings), "resume": run}, on_epoch, verbose)
        finally:
            if self.url:
                self._location = buckets.Results(self.url)
        return self

    @with_keywords(EvaluateOptions)
    def evaluate(self, data: Any = None, **options: Unpack[EvaluateOptions]) -> dict[str, Any]:
        """Returns the metrics on the validation set or on `data`. `options` are those of `coordinator evaluate`."""
        given = self._with_files({"data": data, **options, "json": True})
        results = dict(json.loads("\n".join(_output(self._command("evaluate", given)))))
        warning_records.issue(map(warning_records.parse, results["warning_records"]), stacklevel=2)
        return dict(labels.in_results(results, labels.reader(self.path)))

    @with_keywords(ReviewOptions)
    def review(
        self, unlabelled: StrPath | None = None, output: StrPath | None = None, **options: Unpack[ReviewOptions]
    ) -> Path:
        """Writes the page for correcting doubtful labels and labelling the most useful of the `unlabelled` images.

        Returns its path. `train(config=run.path / "config.toml", corrections=FILE)` trains with the saved decisions.
        """
        default = reviewing.PAGE if self.url else self.path / reviewing.PAGE
        return reviewing.write_page([self.url or str(self.path)], unlabelled, output or default, options)

    @with_keywords(ExportOptions)
    def export(self, output: StrPath, **options: Unpack[ExportOptions]) -> Path:
        """Writes an `.onnx`, `.safetensors` or `.html` file, or a folder with `format="hf"`, as `coordinator export`."""
        lines = _output(self._command("export", {"output": output, **options}))
        if options.get("int8"):
            print(*lines, sep="\n")
        return Path(output)

    # `Any` stands for the predictions of the other tasks, so that single-label code needs no `isinstance`.
    @overload
    def predict(
        self, images: StrPath | bytes | bytearray | memoryview | IO[bytes], **options: Unpack[PredictOptions]
    ) -> Prediction | Any: ...
    @overload
    def predict(
        self, images: list[Any] | tuple[Any, ...] | Iterator[Any], **options: Unpack[PredictOptions]
    ) -> list[Prediction | Any]: ...
    @overload
    def predict(self, images: object, **options: Unpack[PredictOptions]) -> Any: ...

    @with_keywords(PredictOptions)
    def predict(self, images: Any, **options: Unpack[PredictOptions]) -> Any:
        """Returns the prediction for an image, and a list of them for several or a data set.

        An image is a path, the bytes of a file, a file object, a PIL image, an array or a tensor.
        For images, a worker process is kept until the options or the weights change. A data set, URLs, and the options
        that only `coordinator predict` has, go to that command.
        """
        # A slow upload is read before the lock is taken.
        return self._predict(read(inputs.with_names(images)), dict(options))

    @with_keywords(EmbedOptions)
    def embed(
        self, images: Any, output: StrPath | None = None, **options: Unpack[EmbedOptions]
    ) -> tuple[NDArray[Any], list[str]]:
        """Returns the pooled features of a data set or of images, and the path of each row. See `coordinator embed`."""
        images = read(inputs.with_names(images))
        given = {key for key, value in options.items() if value is not None}
        if output is not None or given - {"device", "allow_unreadable"} or _needs_command(images, options):
            return embedding.features([str(self.path)], images, output, options, self._takes_arrays())
        return embedding.stacked(self._ask_worker("embed", [images] if is_single(images) else images, dict(options)))

    def torch_model(self, module: Module | None = None) -> Module:
        """Returns the best model in eval mode. It takes normalized images.

        A built-in model comes from timm. Any other is a copy of `module`, by default the one that `train` was given.
        Without either, it is rebuilt from the weights file. The output is that of the head: logits, or the values of
        a regression. Only a copy that ends in the task's own softmax or sigmoid returns probabilities instead.
        """
        return models.load(self._weights(), self._module if module is None else module)

    def close(self) -> None:
        """Ends the processes that `predict` and `embed` keep, which frees their memory. The run remains usable."""
        with self._lock.current():
            for worker, _ in self._workers.values():
                worker.close()

    def _records(self) -> Path:
        return buckets.download(self.url, "records") if self.url else self.path

    def _weights(self) -> Path:
        # Under a limit, a candidate of the teacher's job may have beaten the student.
        candidate = self.path / "delivered"
        weights = (candidate if (candidate / "config.toml").is_file() else self.path) / "best.safetensors"
        if not weights.is_file():
            raise FinetuneError(f"the run in {self.url or self.path} has no weights yet; resume it to finish an epoch")
        return weights

    def _takes_arrays(self) -> bool:
        return models.takes_arrays(self.path / "best.safetensors")

    def _with_files(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        if not inputs.in_memory(settings):
            return dict(settings)
        records = self._records()
        task = models.metadata(records / "best.safetensors").get("task", "single-label")
        names = records / "labels.txt"
        has_decimals = names.is_file() and re.search(rb"^-?\d+\.0$", names.read_bytes(), re.MULTILINE) is not None
        stored = merged({"config": records / "config.toml"})
        usage = Usage(task, named_columns(stored), has_decimals, stored.get("label_column"))
        parent = Path("runs").absolute() if self.url else self.path.parent
        return inputs.with_data_files(settings, parent / INPUTS, usage)

    def _predict(self, images: Any, options: dict[str, Any]) -> Any:
        is_one = is_single(images) and not inputs.is_data_set(images)
        if _needs_command(images, options):
            predictions = self._predict_with_command(images, options)
        else:
            predictions = self._ask_worker("predict", [images] if is_one else images, options)
        return predictions[0] if is_one else predictions

    def _ask_worker(self, command: str, images: Iterable[Any], options: dict[str, Any]) -> list[object]:
        weights = self._weights()
        ensemble, key = weights.with_name("ensemble.safetensors"), "validation_loss"
        # An ensemble counts only as long as it contains the best weights.
        has_ensemble = command == "predict" and ensemble.is_file()
        if has_ensemble and models.metadata(ensemble).get(key) == models.metadata(weights).get(key):
            weights = ensemble
        allow_unreadable = bool(options.pop("allow_unreadable", False))
        changeable = ["top", "uncalibrated"] if command == "predict" else []
        of_call = switches({name: options.pop(name) for name in changeable if name in options})
        arguments = [command, *switches({"weights": weights, "threads": len(os.sched_getaffinity(0)), **options})]
        status = weights.stat()
        # A copy can keep the inode and the time of modification, but not the time of the last change.
        wanted = (arguments, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
        with self._lock.current():
            worker, loaded = self._workers.get(command, (None, None))
            if worker is None or loaded != wanted or not worker.is_running():
                if worker is not None:
                    worker.close()
                # The credentials beside a local run are not meant for it, and a script around the worker may need them.
                environment = programs.environment()
                if self.url:
                    environment = buckets.without_credentials(environment)
                worker = Predictor(arguments, environment, self._takes_arrays())
                self._workers[command] = worker, wanted
            return worker.predict(images, of_call, allow_unreadable, labels.reader(self.path))

    def _predict_with_command(self, images: Any, options: Mapping[str, Any]) -> list[object]:
        allow_unreadable = bool(options.get("allow_unreadable"))
        column = options.get("path_column")
        with inputs.image_sources(images, column, takes_arrays=self._takes_arrays()) as (sources, variables):
            command = self._command("predict", {**options, "json": True}, *sources, variables=variables)
            try:
                _output(command, stacklevel=5)
            except DataError:
                # An unreadable image has an answer, which names it better than the exit code.
                if allow_unreadable or not any("error" in json.loads(line) for line in command.stdout):
                    raise
        temporary = os.path.dirname(sources[0]) if variables else None
        answers, typed = enumerate(map(json.loads, command.stdout)), labels.reader(self.path)
        return [prediction(answer, number, temporary, allow_unreadable, typed) for number, answer in answers]

    def _command(
        self, name: str, options: Mapping[str, Any], *paths: str, variables: Mapping[str, str] = {}
    ) -> Command:
        return Command([name, str(self.path), *paths, *switches(options)], variables=variables)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __fspath__(self) -> str:
        return str(self.path)

    def __reduce__(self) -> tuple[type[Self], tuple[StrPath]]:
        return type(self), (self.url or self.path,)

    def __repr__(self) -> str:
        return f"Run({str(self.url or self.path)!r})"

    def _repr_html_(self) -> str | None:
        """Shows the report in a notebook. The frame keeps its styles and scripts apart from the notebook's."""
        report = self.path / "report.html"
        if not report.is_file():
            return None
        page = html.escape(report.read_text(encoding="utf-8"))
        return f'<iframe title="Report" sandbox="allow-scripts" width="100%" height="700" srcdoc="{page}"></iframe>'


def _output(command: Command, stacklevel: int = 3) -> list[str]:
    """Waits for a command, and turns its notes into a warning."""
    output = command.wait()
    if command.notes:
        warnings.warn(command.notes, stacklevel=stacklevel)
    return output
