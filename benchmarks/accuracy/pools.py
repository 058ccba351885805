"""The data sets of the labelling benchmark. Their training part is a pool from which a simulated person labels."""

from pathlib import Path

from further_held_out_sets import aerial, numerals
from grouped_sets import groceries, skin, skin_lesions
from samples import Parts, by_class, image_folder, of_each_class, shuffled
from sets import SELECTIONS, DataSet

POOL = 2000


def skin_pool(source: Path) -> Parts:
    _, test = skin(source)
    tested = set(test)
    return shuffled([one for one in of_each_class(skin_lesions(source), 900) if one not in tested])[:POOL], test


def groceries_pool(source: Path) -> Parts:
    """The first 70 % of each class. Unlike in `groceries`, they may have the colours of a test image."""
    classes = by_class(image_folder(source / "dataset/images"))
    return shuffled([one for each in classes for one in each[: int(0.7 * len(each))]])[:POOL], groceries(source)[1]


def aerial_pool(source: Path) -> Parts:
    """The first 65 of each hundred images, which are 1,820."""
    files = [file for file in sorted(source.glob("*/*.jpg")) if (int(file.stem[1:]) - 1) % 100 < 65]
    return [(file.parent.name, file.name, file) for file in files], aerial(source)[1]


def numerals_pool(source: Path) -> Parts:
    return numerals(source, POOL // 10)


# The held-out pools take no part in choosing the methods of `coordinator review` or their constants.
POOLS = {
    name: DataSet(f"{name}-pool", SELECTIONS[name][0].source, draw, held_out=held_out)
    for name, draw, held_out in (
        ("skin", skin_pool, False),
        ("groceries", groceries_pool, False),
        ("aerial", aerial_pool, True),
        ("numerals", numerals_pool, True),
    )
}
