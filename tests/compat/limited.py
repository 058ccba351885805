"""The cases of `make compat` in which a limit makes a job train a teacher and then a student."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import digests
from digests import Digests
from moments import ATTEMPTS
from tools import Failed, until
from tools.coordinator import Run, kill
from tools.limited_job import JOB, MOMENTS, Directories, has, has_finished, write_inputs

# This limit needs no int8, and so no Python package.
FLAGS = (*JOB, "--max-model-size=3")
# The moment at which the released programs are killed, and what shows that the kill has not come too late.
KILLED: dict[str, tuple[str, Callable[[Directories], bool]]] = {
    "limit-in-teacher": ("in the comparison", lambda runs: not has_finished(runs.teacher)),
    "limit-before-student": ("after the teacher", lambda runs: runs.student is None),
    "limit-before-export": ("after the student", lambda runs: not has(runs.student, "model.onnx")),
}
NAMES = ("limit", *KILLED)


def results(run: Path) -> Digests:
    return {
        "teacher": digests.of_safetensors(run.with_name("run-teacher") / "best.safetensors"),
        "metrics.jsonl": digests.of_metrics(run),
        "best.safetensors": digests.of_safetensors(run / "best.safetensors"),
        "model.onnx": digests.of_onnx(run / "model.onnx"),
    }


def remove_runs(folder: Path) -> None:
    for name in "run", "run-teacher":
        shutil.rmtree(folder / name, ignore_errors=True)


def kill_released(released: Path, folder: Path, name: str) -> None:
    moment, is_in_time = KILLED[name]

    def directories() -> Directories:
        return Directories.among(folder.glob("run*"))

    def kill_in_time(process: subprocess.Popen[bytes]) -> bool:
        until(moment, 600, lambda: process.poll() is not None or MOMENTS[moment](directories()), pause=0.01)
        kill(process)
        return MOMENTS[moment](directories()) and is_in_time(directories())

    for _ in range(ATTEMPTS):
        remove_runs(folder)
        with Run(released, folder / "run", *FLAGS) as job:
            if kill_in_time(job.process):
                return
    raise Failed(f"none of {ATTEMPTS} jobs stopped {moment}")


def differences(released: Path, programs: Path, names: Sequence[str]) -> Iterator[tuple[str, list[str]]]:
    """Yields each case with what differs from an undisturbed job of the released programs."""
    os.environ["HF_HUB_OFFLINE"] = "1"
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        run = folder / "run"
        # Downloaded weights would give the teacher further backbones.
        os.environ["XDG_CACHE_HOME"] = str(folder / "cache")
        write_inputs(released, folder)
        with Run(released, run, *FLAGS) as job:
            job.ends()
        expected = results(run)
        for name in names:
            if name in KILLED:
                kill_released(released, folder, name)
                job = Run(programs, run, resume=True)
            else:
                remove_runs(folder)
                job = Run(programs, run, *FLAGS, "--precise-batch-norm=0")
            with job:
                job.ends()
            yield name, digests.differences(expected, results(run))
