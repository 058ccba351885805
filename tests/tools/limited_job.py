"""A job whose limit needs a teacher, a student and an int8 export, and the moments at which tests kill it."""

import hashlib
import json
import shutil
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from tools.coordinator import Run, lines

WEIGHTS = "data/weights/efficientnet_b0.ra_in1k.safetensors"
# One thread fixes the order of summation. The long timeouts keep a busy machine from replacing a worker.
MACHINE = (
    "--device=cpu", "--threads-per-worker=1", "--precision=fp32", "--metrics-listen=127.0.0.1:0", "--metrics-linger=0",
    "--stall-timeout=300", "--collective-timeout=120", "--grace=300",
)
# The student has 2.8 MB in float32. The teacher's only backbone is the one whose weights are in WEIGHTS.
JOB = (
    *MACHINE, "--data=photos", "--unlabelled=inbox", "--test-fraction=0.25", "--effort=quick", "--candidates=2",
    "--model=tiny", "--pretrained=tiny.safetensors", "--image-size=32", "--epochs=12", "--max-model-size=1.5",
)


def without_metadata(weights: bytes) -> bytes:
    """Makes the weights of a run look like downloaded ones, which a job with a teacher accepts."""
    end = 8 + int.from_bytes(weights[:8], "little")
    tensors = json.loads(weights[8:end])
    del tensors["__metadata__"]
    return weights[:8] + json.dumps(tensors, separators=(",", ":")).encode().ljust(end - 8) + weights[end:]


def write_inputs(programs: Path, folder: Path) -> None:
    """Fills the working directory of the job with images of the demo set, and with weights that were trained on it."""
    scratch = folder / "scratch"
    scratch.mkdir(parents=True)
    for model, images, weights in ("tiny", 16, "tiny.safetensors"), ("efficientnet_b0", 2, WEIGHTS):
        flags = ("--data=demo", "--pretrained=none", "--epochs=1", "--image-size=40", f"--limit-per-class={images}")
        with Run(programs, scratch / model, *MACHINE, *flags, f"--model={model}") as run:
            run.ends()
        (folder / weights).parent.mkdir(parents=True, exist_ok=True)
        (folder / weights).write_bytes(without_metadata((scratch / model / "best.safetensors").read_bytes()))
    # `fetch weights --sha256` leaves this file, with which other weights can stand in for the published ones.
    (folder / f"{WEIGHTS}.sha256").write_text(hashlib.sha256((folder / WEIGHTS).read_bytes()).hexdigest())
    for name in "circle", "cross":
        for number, image in enumerate(sorted(scratch.glob(f"data/demo/*/{name}/*"))[-16:]):
            target = folder / ("photos" if number < 12 else "inbox") / f"new-{name}"
            target.mkdir(parents=True, exist_ok=True)
            shutil.copy(image, target)
    shutil.rmtree(scratch)


@dataclass(frozen=True)
class Directories:
    """The run directories of the job. One that does not exist yet is `None`."""

    teacher: Path | None
    student: Path | None

    @classmethod
    def among(cls, folders: Iterable[Path]) -> "Directories":
        runs = [run for run in folders if (run / "config.toml").exists()]
        teacher, student = (
            next((run for run in runs if (run / name).exists()), None) for name in ("student.json", "corrections.json")
        )
        return cls(teacher, student)

    def stage(self) -> str | None:
        """Returns the first unfinished stage of the stored plan."""
        run = self.student or self.teacher
        stages = json.loads((run / "plan.json").read_text())["stages"] if run else []
        return next((stage["name"] for stage in stages if stage["state"] not in ("finished", "skipped")), None)


def has(run: Path | None, pattern: str) -> bool:
    return run is not None and any(run.glob(pattern))


def journals(run: Path | None, event: str) -> bool:
    # The last line may be incomplete.
    return run is not None and f'"event":"{event}"' in (run / "events.jsonl").read_text()


def has_finished(run: Path | None) -> bool:
    return run is not None and journals(run, "ended") and lines(run / "events.jsonl")[-1]["event"] == "ended"


# In the order in which the job reaches them. Each holds from then on.
MOMENTS: dict[str, Callable[[Directories], bool]] = {
    "in the trials": lambda runs: journals(runs.teacher, "trial"),
    "after the trials": lambda runs: journals(runs.teacher, "recipe_chosen"),
    # The teacher's directory shows the epochs of its first candidate.
    "in the comparison": lambda runs: has(runs.teacher, "epochs/001.json"),
    "after the comparison": lambda runs: runs.stage() not in (None, "teacher-trials", "teacher-comparison"),
    "after the teacher": lambda runs: has_finished(runs.teacher),
    "in the teaching": lambda runs: runs.stage() == "teaching" or runs.student is not None,
    "after the teaching": lambda runs: runs.student is not None,
    "in the student's training": lambda runs: has(runs.student, "epochs/001.json"),
    "after the student": lambda runs: has_finished(runs.student),
    "in the export": lambda runs: has(runs.student, "trade-off.json"),
}
