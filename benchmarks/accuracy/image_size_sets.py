"""Six sets that were named before any method ran on them, to test the default recipe at several sizes of images: three
of at most 32 px, one of 128 px, and two of at least 224 px. No image is resized."""

import csv
import gzip
import re
from collections import Counter
from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from confirmation_sets import number_of
from held_out_sets import is_distinct, standardised_thumbnail
from PIL import Image  # type: ignore[import-not-found]
from samples import Parts, Sample, image_folder, of_each_class, shuffled

GARMENTS = ("t-shirt", "trouser", "pullover", "dress", "coat", "sandal", "shirt", "sneaker", "bag", "ankle-boot")
# A training image of PlantDoc that is a crop of a test image, and whose thumbnail does not show that.
CROPPED_COPY = "2013Corn_GrayLeafSpot_0815_0003.JPG.jpg"


def split_in_turn(samples: list[Sample], run: int, train: int, test: int) -> Parts:
    """Draws at most these many images of each class. Runs of consecutive numbers train and test in turn, which keeps
    most images of a subject together in a collection that changes from its first numbers to its last."""
    parts: Parts = ([], [])
    for sample in samples:
        parts[number_of(sample) // run % 2].append(sample)
    return of_each_class(parts[0], train), of_each_class(parts[1], test)


def garments(folder: Path, part: str) -> list[Sample]:
    """Reads the first thousand images of a part from its IDX files, whose headers have 8 and 16 bytes."""
    with gzip.open(folder / f"{part}-labels-idx1-ubyte.gz") as file:
        labels = file.read(8 + 1000)[8:]
    with gzip.open(folder / f"{part}-images-idx3-ubyte.gz") as file:
        file.seek(16)
        return [
            (GARMENTS[label], f"{part}-{index}.png", Image.frombytes("L", (28, 28), file.read(28 * 28)))
            for index, label in enumerate(labels)
        ]


def fashion(source: Path) -> Parts:
    """Ten kinds of clothes, shoes and bags in grey images of 28 px, in the authors' split."""
    train, test = (garments(source / "data/fashion", part) for part in ("train", "t10k"))
    return of_each_class(train, 40), of_each_class(test, 30)


def letters(source: Path) -> Parts:
    """Twenty-eight Arabic letters and the hamza, each in its first form, in children's handwriting of 32 px. The
    numbers run through the 108 forms of one sheet after another, so 5,400 are about 50 writers. The later scans are
    mostly black and white."""
    files = sorted(source.glob("*/*.1/*.png"))
    return split_in_turn([(file.parents[1].name.replace(" ", "-"), file.name, file) for file in files], 5400, 13, 10)


def nuclei(source: Path) -> Parts:
    """Four kinds of cell nuclei in stained colon tissue, in colour images of 27 px. Of the 60 values of the copy's
    patientID, the first 36 train. They seem to number the micrographs, so a patient may be in both parts."""
    folder = source / "Image_classification_data"
    parts: Parts = ([], [])
    for row in csv.DictReader((folder / "data_labels_mainData.csv").read_text().splitlines()):
        group, name = int(row["patientID"]), row["ImageName"]
        parts[group > 36].append((row["cellTypeName"], f"{group}_{name}", folder / "patch_images" / name))
    return of_each_class(parts[0], 100), of_each_class(parts[1], 75)


def radar(source: Path) -> Parts:
    """Measured radar images of ten vehicles, of 128 px. Views from close azimuths are nearly the same, so sectors of
    ten degrees train and test in turn, without their first and last degree. Both parts show the same vehicles."""
    parts: Parts = ([], [])
    for sample in image_folder(source / "png_images/qpm/real"):
        sector, degree = divmod(int(re.findall(r"azCenter_(\d+)", sample[1])[0]), 10)
        if 0 < degree < 9:
            parts[sector % 2 == 0].append(sample)
    return of_each_class(parts[0], 36), of_each_class(parts[1], 30)


def distinct_photographs(samples: list[Sample], most: int, seen: list[np.ndarray]) -> list[Sample]:
    """Draws at most these many images of each class, whose shorter side has at least 224 px. An image is left out if it
    nearly repeats one of any class in `seen`, and is added to `seen` otherwise. The files are numbered, because some of
    their names are not valid on every file system."""
    drawn: list[Sample] = []
    counts: Counter[str] = Counter()
    for label, _, file in shuffled(samples):
        if counts[label] == most:
            continue
        with Image.open(file) as image:
            if min(image.size) < 224:
                continue
            suffix = ".png" if image.format == "PNG" else ".jpg"
            image.draft("L", (64, 64))
            thumbnail = standardised_thumbnail(image)
        if is_distinct(thumbnail, seen):
            drawn.append((label, f"{len(seen)}{suffix}", file))
            seen.append(thumbnail)
            counts[label] += 1
    return drawn


def plants(source: Path) -> Parts:
    """Photographs from the web of 27 kinds of healthy and diseased leaves, in the authors' split. A further class has
    no test images, and is left out."""
    seen: list[np.ndarray] = []
    test = distinct_photographs(image_folder(source / "test"), 12, seen)
    labels = {label for label, _, _ in test}
    train = [one for one in image_folder(source / "train") if one[0] in labels and one[1] != CROPPED_COPY]
    return distinct_photographs(train, 14, seen), test


def implants(source: Path) -> Parts:
    """X-rays of shoulder implants from four manufacturers, most of them of 250 px. The copy's split is not the
    authors', and is ignored. The patients are not identified, so one may be in both parts. The black margins make the
    thumbnails of distinct images alike, so none is left out as a duplicate."""
    samples = [(file.name.split(".")[0], file.name, file) for file in sorted(source.glob("utils/shoulder/*/*/*.jpg"))]
    return split_in_turn(samples, 10, 150, 150)
