"""Image files that are transparent, rotated or of 16 bits, each with the pixels that a viewer shows."""

import io
import struct
import zlib
from dataclasses import dataclass
from typing import Any

import numpy as np
from PIL import Image, ImageOps

HEIGHT, WIDTH = 24, 40
ORIENTATION = 0x0112
ADAM7 = (0, 0, 8, 8), (4, 0, 8, 8), (0, 4, 4, 8), (2, 0, 4, 4), (0, 2, 2, 4), (1, 0, 2, 2), (0, 1, 1, 2)


@dataclass
class Awkward:
    """A file, and its RGB pixels for a new run and for `--recipe notebook`."""

    file: bytes
    shown: np.ndarray
    stored: np.ndarray
    is_deep: bool = False


def blobs(seed: int) -> Image.Image:
    grid = np.random.default_rng(seed).integers(0, 256, (3, 4, 3), np.uint8)
    return Image.fromarray(grid).resize((WIDTH, HEIGHT), Image.Resampling.BICUBIC)


def saved(image: Image.Image, ending: str, **options: Any) -> bytes:
    file = io.BytesIO()
    lossless = {"lossless": True, "exact": True} if ending == "webp" else {}
    image.save(file, Image.registered_extensions()[f".{ending}"], **lossless, **options)
    return file.getvalue()


def rgb(image: Image.Image) -> np.ndarray:
    return np.asarray(image.convert("RGBA"))[..., :3]


def rotated(ending: str, orientation: int) -> Awkward:
    exif = Image.Exif()
    exif[ORIENTATION] = orientation
    file = saved(blobs(orientation), ending, exif=exif)
    image = Image.open(io.BytesIO(file))
    return Awkward(file, rgb(ImageOps.exif_transpose(image)), rgb(image))


def transparent(image: Image.Image, ending: str, background: str = "white", **options: Any) -> Awkward:
    file = saved(image, ending, **options)
    rgba = Image.open(io.BytesIO(file)).convert("RGBA")
    return Awkward(file, rgb(Image.alpha_composite(Image.new("RGBA", rgba.size, background), rgba)), rgb(rgba))


def deep(ending: str, bits: int) -> Awkward:
    grey = ImageOps.autocontrast(blobs(bits).convert("L"))
    values = np.asarray(grey).astype(np.uint16) << (bits - 8)
    upper = Image.fromarray((values >> 8).astype(np.uint8))
    return Awkward(saved(Image.fromarray(values), ending), rgb(grey), rgb(upper), is_deep=True)


def deep_colour(bits: int) -> Awkward:
    """An interlaced 16-bit RGB PNG, which Pillow cannot write."""
    shown = rgb(blobs(bits + 1))
    values = shown.astype(np.uint16) << (bits - 8)
    rows = [row for x, y, across, down in ADAM7 for row in values[y::down, x::across]]
    chunks = {
        b"IHDR": struct.pack(">IIBBBBB", WIDTH, HEIGHT, 16, 2, 0, 0, 1),
        b"IDAT": zlib.compress(b"".join(b"\0" + row.astype(">u2").tobytes() for row in rows)),
        b"IEND": b"",
    }
    file = b"\x89PNG\r\n\x1a\n"
    for kind, data in chunks.items():
        file += struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
    return Awkward(file, shown, (values >> 8).astype(np.uint8), is_deep=True)


def images() -> dict[str, Awkward]:
    alpha = Image.fromarray((np.mgrid[:HEIGHT, :WIDTH].sum(0) * 12 - 300).clip(0, 255).astype(np.uint8))
    cutout = Image.merge("RGBA", [*blobs(0).split(), alpha])
    grey, palette = cutout.convert("LA"), blobs(20).quantize(4)
    white, black = (Image.merge("RGBA", [*Image.new("RGB", alpha.size, it).split(), alpha]) for it in ("white", "black"))
    found = {f"turned-{tag}.{ending}": rotated(ending, tag) for tag in range(1, 9) for ending in ("jpg", "png", "webp")}
    found |= {f"alpha.{ending}": transparent(cutout, ending) for ending in ("png", "webp", "tif")}
    found |= {f"alpha-grey.{ending}": transparent(grey, ending) for ending in ("png", "tif")}
    found |= {f"alpha-palette.{ending}": transparent(palette, ending, transparency=1) for ending in ("png", "gif")}
    found |= {
        "alpha-levels.png": transparent(palette, "png", transparency=bytes([0, 90, 255])),
        "alpha-key.png": transparent(palette.convert("RGB"), "png", transparency=tuple(palette.getpalette()[:3])),
        "alpha-white.png": transparent(white, "png", "black"),
        "alpha-black.png": transparent(black, "png"),
    }
    found |= {f"bits-{bits}.{ending}": deep(ending, bits) for bits in (10, 12, 16) for ending in ("png", "tif", "pgm")}
    return found | {f"colour-{bits}.png": deep_colour(bits) for bits in (12, 16)}
