"""Classes that no model separates perfectly, so that thresholds and limits have an effect."""

import json
import subprocess
from pathlib import Path

import numpy as np
from PIL import Image

import finetune_rs as ft


def write_class(folder: Path, images: int, colour: tuple[int, int, int]) -> None:
    random = np.random.default_rng(colour)
    folder.mkdir(parents=True)
    for number in range(images):
        pixels = colour + random.normal(0, 25, 3) + random.normal(0, 30, (33, 33, 3))
        Image.fromarray(pixels.clip(0, 255).astype("uint8")).save(folder / f"{number}.png")


def write_classes(folder: Path) -> Path:
    write_class(folder / "green", 90, (100, 150, 100))
    write_class(folder / "grey", 90, (120, 120, 120))
    write_class(folder / "rare", 45, (145, 115, 115))
    return folder


def coordinator(*arguments: object, code: int = 0) -> subprocess.CompletedProcess[str]:
    ended = subprocess.run(["coordinator", *map(str, arguments)], capture_output=True, text=True, check=False)
    assert ended.returncode == code, ended.stderr
    return ended


def images_of(run: ft.Run, part: str) -> list[str]:
    return list(json.loads((run.path / "split.json").read_text())[part])
