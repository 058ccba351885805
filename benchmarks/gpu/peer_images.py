"""The peer's data set, which needs no torch."""

import mmap
import multiprocessing
import os
import random
from pathlib import Path

from PIL import Image  # type: ignore[import-not-found]

CORES = len(os.sched_getaffinity(0))


class Images:
    """The images of a folder with one sub-folder per class. The first `held_out` are a fifth of each class."""

    def __init__(self, folder: Path, size: int) -> None:
        classes = sorted(path for path in folder.iterdir() if path.is_dir())
        generator = random.Random(42)
        validation: list[tuple[str, int]] = []
        training: list[tuple[str, int]] = []
        for label, path in enumerate(classes):
            samples = [(f"{path}/{name}", label) for name in sorted(os.listdir(path)) if "." in name[1:]]
            generator.shuffle(samples)
            fifth = round(len(samples) / 5)
            validation += samples[:fifth]
            training += samples[fifth:]
        self.samples = validation + training
        self.classes, self.held_out, self.size = len(classes), len(validation), size

    def decode(self, index: int) -> bytes:
        with Image.open(self.samples[index][0]) as image:
            colours = image if image.mode == "RGB" else image.convert("RGB")
            pixels: bytes = colours.resize((self.size, self.size), Image.Resampling.BILINEAR).tobytes()
        return pixels

    def start_decoding(self) -> None:
        """Decodes all images into shared memory, in processes that leave one core to the caller."""
        length, count = 3 * self.size**2, max(CORES - 1, 1)
        self.memory = mmap.mmap(-1, length * len(self.samples))

        def work(first: int) -> None:
            for index in range(first, len(self.samples), count):
                self.memory[index * length : (index + 1) * length] = self.decode(index)

        fork = multiprocessing.get_context("fork")
        self.decoders = [fork.Process(target=work, args=[first]) for first in range(count)]
        for decoder in self.decoders:
            decoder.start()

    def decoded(self) -> mmap.mmap:
        """Waits for the decoding, and returns the pixels of all images."""
        for decoder in self.decoders:
            decoder.join()
            if decoder.exitcode != 0:
                raise RuntimeError("an image could not be decoded")
        return self.memory
