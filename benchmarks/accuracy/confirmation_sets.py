"""Six sets that were named before any method ran on them: three of photographs, and three far from ImageNet."""

import re
from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from held_out_sets import is_distinct, standardised_thumbnail
from PIL import Image  # type: ignore[import-not-found]
from samples import Parts, Sample, by_class, image_folder, of_each_class


def number_of(sample: Sample) -> int:
    """Returns the last number in the file name."""
    return int(re.findall(r"\d+", sample[1])[-1])


def without_duplicates(samples: list[Sample]) -> list[Sample]:
    """Leaves out each image that nearly repeats one with a lower number in its class."""
    distinct: list[Sample] = []
    for each in by_class(samples):
        seen: list[np.ndarray] = []
        for sample in sorted(each, key=number_of):
            thumbnail = standardised_thumbnail(Image.open(sample[2]))
            if is_distinct(thumbnail, seen):
                distinct.append(sample)
                seen.append(thumbnail)
    return distinct


def split_by_number(samples: list[Sample], train: int, test: int) -> Parts:
    """Draws at most these many images of each class. Close numbers often show the same subject, so the first 55 % of a
    class may train and the last 40 % may test."""
    parts: Parts = ([], [])
    for each in by_class(samples):
        ordered = sorted(each, key=number_of)
        parts[0].extend(ordered[: int(0.55 * len(each))])
        parts[1].extend(ordered[int(0.6 * len(each)) :])
    return of_each_class(parts[0], train), of_each_class(parts[1], test)


def waste(source: Path) -> Parts:
    """Six kinds of waste on a plain background."""
    return split_by_number(without_duplicates(image_folder(source / "dataset-resized")), 70, 50)


def weather(source: Path) -> Parts:
    """Four kinds of weather. The copy has its red and blue channels swapped, which is undone."""
    samples = [one for one in image_folder(source) if one[1].endswith(".jpeg")]
    train, test = (
        [(label, name, Image.merge("RGB", Image.open(file).split()[::-1])) for label, name, file in part]
        for part in split_by_number(without_duplicates(samples), 100, 70)
    )
    return train, test


def toys(source: Path) -> Parts:
    """Eight kinds of toys, cups and fruit, with ten objects of each. Five objects train with ten views each, and five
    test with eight. A file name begins with its object, as in cow3-090-000.png."""
    parts: Parts = ([], [])
    for folder in sorted(source.glob("*/*/")):
        views = [(re.split(r"\d", file.name)[0], file.name, file) for file in sorted(folder.glob("*.png"))]
        is_tested = int(folder.name) > 5
        parts[is_tested].extend(of_each_class(views, 8 if is_tested else 10))
    return parts


def steel(source: Path) -> Parts:
    """Ten defects of steel sheets. A defect hardly changes the thumbnail, so no image is left out as a duplicate."""
    return split_by_number([one for one in image_folder(source / "data") if one[1].endswith(".jpeg")], 45, 32)


def ultrasound(source: Path) -> Parts:
    """Ultrasound images of breasts with a benign tumour, a malignant one or none. The patients are not identified, so
    one may be in both parts."""
    return split_by_number(without_duplicates(image_folder(source / "Dataset_BUSI_with_GT")), 180, 130)


def kana(source: Path) -> Parts:
    """Fifty handwritten hiragana of 83 px. The first eight copies of each train, and the last six test."""
    samples = [
        (file.stem.removeprefix("kana").rstrip("0123456789"), file.name, file)
        for file in sorted(source.glob("hiragana_images/*.jpg"))
    ]
    return [one for one in samples if number_of(one) < 8], [one for one in samples if number_of(one) >= 14]
