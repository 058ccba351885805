"""Six further held-out sets: two of photographs, and four that are far from ImageNet."""

import random
from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from held_out_sets import is_distinct, standardised_thumbnail
from PIL import Image  # type: ignore[import-not-found]
from samples import Parts, Sample, of_each_class, shuffled

# The vireos are left out, because some of their test images repeat training images.
SONGBIRDS = ("Sparrow", "Warbler", "Wren")


def fruit(source: Path) -> Parts:
    """Fruit in grocery stores, down to the variety, with 15 training and 10 test images each. A display was
    photographed many times, so a random split would leak, and the authors' split is kept."""
    train, test = (
        [(file.parent.name, file.name, file) for file in sorted(source.glob(f"dataset/{part}/Fruit/**/*.jpg"))]
        for part in ("train", "test")
    )
    return of_each_class(train, 15), of_each_class(test, 10)


def birds(source: Path) -> Parts:
    """The sparrows, warblers and wrens in a copy of half of CUB-200-2011, with 18 training and 14 test images of
    each species, in the split that comes with the copy."""
    root = source / "ex03/task2/bird_dataset"
    paths, is_training = (
        dict(line.split(", ") for line in (root / listing).read_text().splitlines())
        for listing in ("images.txt", "train_test_split.txt")
    )
    parts: Parts = ([], [])
    for number, path in paths.items():
        species, name = path.split("/")
        if species.endswith(SONGBIRDS):
            parts[is_training[number] == "0"].append((species, name, root / "images" / path))
    return of_each_class(parts[0], 18), of_each_class(parts[1], 14)


def aerial(source: Path) -> Parts:
    """Seven kinds of land use from above, with 60 training and 40 test images each. A class has a hundred images at
    each of four scales, and consecutive ones show neighbouring places. So of each hundred, the first 50 may train and
    the last 30 may test."""
    parts: Parts = ([], [])
    for file in sorted(source.glob("*/*.jpg")):
        place = (int(file.stem[1:]) - 1) % 100
        if not 50 <= place < 70:
            parts[place >= 70].append((file.parent.name, file.name, file))
    return of_each_class(parts[0], 60), of_each_class(parts[1], 40)


def square_of_tile(file: Path) -> Image.Image:
    """The largest square around a random pixel of the defect, or around any pixel if the mask marks none."""
    image, rng = Image.open(file), random.Random(file.name)
    defect = np.argwhere(np.asarray(Image.open(file.with_suffix(".png")).convert("L")) > 127)
    y, x = defect[rng.randrange(len(defect))] if len(defect) else map(rng.randrange, (image.height, image.width))
    side = min(image.size)
    left, top = (min(max(int(at) - side // 2, 0), length - side) for at, length in zip((x, y), image.size))
    return image.resize((224, 224), box=(left, top, left + side, top + side))


def magnets(source: Path) -> Parts:
    """Magnetic tiles with one of four defects or none, with at most 120 training and 60 test images each. A tile was
    photographed at about six exposures, which have close numbers, so the split is at the widest gap in the numbers.
    The shape of an image hints at its class, so each is cropped to a square."""
    parts: Parts = ([], [])
    for file in sorted(source.glob("MT_*/Imgs/*.jpg")):
        label, number = file.parents[1].name.removeprefix("MT_").lower(), int(file.stem.split("_")[2])
        # The test would have only seven images of fraying.
        if label != "fray":
            parts[number > 200_000].append((label, f"{file.stem}.png", file))
    train, test = (
        [(label, name, square_of_tile(file)) for label, name, file in of_each_class(part, most)]
        for part, most in zip(parts, (120, 60))
    )
    return train, test


def sperm_heads(source: Path, part: str) -> list[Sample]:
    images, labels = (np.load(source / f"mhsma/{array}_{part}.npy") for array in ("x_64", "y_head"))
    return [
        ("abnormal" if label else "normal", f"{part}-{index:03}.png", Image.fromarray(image))
        for index, (image, label) in enumerate(zip(images, labels))
    ]


def sperm(source: Path) -> Parts:
    """Micrographs of 64 px of sperm with a normal or an abnormal head, in equal numbers. The test is drawn from those
    of the authors' validation and test images that resemble no training image. The repository does not identify the
    patients, so one may be in both parts."""
    train = of_each_class(sperm_heads(source, "train"), 250)
    seen = [standardised_thumbnail(image) for _, _, image in train]
    others = sperm_heads(source, "valid") + sperm_heads(source, "test")
    return train, of_each_class([one for one in others if is_distinct(standardised_thumbnail(one[2]), seen)], 110)


def on_white(file: Path) -> Image.Image:
    image = Image.open(file).convert("RGBA")
    return Image.alpha_composite(Image.new("RGBA", image.size, "white"), image).convert("L")


def numerals(source: Path, training_visits: int = 40) -> Parts:
    """Thai digits that visitors drew on a web page. The ten digits of a visit have the same file name, which ends in a
    UUID. Some visits train, and 35 others test. A visit with a blank drawing is left out."""
    root = source / "data/raw/thai-handwriting-number.appspot.com"
    # The author's script names the visits whose drawings are not the digits that were asked for.
    script = (source / "src/thainumber.py").read_text()
    visits = {file.stem[-36:]: file.name for file in sorted(root.glob("10/*.png"))}
    samples: list[Sample] = []
    for name in shuffled([name for uuid, name in visits.items() if uuid not in script]):
        # Zero is in the folder 10.
        digits = {str(folder % 10): on_white(root / str(folder) / name) for folder in range(1, 11)}
        if all(image.getextrema()[0] < 128 for image in digits.values()):
            # The file name is replaced, as it can begin with the visitor's age.
            samples += [(digit, f"{len(samples) // 10:02}.png", image) for digit, image in digits.items()]
        if len(samples) == 10 * (training_visits + 35):
            break
    return samples[:-350], samples[-350:]
