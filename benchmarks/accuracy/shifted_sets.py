"""Four held-out sets whose test images have another origin than their training images."""

from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from PIL import Image  # type: ignore[import-not-found]
from samples import Parts, Sample, image_folder, of_each_class
from tools import Failed

# The clips have 44,100 samples a second, so half a clip gives 224 frames.
WINDOW, HOP, BANDS, DECIBELS = 2048, 485, 224, 80

# The authors' numbers of the classes. Stomatocytes and elliptocytes are left out, as nearly all are in one part.
RED_CELLS = {
    0: "normal",
    1: "macrocyte",
    2: "microcyte",
    3: "spherocyte",
    4: "target",
    6: "ovalocyte",
    7: "teardrop",
    8: "burr",
    9: "schistocyte",
    11: "hypochromic",
}
# In these runs of micrographs, arrows were drawn that point at cells.
WITH_ARROWS = (*range(51, 93), *range(217, 222))


def without_copies(files: list[Path]) -> list[Path]:
    return list({file.read_bytes(): file for file in files}.values())


def domain(folder: Path) -> list[Sample]:
    """The distinct images of one domain. File names repeat between domains, so they get the domain as a prefix."""
    files = without_copies([file for _, _, file in image_folder(folder)])
    return [(file.parent.name, f"{folder.name}-{file.name}", file) for file in files]


def office(source: Path) -> Parts:
    """Ten kinds of everyday objects. Photographs from a webcam and an SLR camera train, and 40 product images of each
    class from an online shop test. The cameras show a few objects many times, so they would make a poor test."""
    return domain(source / "webcam") + domain(source / "dslr"), of_each_class(domain(source / "amazon"), 40)


def sketches(source: Path) -> Parts:
    """The seven classes of PACS. Of each, 36 paintings and 36 cartoons train, and 60 sketches test. The photographs
    are left out, because their file names show that some are from ImageNet and were the models for sketches."""
    root, styles = source / "PACS", ("art_painting", "cartoon")
    train = [one for style in styles for one in of_each_class(domain(root / style), 36)]
    return train, of_each_class(domain(root / "sketch"), 60)


def mel_spectrogram(sound: np.ndarray, rate: int) -> Image.Image:
    """The mean power in bands of equal width on the mel scale, in decibels below the peak."""
    frames = np.lib.stride_tricks.sliding_window_view(sound, WINDOW)[::HOP] * np.hanning(WINDOW)
    power = np.abs(np.fft.rfft(frames)) ** 2
    hertz = np.geomspace(700, 700 + rate / 2, BANDS + 1) - 700
    edges = np.rint(hertz * WINDOW / rate).astype(int)
    # A band that is narrower than a bin repeats that bin.
    bands = np.add.reduceat(power[:, :-1], edges[:-1], axis=1) / np.maximum(np.diff(edges), 1)
    brightness = np.clip(10 * np.log10(bands / bands.max() + 1e-12) / DECIBELS + 1, 0, 1)
    return Image.fromarray((255 * brightness.T[::-1]).astype(np.uint8))


def sounds(source: Path) -> Parts:
    """Ten environmental sounds, as a spectrogram of each half of a clip of five seconds. The author's folds 1 to 3
    train, and 4 and 5 test. All clips of a recording are in one fold. Short sounds are padded with silence, so a half
    with less than 1 % of the clip's energy is left out."""
    # Only this set needs the package.
    import soundfile  # type: ignore[import-not-found]

    clips = sorted(source.glob("*/*.ogg"))
    if not clips:
        raise Failed(f"sounds needs the last commit that has the clips: run `git -C {source} checkout 553c8f1`")
    parts: Parts = ([], [])
    for clip in clips:
        label = clip.parent.name.split(" - ")[1].lower().replace(" ", "-")
        sound, rate = soundfile.read(clip)
        halves = np.pad(sound, (0, 5 * rate))[: 5 * rate].reshape(2, -1)
        energy = np.square(halves).sum(axis=1)
        for half in np.flatnonzero(energy >= energy.sum() / 100):
            parts[int(clip.name[0]) > 3].append((label, f"{clip.stem}-{half}.png", mel_spectrogram(halves[half], rate)))
    return parts


def erythrocytes(source: Path, training_crops: int = 50) -> Parts:
    """Ten forms of red blood cells, with 50 training and 40 test crops of 64 px each. The labelled cell is in the
    centre. Runs of consecutive micrographs share their stain and lighting, and the test begins with a new run at
    number 390. The repository does not identify the patients, so one may be in both parts."""
    numbers = sorted({int(file.stem) for file in source.glob("Label/*.txt")}.difference(WITH_ARROWS))
    parts: Parts = ([], [])
    for file in without_copies([source / f"Dataset/{number}.jpg" for number in numbers]):
        for index, line in enumerate((source / f"Label/{file.stem}.txt").read_text().splitlines()):
            x, y, kind = map(int, line.split())
            if kind in RED_CELLS and 32 <= x <= 640 - 32 and 32 <= y <= 480 - 32:
                box = x - 32, y - 32, x + 32, y + 32
                parts[int(file.stem) >= 390].append((RED_CELLS[kind], f"{file.stem}-{index}.png", (file, box)))
    train, test = (
        [(label, name, Image.open(file).crop(box)) for label, name, (file, box) in of_each_class(part, most)]
        for part, most in zip(parts, (training_crops, 40))
    )
    return train, test
