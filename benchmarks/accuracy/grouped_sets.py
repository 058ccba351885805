"""Three development sets whose sources show a subject several times, so that a random split would leak."""

import csv
from collections import Counter
from collections.abc import Callable
from itertools import islice
from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from PIL import Image  # type: ignore[import-not-found]
from samples import Parts, Sample, by_class, image_folder, shuffled
from tools import Failed


def skin_lesions(source: Path) -> list[Sample]:
    """One dermoscopic image of each lesion."""
    # The copy of the images lacks the table that assigns them to lesions.
    table = source.with_name("ML4CV") / "HAM10000_metadata.csv"
    if not table.is_file():
        raise Failed(f"skin also needs Ace95/ML4CV in {table.parent}")
    lesions = {
        row["lesion_id"]: (row["dx"], row["image_id"], source / "skin" / row["dx"] / row["image_id"])
        for row in csv.DictReader(table.read_text().splitlines())
        # The other rows describe augmented images.
        if row["image_id"].startswith("ISIC_")
    }
    return list(lesions.values())


def skin(source: Path) -> Parts:
    """Dermoscopic images with seven diagnoses, one image per lesion. Each part has 19 % of the lesions of a diagnosis,
    counting at most 900, which limits the naevi. The patients are not identified, so one may be in both parts."""
    parts: Parts = ([], [])
    for each in by_class(skin_lesions(source)):
        for index, sample in enumerate(shuffled(each)[: 2 * round(0.19 * min(len(each), 900))]):
            parts[index % 2].append(sample)
    return parts


def edge_map(image: Image.Image) -> np.ndarray:
    return np.stack(np.gradient(np.asarray(image.resize((24, 24)).convert("F"))))


def palette(image: Image.Image) -> np.ndarray:
    """The roots of the counts of 512 colours, apart from the margin and the grey that pads an image to a square."""
    margin = image.width // 8
    centre = np.asarray(image)[margin:-margin:3, margin:-margin:3]
    is_padding = ((centre >= 125) & (centre <= 129)).all(axis=2)
    return np.histogramdd(centre[~is_padding], bins=8, range=[(0, 256)] * 3)[0] ** 0.5


def counterparts(
    chosen: list[Sample], candidates: list[Sample], features: Callable[[Image.Image], np.ndarray]
) -> list[Sample]:
    """Draws as many candidates as there are chosen images, each with a cosine similarity below 0.85 to all of them."""

    def direction(sample: Sample) -> np.ndarray:
        vector = features(Image.open(sample[2]).convert("RGB")).ravel()
        return vector / np.linalg.norm(vector)

    known = np.stack([direction(one) for one in chosen])
    return list(islice((one for one in shuffled(candidates) if all(known @ direction(one) < 0.85)), len(chosen)))


def spread_over_tracks(frames: list[Sample]) -> list[Sample]:
    """Shuffles the frames so that every track appears before any repeats. A file name begins with its track."""
    seen: Counter[str] = Counter()
    rank: dict[str, tuple[int, int]] = {}
    for _, name, _ in shuffled(frames):
        track = name.split("_")[0]
        seen[track] += 1
        rank[name] = seen[track], len(rank)
    return sorted(frames, key=lambda frame: rank[frame[1]])


def traffic(source: Path) -> Parts:
    """43 traffic signs, with 13 images of each in both parts. A track is a video of one physical sign, and the authors'
    split, which is kept, separates the tracks. In case a sign has two tracks, a test image must also differ in its
    edges from the training images of its class."""
    classes = (
        by_class([one for one in image_folder(source / "GTSRB" / folder / "Images") if one[1].endswith(".ppm")])
        for folder in ("Final_Training", "Final_Test")
    )
    parts: Parts = ([], [])
    for frames, candidates in zip(*classes, strict=True):
        train = spread_over_tracks(frames)[:13]
        for part, some in zip(parts, (train, counterparts(train, candidates, edge_map))):
            part.extend((label, f"{file.stem}.png", Image.open(file).convert("RGB")) for label, _, file in some)
    return parts


def groceries(source: Path) -> Parts:
    """25 kinds of packaged goods, with 22 images of each in both parts. Close numbers tend to show the same shelf, so
    the first 70 % of a class may train and the last 25 % may test. A training image must also differ in its colours
    from the test images of its class. Even so, a product may be in both parts."""
    train: list[Sample] = []
    test: list[Sample] = []
    for each in by_class(image_folder(source / "dataset/images")):
        late = shuffled(each[int(0.75 * len(each)) :])[:22]
        train += counterparts(late, each[: int(0.7 * len(each))], palette)
        test += late
    return train, test
