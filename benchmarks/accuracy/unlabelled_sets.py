"""The data sets of the distillation benchmark: six of `sets.py`, each with further images whose labels are not used."""

from collections.abc import Callable
from itertools import product
from pathlib import Path

from further_held_out_sets import numerals
from pools import groceries_pool, skin_pool
from rendered_sets import TRAIN_SPEECH, spectrogram
from samples import Sample, shuffled
from sets import SELECTIONS, write_image
from shifted_sets import erythrocytes

UNLABELLED = 1500


def spoken_takes(source: Path) -> list[Sample]:
    """All takes of the training speakers, of which 1,480 are not labelled."""
    names = [f"{digit}_{speaker}_{take}" for digit, speaker, take in product(range(10), TRAIN_SPEECH[0], range(50))]
    return [(name[0], f"{name}.png", spectrogram(source / f"recordings/{name}.wav")) for name in names]


def aerial_places(source: Path) -> list[Sample]:
    """The first 69 of each hundred images. The test has the last 30, so a few may show neighbouring places."""
    files = [file for file in sorted(source.glob("*/*.jpg")) if (int(file.stem[1:]) - 1) % 100 < 69]
    return [(file.parent.name, file.name, file) for file in files]


# Each function returns images from the source of a set's training images. Those that the set has are left out later.
# The last three sets are held out: they take no part in choosing how a student is trained.
FURTHER_IMAGES: dict[str, Callable[[Path], list[Sample]]] = {
    "groceries": lambda source: groceries_pool(source)[0],
    "skin": lambda source: skin_pool(source)[0],
    "spoken": spoken_takes,
    "aerial": aerial_places,
    "numerals": lambda source: numerals(source, 225)[0],
    "erythrocytes": lambda source: erythrocytes(source, 300)[0],
}


def write_unlabelled(name: str, sources: Path, state: Path) -> Path:
    """Writes a set and a flat folder of its further images, unless they exist. Returns that folder."""
    data, folder = SELECTIONS[name][0], state / f"{name}-unlabelled"
    data.write(sources, state)
    if not folder.exists():
        labelled = {(file.parent.name, file.name) for file in data.path(state).glob("*/*/*")}
        further = [one for one in FURTHER_IMAGES[name](sources / data.source.split("/")[-1]) if one[:2] not in labelled]
        for number, (_, file, image) in enumerate(shuffled(further)[:UNLABELLED]):
            write_image(image, folder.with_suffix(".part") / f"{number:04}{Path(file).suffix}")
        folder.with_suffix(".part").rename(folder)
    return folder
