"""Draws the examples' data set from Caltech101, and gives some of its training images a wrong label."""

import random
import shutil
from pathlib import Path

# Several of these are easily confused, so that the reports have mistakes to show.
CLASSES = ("beaver", "crab", "crayfish", "crocodile", "kangaroo", "llama", "lobster", "scorpion")
TRAINING_IMAGES = 24
TEST_IMAGES = 10
UNLABELLED_IMAGES = 15
WRONG_LABELS = 16


def write_photos(caltech101: Path, folder: Path) -> dict[str, str]:
    """Writes `photos`, `inbox` and `photo.jpg`. Returns the true class of each labelled image, by its path in `photos`.

    The files are numbered at random, so that their names do not give their classes away.
    """
    generator = random.Random(0)
    numbers = iter(generator.sample(range(1000, 10000), 9000))
    wrong = set(generator.sample([(name, at) for name in CLASSES for at in range(TRAINING_IMAGES)], WRONG_LABELS))
    truth = {}
    for name in CLASSES:
        images = sorted((caltech101 / name).glob("*.jpg"))
        generator.shuffle(images)
        for at, image in enumerate(images[: TRAINING_IMAGES + TEST_IMAGES + UNLABELLED_IMAGES]):
            label = generator.choice([other for other in CLASSES if other != name]) if (name, at) in wrong else name
            file = f"{next(numbers)}.jpg"
            if at < TRAINING_IMAGES + TEST_IMAGES:
                path = f"{'train' if at < TRAINING_IMAGES else 'test'}/{label}/{file}"
                truth[path] = name
                copy = folder / "photos" / path
            else:
                copy = folder / "inbox" / file
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(image, copy)
    shutil.copyfile(min((folder / "photos/test/kangaroo").iterdir()), folder / "photo.jpg")
    return truth


def is_mislabelled(path: str, truth: dict[str, str]) -> bool:
    return Path(path).parent.name != truth[path]
