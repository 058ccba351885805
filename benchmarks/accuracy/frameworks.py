"""Measures fastai and AutoGluon MultiModal, which fine-tune the auto recipe's preferred backbone for about as many CPU
seconds as the recipe took, or three times as many.

A time limit would cut their learning rate schedules short, so they get an image size and epochs that fit instead. They
squash images as the other methods do, because their default crop would cut the class off a number plate.
"""

import json
from dataclasses import asdict, dataclass, replace
from functools import cache
from pathlib import Path
from statistics import median

from peers import environment, measure_script
from PIL import Image  # type: ignore[import-not-found]
from results import Outcome
from tools import run

MODEL = "convnext_tiny.fb_in22k"
# The frameworks' own batches of 64 and 128 leave a few hundred images too few steps.
BATCH = 32
SIZES = (64, 96, 128, 160, 192, 224)
# The epochs that an image size must leave time for, unless it is the smallest.
ENOUGH_EPOCHS = 5
# fastai trains the head alone in its first epoch.
MIN_EPOCHS = 2
# The time of a forward pass, relative to a training step.
FORWARD = 1 / 3
# The flags of the run whose CPU time sets the budget.
BASELINE = "--recipe auto"


@dataclass(frozen=True)
class Framework:
    title: str
    script: str
    # Its budget, as a multiple of the auto recipe's CPU time.
    factor: int
    # The share of the training images on which it validates.
    validation: float


FASTAI = {f"fastai-{n}x": Framework(f"fastai, {n} ×", "fastai_finetune.py", n, 0.0) for n in (1, 3)}
AUTOGLUON = {f"autogluon-{n}x": Framework(f"AutoGluon, {n} ×", "autogluon_finetune.py", n, 0.2) for n in (1, 3)}
FRAMEWORKS = FASTAI | AUTOGLUON


@dataclass(frozen=True)
class StepCost:
    """The CPU seconds of a training step: its passes for each pixel of the batch, and its update."""

    per_pixel: float
    update: float


@dataclass(frozen=True)
class Schedule:
    size: int
    epochs: int


@cache
def step_cost(python: Path, state: Path) -> StepCost:
    printed = run(python, Path(__file__).with_name("timm_step.py"), MODEL, env=environment(state))
    return StepCost(**json.loads(printed.splitlines()[-1]))


def fit_schedule(seconds: float, cost: StepCost, images: tuple[float, float, float], file_side: float) -> Schedule:
    """Returns the largest size with enough epochs, for these numbers of training, validation and test `images`. No size
    is tried beyond the first that holds all pixels of a typical file."""
    train, validation, test = images

    def affordable(size: int) -> int:
        image = cost.per_pixel * size**2
        epoch = (train + FORWARD * validation) * image + train / BATCH * cost.update
        return round((seconds - FORWARD * test * image) / epoch)

    largest = next((size for size in SIZES if size >= file_side), SIZES[-1])
    size = max((size for size in SIZES if size <= largest and affordable(size) >= ENOUGH_EPOCHS), default=SIZES[0])
    return Schedule(size, max(affordable(size), MIN_EPOCHS))


def longer_side(file: Path) -> int:
    with Image.open(file) as image:
        return int(max(image.size))


def measure_framework(name: str, python: Path, data: Path, seed: int | None, seconds: float, state: Path) -> Outcome:
    """`seconds` is the auto recipe's CPU time on the same images."""
    framework = FRAMEWORKS[name]
    files = list(data.glob("train/*/*"))
    validation = framework.validation * len(files)
    images = (len(files) - validation, validation, len(list(data.glob("test/*/*"))))
    cost = step_cost(python, state)
    schedule = fit_schedule(framework.factor * seconds, cost, images, median(map(longer_side, files)))
    flags = [f"--size={schedule.size}", f"--epochs={schedule.epochs}", f"--batch={BATCH}", f"--seed={seed}"]
    outcome = measure_script(python, framework.script, [data, MODEL, *flags], state)
    return replace(outcome, decisions=[asdict(schedule)])
