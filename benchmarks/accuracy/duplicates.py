"""Measures how many altered copies the search for duplicates finds, and how many distinct images it groups.

Besides the given folders of classes, it uses two generated sets of aligned images, which have no duplicates.
"""

import json
import random
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from PIL import Image, ImageChops, ImageDraw, ImageEnhance, ImageFont  # type: ignore[import-not-found, unused-ignore]
from tools.coordinator import arguments

# The file of an image, and its class.
Sample = tuple[Path, int]
SIZES = (64, 224)
PER_CLASS, AT_LEAST, COPIES = 30, 800, 25


def cropped(image: Any, share: float) -> Any:
    x, y = (round(side * share / 2) for side in image.size)
    return image.crop((x, y, image.width - x, image.height - y))


# Each alteration, with the JPEG quality of its result.
ALTERATIONS: dict[str, tuple[Callable[[Any], Any], int]] = {
    "JPEG 30": (lambda image: image, 30),
    "Half size": (lambda image: image.resize((image.width // 2, image.height // 2)), 90),
    "Turned": (lambda image: image.transpose(random.choice(list(Image.Transpose))), 90),
    "Brighter": (lambda image: ImageEnhance.Brightness(image).enhance(1.2), 90),
    "Crop 10 %": (lambda image: cropped(image, 0.1), 90),
    "Crop 20 %": (lambda image: cropped(image, 0.2), 90),
}


def form(template: int) -> Any:
    """Draws a table of one template, with its own numbers in the cells."""
    page, font = Image.new("L", (600, 850), 250), ImageFont.load_default(15)
    pen = ImageDraw.Draw(page)
    pen.rectangle((30, 30, 200 + 120 * template, 90), fill=60)
    for top in range(140, 780, 45 + 10 * template):
        for left in 30, 300:
            pen.rectangle((left, top, left + 270, top + 35), outline=0)
            pen.text((left + 8, top + 9), str(random.getrandbits(random.randint(8, 80))), fill=0, font=font)
    return page


def part(scratched: int) -> Any:
    """Draws a washer as a fixed camera sees it, with sensor noise and a pixel of play."""
    photo, (x, y) = Image.new("L", (400, 400), 40), (200 + random.randint(-1, 1) for _ in "xy")
    pen = ImageDraw.Draw(photo)
    pen.ellipse((x - 150, y - 150, x + 150, y + 150), outline=180, width=110)
    if scratched:
        pen.line([(x + random.randint(50, 120), y + side * random.randint(10, 70)) for side in (-1, 1)], 110, 2)
    noise = Image.frombytes("L", photo.size, random.randbytes(400 * 400)).point(lambda value: value // 24)
    return ImageChops.add(photo, noise)


def generated(draw: Callable[[int], Any], classes: int, folder: Path) -> list[Sample]:
    samples = [(folder / f"{draw.__name__}-{number}.bmp", number % classes) for number in range(180)]
    for file, label in samples:
        draw(label).save(file)
    return samples


def listed(folder: Path) -> list[Sample]:
    files = sorted(file for file in folder.rglob("*") if file.suffix in (".jpg", ".png"))
    classes = sorted({file.parent for file in files})
    count = max(PER_CLASS, AT_LEAST // len(classes))
    return [(file, label) for label, name in enumerate(classes) for file in sorted(name.iterdir())[:count]]


def groups(programs: Path, samples: list[Sample], size: int) -> list[int]:
    """Returns the first image of each image's group of duplicates."""
    lines = "".join(json.dumps([str(file), label, None, []]) + "\n" for file, label in samples)
    output = subprocess.check_output([programs / "worker", "survey", f"--image-size={size}"], input=lines, text=True)
    return list(json.loads(output.splitlines()[-1])["found"]["groups"])


def measure(programs: Path, name: str, originals: list[Sample], folder: Path) -> None:
    sources = random.sample(range(len(originals)), COPIES * len(ALTERATIONS))
    copies = [(folder / f"copy-{source}.jpg", originals[source][1]) for source in sources]
    for number, (source, (file, _)) in enumerate(zip(sources, copies)):
        alter, quality = list(ALTERATIONS.values())[number // COPIES]
        alter(Image.open(originals[source][0]).convert("RGB")).save(file, quality=quality)
    for size in SIZES:
        alone, both = groups(programs, originals, size), groups(programs, originals + copies, size)
        pairs = [(image, first) for image, first in enumerate(alone) if image != first]
        across = sum(originals[image][1] != originals[first][1] for image, first in pairs)
        missed = [both[source] != group for source, group in zip(sources, both[len(originals):])]
        counts = " | ".join(str(sum(missed[start : start + COPIES])) for start in range(0, len(missed), COPIES))
        print(f"| {name} | {len(originals):,} | {size} | {counts} | {len(pairs)} | {across} |", flush=True)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("folders", nargs="*", type=Path)
    given = parser.parse_args()
    print(f"| | Images | Pixels | {' | '.join(ALTERATIONS)} | Other pairs | Across classes |")
    with tempfile.TemporaryDirectory() as scratch:
        random.seed(1)
        sets = {str(folder): listed(folder) for folder in given.folders}
        sets |= {"forms": generated(form, 3, Path(scratch)), "parts": generated(part, 2, Path(scratch))}
        for name, originals in sets.items():
            random.seed(1)
            measure(given.programs, name, originals, Path(scratch))


if __name__ == "__main__":
    main()
