"""The sets that are, or once were, held out. Each is drawn so as to avoid a shortcut that its repository offers."""

import csv
import json
import random
import re
from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from PIL import Image, ImageOps  # type: ignore[import-not-found]
from samples import Parts, Sample, by_class, image_folder, shuffled

# The left, top, right and bottom edge, in pixels.
Box = tuple[float, float, float, float]

EXPRESSIONS = ("anger", "happiness", "neutral", "sadness", "surprise")
# The stored results were measured on a copy of the repository that lacks these files.
OMITTED_BEETLES = (
    "Testing_data/hypathea/H.biramosa.jpg",
    "Training_data/calomera/image_3.jpg",
    "Training_data/cylindera/image_11.jpg",
    "Training_data/lophyra/image_7.jpg",
)


def cracks(source: Path) -> Parts:
    """Surfaces of commutators, of which one in eight has a crack. The images of a commutator have consecutive numbers,
    so the split is by number. The repository's own split would leave only ten cracks for the test."""
    samples: list[Sample] = []
    for image in sorted(source.glob("Datasets/images/*/*.jpg"), key=lambda path: path.name):
        outlines = (source / "Datasets/labels" / image.parent.name / f"{image.stem}.txt").read_text()
        samples.append(("crack" if outlines.strip() else "good", image.name, image))
    return samples[:240], samples[240:]


@dataclass(frozen=True)
class Frame:
    """A photograph of one position on a ball screw, with the bounding boxes of its pits."""

    file: Path
    size: tuple[int, int]
    pits: list[Box]

    @classmethod
    def read(cls, file: Path) -> "Frame":
        label = file.parents[1] / f"label/{file.stem}.json"
        shapes = json.loads(label.read_text())["shapes"] if label.exists() else []
        outlines = [zip(*shape["points"]) for shape in shapes]
        with Image.open(file) as image:
            return cls(file, image.size, [(min(xs), min(ys), max(xs), max(ys)) for xs, ys in outlines])

    def box_around_a_pit(self, rng: random.Random) -> Box:
        """A square of half the frame's height, which has a pit at a random place."""
        (width, height), (left, top, right, bottom) = self.size, rng.choice(self.pits)
        side = height // 2
        x = min(max((left + right) / 2 - side * rng.uniform(0.2, 0.8), 0), width - side)
        y = min(max((top + bottom) / 2 - side * rng.uniform(0.2, 0.8), 0), height - side)
        return x, y, x + side, y + side

    def has_pit_in(self, box: Box) -> bool:
        return any(pit[0] < box[2] and box[0] < pit[2] and pit[1] < box[3] and box[1] < pit[3] for pit in self.pits)

    def crop(self, label: str, name: str, box: Box) -> Sample:
        return label, name, Image.open(self.file).resize((224, 224), box=box)


def pairs_of_crops(positions: list[list[Frame]]) -> list[Sample]:
    """For each frame with pitting, a crop around a pit, and the same crop of the same time at another position, where
    no frame of that size has a pit. Each position has its frames in the order of time."""
    rng = random.Random(1)
    samples: list[Sample] = []
    for frames in positions:
        for time, frame in enumerate(frames):
            if not frame.pits:
                continue
            box = frame.box_around_a_pit(rng)
            intact = [
                others[time]
                for others in positions
                if not any(other.size == frame.size and other.has_pit_in(box) for other in others)
            ]
            if intact:
                name = f"{len(samples) // 2:03}.png"
                samples += [frame.crop("pitting", name, box), rng.choice(intact).crop("good", name, box)]
    return samples


def screws(source: Path) -> Parts:
    """Pitting on a ball screw. Nine positions train, and six test. Later frames have more pits, but also more soiling
    and another size, so the classes are crops that are paired by time."""
    frames = defaultdict(list)
    # The other files show another type of screw, and all of them have pitting.
    for file in sorted(source.glob("data/01_*.jpg")):
        frames[file.name.split("_")[2]].append(Frame.read(file))
    # The last frame of most positions was not annotated.
    positions = [frames[position][:-1] for position in shuffled(sorted(frames))]
    return pairs_of_crops(positions[:9]), pairs_of_crops(positions[9:])


def faces(source: Path) -> Parts:
    """Five facial expressions, with up to 80 training and 60 test images each. No person is in both parts, or has more
    than three images in a class."""
    rows = list(csv.DictReader((source / "data/legend.csv").read_text().splitlines()))
    listed = Counter(row["image"] for row in rows)
    # Only names such as First_Last_0001.jpg identify a person. The other files also differ in size and colour.
    named = [row for row in rows if re.fullmatch(r".+_\d{4}\.jpg", row["image"]) and listed[row["image"]] == 1]
    people = shuffled(sorted({row["image"][:-9] for row in named}))
    tested = set(people[: len(people) * 3 // 7])
    parts: Parts = ([], [])
    taken: Counter[tuple[str, str]] = Counter()
    for row in shuffled(named):
        label, name, person = row["emotion"].lower(), row["image"], row["image"][:-9]
        taken[label, person] += 1
        if label in EXPRESSIONS and taken[label, person] <= 3:
            parts[person in tested].append((label, name, source / "images" / name))
    train, test = (by_class(part) for part in parts)
    return [one for each in train for one in each[:80]], [one for each in test for one in each[:60]]


def standardised_thumbnail(image: Image.Image) -> np.ndarray:
    pixels = np.asarray(image.convert("L").resize((16, 16)), float).ravel()
    return (pixels - pixels.mean()) / pixels.std()


def is_distinct(thumbnail: np.ndarray, others: list[np.ndarray]) -> bool:
    return all(thumbnail @ other / thumbnail.size <= 0.95 for other in others)


def beetles(source: Path) -> Parts:
    """Nine genera of tiger beetles in the authors' split, reduced to at most 640 px. An image is left out if its
    thumbnail has a correlation above 0.95 with that of an earlier one."""
    parts: Parts = ([], [])
    seen: list[np.ndarray] = []
    for part, folder in zip(parts, ("Training_data", "Testing_data")):
        for label, name, file in image_folder(source / folder):
            omitted = file.relative_to(source).as_posix() in OMITTED_BEETLES
            if omitted or not name.lower().endswith((".jpg", ".jpeg")):
                continue
            image = Image.open(file)
            image.thumbnail((640, 640))
            image = ImageOps.exif_transpose(image)
            thumbnail = standardised_thumbnail(image)
            if is_distinct(thumbnail, seen):
                part.append((label, f"{len(part):03}.jpg", image))
            seen.append(thumbnail)
    return parts


def scans(source: Path) -> Parts:
    """MRI slices of the brain with one of three tumours or none: 400 of the authors' training images and at most 300 of
    their test images. The repository repeats slices in both, so they are filtered like the beetles."""
    parts: Parts = ([], [])
    seen: list[np.ndarray] = []
    for part, folder, most in zip(parts, ("Training", "Testing"), (400, 300)):
        for label, _, file in shuffled(image_folder(source / folder)):
            thumbnail = standardised_thumbnail(Image.open(file))
            if len(part) < most and is_distinct(thumbnail, seen):
                part.append((label, f"{len(part):03}.jpg", file))
                seen.append(thumbnail)
    return parts
