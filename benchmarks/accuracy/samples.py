"""The labelled images from which a data set is drawn."""

import random
from pathlib import Path
from typing import Any, TypeVar

# An image: its target, its file name, and its file, its bytes or its pixels. The target is the name of a class, or
# for the other tasks a dictionary with the value of each column.
Sample = tuple[Any, str, Any]
# The training images and the test images.
Parts = tuple[list[Sample], list[Sample]]

T = TypeVar("T")


def shuffled(items: list[T]) -> list[T]:
    return random.Random(1).sample(items, len(items))


def image_folder(folder: Path) -> list[Sample]:
    return [(file.parent.name, file.name, file) for file in sorted(folder.glob("*/*"))]


def by_class(samples: list[Sample]) -> list[list[Sample]]:
    labels = sorted({label for label, _, _ in samples})
    return [[sample for sample in samples if sample[0] == label] for label in labels]


def of_each_class(samples: list[Sample], most: int) -> list[Sample]:
    return [one for each in by_class(samples) for one in shuffled(each)[:most]]
