"""Draws the JPEGs of tests/data/twins.rs, and saves what Pillow makes of them as PNG and WebP.

    python tests/tests/data/twins/record.py

Needs Pillow 13 and numpy.
"""

import pathlib

import numpy as np
from PIL import Image

HERE = pathlib.Path(__file__).parent
SIZES = [(40, 30), (33, 41), (17, 24), (48, 19)]


def image(random, width, height, hue):
    coarse = random.integers(0, 256, (4, 5, 3), np.uint8)
    smooth = Image.fromarray(coarse).resize((width, height), Image.Resampling.BICUBIC)
    return Image.blend(smooth, Image.new("RGB", (width, height), hue), 0.4)


def main():
    random = np.random.default_rng(1)
    for name, hue in [("blue", (20, 60, 230)), ("red", (230, 40, 30))]:
        for folder in ["jpeg", "lossless"]:
            (HERE / folder / name).mkdir(parents=True, exist_ok=True)
        for number in range(8):
            jpeg = HERE / "jpeg" / name / f"{number}.jpg"
            subsampling = ["4:2:0", "4:2:2", "4:4:4"][number % 3]
            drawn = image(random, *SIZES[number % 4], hue)
            drawn.save(jpeg, quality=80, subsampling=subsampling, progressive=number == 7)
            kind, options = [("png", {}), ("webp", {"lossless": True})][number % 2]
            twin = HERE / "lossless" / name / f"{number}.{kind}"
            Image.open(jpeg).convert("RGB").save(twin, **options)


if __name__ == "__main__":
    main()
