"""The development sets whose images are rendered from public recordings and photographs."""

import random
import wave
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np  # type: ignore[import-not-found]
from PIL import Image, ImageDraw, ImageOps  # type: ignore[import-not-found]
from samples import Parts, Sample, shuffled

# The speakers of each part, and which of their 50 recordings of each digit are used.
TRAIN_SPEECH = ("george", "jackson", "nicolas", "yweweler"), (8, 10, 20, 23, 26, 29, 30, 31, 32, 36, 37, 38, 42)
TEST_SPEECH = ("lucas", "theo"), (*TRAIN_SPEECH[1], 5, 14, 16, 25, 35, 40, 49)
WINDOW, HOP, FRAMES, DECIBELS = 256, 64, 128, 70

COLLAGE_LABELS, TILE = 80, 112


def spectrogram(recording: Path) -> Any:
    """The log-magnitude spectrogram of one second, at 128 px. A shorter recording is centred in silence."""
    with wave.open(str(recording)) as file:
        sound = np.frombuffer(file.readframes(file.getnframes()), "<i2").astype(float)
    length = WINDOW + (FRAMES - 1) * HOP
    sound = sound[:length]
    silence = length - len(sound)
    sound = np.pad(sound, (silence // 2, silence - silence // 2))
    frames = np.lib.stride_tricks.sliding_window_view(sound, WINDOW)[::HOP] * np.hanning(WINDOW)
    level = 20 * np.log10(np.abs(np.fft.rfft(frames))[:, 1:] + 1e-6)
    brightness = np.clip((level - level.max()) / DECIBELS + 1, 0, 1)
    return Image.fromarray((255 * brightness.T[::-1]).astype(np.uint8))


def spoken(source: Path) -> Parts:
    """Spoken digits. Four speakers train, and two others test."""

    def part(speakers: tuple[str, ...], takes: tuple[int, ...]) -> list[Sample]:
        names = [f"{digit}_{speaker}_{take}" for digit, speaker, take in product(range(10), speakers, takes)]
        return [(name[0], f"{name}.png", spectrogram(source / f"recordings/{name}.wav")) for name in names]

    return part(*TRAIN_SPEECH), part(*TEST_SPEECH)


def square(photograph: Path, side: int) -> Any:
    return ImageOps.fit(Image.open(photograph).convert("RGB"), (side, side))


def with_arrow(photograph: Path, rng: random.Random) -> Any:
    """Draws a round sign of random colour, size, position and tilt, whose white arrow points to the right."""
    image, radius = square(photograph, 256), rng.uniform(64, 100)
    centre = complex(rng.uniform(radius, 256 - radius), rng.uniform(radius, 256 - radius))
    # Multiplying by this complex number scales and rotates a point.
    pose = radius * np.exp(1j * np.radians(rng.uniform(-12, 12)))
    shaft = rng.uniform(0.14, 0.22)
    half = [complex(-0.72, shaft), complex(0.1, shaft), 0.1 + 0.52j, 0.78 + 0j]
    corners = [centre + pose * point for point in (*half, *(point.conjugate() for point in reversed(half)))]
    canvas = ImageDraw.Draw(image)
    canvas.circle((centre.real, centre.imag), radius, fill=f"hsv({rng.randrange(360)},90%,60%)")
    canvas.polygon([(corner.real, corner.imag) for corner in corners], fill="white")
    return image.reduce(2)


def arrows(source: Path) -> Parts:
    """Arrows that point left or right, each on another photograph. A horizontal flip swaps the classes."""
    rng = random.Random(1)
    samples: list[Sample] = []
    for index, photograph in enumerate(shuffled(sorted(source.glob("101_ObjectCategories/*/*.jpg")))[:500]):
        image, name = with_arrow(photograph, rng), f"{index:03}.png"
        samples.append(("left", name, ImageOps.mirror(image)) if index % 2 else ("right", name, image))
    return samples[:300], samples[300:]


def collages_of(objects: dict[str, list[Path]], backgrounds: list[Path], numbers: range) -> list[Sample]:
    """Deals each photograph of an object to a random collage of 2 × 2 tiles. Backgrounds fill the other tiles."""
    rng = random.Random(numbers.start)
    contents: list[dict[str, Path]] = [{} for _ in numbers]
    for label, photographs in objects.items():
        with_room = [content for content in contents if len(content) < 4]
        for content, photograph in zip(rng.sample(with_room, len(photographs)), photographs):
            content[label] = photograph
    samples: list[Sample] = []
    for number, content in zip(numbers, contents):
        image, tiles = Image.new("RGB", (2 * TILE, 2 * TILE)), [*content.values(), *rng.sample(backgrounds, 4)][:4]
        for photograph, corner in zip(rng.sample(tiles, 4), product((0, TILE), repeat=2)):
            image.paste(square(photograph, TILE), corner)
        samples.append(({label: int(label in content) for label in objects}, f"{number:03}.png", image))
    return samples


def collages(source: Path) -> Parts:
    """Sparse multi-label data: each of 80 objects is in 12 of 500 training images and in 7 of 300 test images.
    No photograph is in both parts."""
    folders = sorted((source / "101_ObjectCategories").glob("*/"))
    photographs = {folder.name: shuffled(sorted(folder.glob("*.jpg"))) for folder in folders}
    backgrounds = photographs.pop("BACKGROUND_Google")
    # Classes such as flamingo_head show the object of another class.
    distinct = [label for label in photographs if not label.endswith(("_easy", "_face", "_head"))]
    labels = sorted(shuffled(distinct)[:COLLAGE_LABELS])
    return (
        collages_of({label: photographs[label][:12] for label in labels}, backgrounds[:290], range(500)),
        collages_of({label: photographs[label][12:19] for label in labels}, backgrounds[290:], range(500, 800)),
    )
