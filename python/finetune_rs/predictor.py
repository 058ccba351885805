"""Keeps a `worker predict` or `worker embed` process, which holds the model between calls."""

import base64
import contextlib
import itertools
import json
import os
import selectors
import subprocess
import sys
import tempfile
import warnings
import weakref
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

from . import forks, programs
from .errors import DataError, ResultWarning
from .failures import failure
from .images import as_file
from .labels import Reader
from .warning_records import WarningRecord, parse

# Images from memory are written to temporary files, this many at a time.
_BATCH_SIZE = 32


class _Result:
    # This is no field, so that `dataclasses.astuple` and `asdict` give only the prediction and its path.
    warning_records: Sequence[WarningRecord] = ()
    """The ways in which the image is unlike those of training. Each cause is worded to follow the image's name."""

    @property
    def warnings(self) -> list[str]:
        """The texts of `warning_records`."""
        return [str(record) for record in self.warning_records]


@dataclass(frozen=True)
class Prediction(_Result):
    """The result of a single-label model for one image."""

    label: Any
    """The class that reaches its threshold, or else the most probable. It has the type in which labels were given."""
    probabilities: dict[Any, float]
    """The probabilities of `label` and then of the other top classes, in descending order."""
    unknown: bool | None
    """Whether the image is out-of-distribution, or `None` if that was not checked."""
    path: str | None = field(default=None, kw_only=True, compare=False, repr=False)
    """The file of the image, or `None` if it was in memory."""


@dataclass(frozen=True)
class MultiLabelPrediction(_Result):
    """The labels that reach their thresholds, the most probable first, and the probabilities of all labels."""

    labels: list[Any]
    probabilities: dict[Any, float]
    path: str | None = field(default=None, kw_only=True, compare=False, repr=False)
    """The file of the image, or `None` if it was in memory."""


@dataclass(frozen=True)
class RegressionPrediction(_Result):
    """The value of each target, and its 90 % prediction interval if the run has one."""

    values: dict[str, float]
    intervals: dict[str, tuple[float, float] | None]
    path: str | None = field(default=None, kw_only=True, compare=False, repr=False)
    """The file of the image, or `None` if it was in memory."""


@dataclass(frozen=True)
class Features(_Result):
    """The embedding of one image, as little-endian float32."""

    row: bytes
    path: str | None


@dataclass(frozen=True)
class UnreadableImage:
    """With `allow_unreadable`, this takes the place of the prediction for an image that cannot be read."""

    error: str
    """The reason, such as `is empty`."""
    path: str | None = field(default=None, kw_only=True)
    """The file of the image, or `None` if it was in memory."""


def prediction(
    answer: dict[str, Any], number: int, temporary: str | None, allow_unreadable: bool, read: Reader
) -> object:
    """Converts the answer for image `number`. Images from memory were written to the folder `temporary`."""
    path = None if temporary and answer["path"].startswith(temporary + os.sep) else answer["path"]
    if "error" in answer:
        if allow_unreadable:
            return UnreadableImage(answer["error"], path=path)
        cause = f"image {number} ({path or 'in memory'}): {answer['error']}"
        raise DataError(f"{cause}; pass allow_unreadable=True to go on without it")
    result: _Result
    if "row" in answer:
        result = Features(base64.b64decode(answer["row"]), path)
    elif "labels" in answer:
        probabilities = {read(name): probability for name, probability in answer["probabilities"].items()}
        result = MultiLabelPrediction(list(map(read, answer["labels"])), probabilities, path=path)
    elif "values" in answer:
        intervals = {name: bounds and tuple(bounds) for name, bounds in answer["intervals"].items()}
        result = RegressionPrediction(answer["values"], intervals, path=path)
    else:
        probabilities = dict(zip(map(read, answer["classes"]), answer["probabilities"], strict=True))
        result = Prediction(read(answer["classes"][0]), probabilities, answer.get("unknown"), path=path)
    object.__setattr__(result, "warning_records", [parse(fields) for fields in answer.get("warnings", [])])
    return result


def _warn_of_marks(predictions: Sequence[Any]) -> None:
    """Issues one warning for each kind of difference, at the line that called into this package."""
    marked: dict[str, list[str]] = {}
    for number, result in enumerate(predictions):
        for record in getattr(result, "warning_records", []):
            marked.setdefault(record.kind, []).append(f"{result.path or f'image {number}'} {record}")
    frame = sys._getframe()
    while frame.f_back and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    for texts in marked.values():
        share = f" ({len(texts)} of {len(predictions)} images)" if len(predictions) > 1 else ""
        # Unlike `warnings.warn`, this does not hide a text that an earlier call from the same line has shown.
        module = frame.f_globals.get("__name__", "<string>")
        warnings.warn_explicit(texts[0] + share, ResultWarning, frame.f_code.co_filename, frame.f_lineno, module)


class Predictor:
    """A worker process. It ends with `close`, with this object, or with Python."""

    def __init__(self, arguments: Sequence[str], environment: dict[str, str], takes_arrays: bool) -> None:
        self._takes_arrays = takes_arrays
        program = os.environ.get("FINETUNE_WORKER_BINARY") or programs.find("worker")
        self._log = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
        with forks.starting:
            (their_requests, self._requests), (self._answers, their_answers) = _pipe(), _pipe()
            with their_requests, their_answers:
                self._process = subprocess.Popen(
                    [program, *arguments],
                    stdin=their_requests,
                    stdout=their_answers,
                    stderr=self._log,
                    env=environment,
                    start_new_session=True,
                )
            files = (self._requests, self._answers, self._log)
            self.close = weakref.finalize(self, _end, self._process, files, os.getpid())
            _predictors.add(self)

    def is_running(self) -> bool:
        """Is also false in a forked process, which therefore starts a worker of its own."""
        return self.close.alive and self._process.poll() is None

    def predict(
        self, images: Iterable[Any], flags: Sequence[str], allow_unreadable: bool, read: Reader
    ) -> list[object]:
        predictions: list[object] = []
        remaining = iter(images)
        with forks.temporary_folder() as folder:
            while True:
                batch = enumerate(itertools.islice(remaining, _BATCH_SIZE))
                if not (paths := [as_file(image, Path(folder, str(at)), self._takes_arrays) for at, image in batch]):
                    _warn_of_marks(predictions)
                    return predictions
                for answer in self._ask(paths, flags):
                    predictions.append(prediction(answer, len(predictions), folder, allow_unreadable, read))

    def _ask(self, paths: list[str], flags: Sequence[str]) -> list[dict[str, Any]]:
        try:
            # The worker answers after the empty line.
            requests = "\n".join(map(json.dumps, [{"flags": flags}, *paths])).encode() + b"\n\n"
            with contextlib.suppress(BrokenPipeError):
                while requests:
                    requests = requests[self._requests.write(requests) :]
            return [json.loads(line) for line in self._read_lines(len(paths))]
        except BaseException:
            # After an interrupt, the next call would otherwise read the answers to this one.
            self.close()
            raise

    def _read_lines(self, count: int) -> list[bytes]:
        chunks = []
        # Under gevent, other greenlets run while a selector waits.
        with selectors.PollSelector() as selector:
            selector.register(self._answers, selectors.EVENT_READ)
            while count:
                selector.select()
                if not (chunk := self._answers.read(1 << 16)):
                    exit_code = self._process.wait()
                    self._log.seek(0)
                    raise failure("worker", exit_code, self._log.read().decode(errors="replace"))
                chunks.append(chunk)
                count -= chunk.count(b"\n")
        return b"".join(chunks).splitlines()


def _pipe() -> tuple[IO[bytes], IO[bytes]]:
    """The ends are not buffered, because a fork would copy a buffer with its contents and its lock."""
    reader, writer = os.pipe()
    return open(reader, "rb", buffering=0), open(writer, "wb", buffering=0)


def _end(process: subprocess.Popen[bytes], files: Iterable[IO[bytes]], owner: int) -> None:
    for file in files:
        file.close()
    if os.getpid() == owner:
        process.kill()
        process.wait()


def _leave_workers_to_parent() -> None:
    for predictor in list(_predictors):
        predictor.close()


_predictors: weakref.WeakSet[Predictor] = weakref.WeakSet()
os.register_at_fork(after_in_child=_leave_workers_to_parent)
