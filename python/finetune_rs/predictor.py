"""Keeps a `worker predict` process, which holds the model between calls."""

import contextlib
import itertools
import json
import os
import subprocess
import tempfile
import weakref
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from . import programs
from .errors import DataError
from .images import as_file

# The worker reads this many requests before it answers. With more, both processes could block on full pipes.
_BATCH_SIZE = 32


@dataclass(frozen=True)
class Prediction:
    """The result of a single-label model for one image."""

    label: str
    """The most probable class."""
    probabilities: dict[str, float]
    """The probabilities of the top classes, in descending order."""
    unknown: bool | None
    """Whether the image is out-of-distribution, or `None` if that was not checked."""
    path: str | None = field(default=None, kw_only=True, compare=False, repr=False)
    """The file of the image, or `None` if it was in memory."""


@dataclass(frozen=True)
class MultiLabelPrediction:
    """The labels that reach their thresholds, the most probable first, and the probabilities of all labels."""

    labels: list[str]
    probabilities: dict[str, float]
    path: str | None = field(default=None, kw_only=True, compare=False, repr=False)
    """The file of the image, or `None` if it was in memory."""


@dataclass(frozen=True)
class RegressionPrediction:
    """The value of each target, and its 90 % prediction interval if the run has one."""

    values: dict[str, float]
    intervals: dict[str, tuple[float, float] | None]
    path: str | None = field(default=None, kw_only=True, compare=False, repr=False)
    """The file of the image, or `None` if it was in memory."""


def prediction(answer: dict[str, Any], number: int, temporary: str | None) -> object:
    """Converts the answer for image `number`. Images from memory were written to the folder `temporary`."""
    if "error" in answer:
        raise DataError(f"image {number} ({answer['path']}): {answer['error']}")
    path = None if temporary and answer["path"].startswith(temporary + os.sep) else answer["path"]
    if "labels" in answer:
        return MultiLabelPrediction(answer["labels"], answer["probabilities"], path=path)
    if "values" in answer:
        intervals = {name: bounds and tuple(bounds) for name, bounds in answer["intervals"].items()}
        return RegressionPrediction(answer["values"], intervals, path=path)
    probabilities = dict(zip(answer["classes"], answer["probabilities"], strict=True))
    return Prediction(answer["classes"][0], probabilities, answer.get("unknown"), path=path)


class Predictor:
    """A worker process. It ends with `close`, with this object, or with Python."""

    def __init__(self, arguments: Sequence[str], environment: dict[str, str]) -> None:
        program = os.environ.get("FINETUNE_WORKER_BINARY") or programs.find("worker")
        self._log = tempfile.TemporaryFile()  # noqa: SIM115
        self._process = subprocess.Popen(
            [program, "predict", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
            env=environment,
            start_new_session=True,
        )
        self.close = weakref.finalize(self, _end, self._process, self._log)

    def is_running(self) -> bool:
        """Is also false in a forked process, which therefore starts a worker of its own."""
        return self._process.poll() is None

    def predict(self, images: Iterable[Any]) -> list[object]:
        predictions: list[object] = []
        remaining = iter(images)
        with tempfile.TemporaryDirectory(prefix="finetune-") as folder:
            while True:
                batch = enumerate(itertools.islice(remaining, _BATCH_SIZE))
                if not (paths := [as_file(image, Path(folder, str(at))) for at, image in batch]):
                    return predictions
                for answer in self._ask(paths):
                    predictions.append(prediction(answer, len(predictions), folder))

    def _ask(self, paths: list[str]) -> list[dict[str, Any]]:
        requests, answers = self._process.stdin, self._process.stdout
        assert requests and answers
        try:
            with contextlib.suppress(BrokenPipeError):
                # The empty line makes the worker answer an incomplete batch.
                requests.write("\n".join(map(json.dumps, paths)).encode() + b"\n\n")
                requests.flush()
            lines = [answers.readline() for _ in paths]
            if not lines[-1].endswith(b"\n"):
                exit_code = self._process.wait()
                self._log.seek(0)
                raise programs.failure("worker", exit_code, self._log.read().decode(errors="replace"))
            return [json.loads(line) for line in lines]
        except BaseException:
            # After an interrupt, the next call would otherwise read the answers to this one.
            self.close()
            raise


def _end(process: subprocess.Popen[bytes], log: contextlib.AbstractContextManager[object]) -> None:
    process.kill()
    with contextlib.suppress(BrokenPipeError), log, process:
        process.wait()
