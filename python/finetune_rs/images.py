"""Writes PIL images, arrays and tensors to lossless files, so that the worker preprocesses them as in training."""

import os
from pathlib import Path
from typing import Any

from .buckets import is_url
from .errors import DataError


def is_single(images: Any) -> bool:
    """Returns whether this is one image, as opposed to a collection or a batch of them."""
    return isinstance(images, str | os.PathLike) or hasattr(images, "getexif") or getattr(images, "ndim", 0) in (2, 3)


def as_file(image: Any, stem: Path) -> str:
    """Returns the absolute path of an image. One that is in memory is written to `stem` with an extension."""
    if is_url(image):
        raise DataError(f"{image} is in a bucket; pass it alone, or in a list that holds only URLs")
    if isinstance(image, str | os.PathLike):
        return os.path.abspath(image)
    if hasattr(image, "getexif"):
        return _write_pil(image, stem)
    if hasattr(image, "permute"):
        image = (image.permute(1, 2, 0) if image.ndim == 3 else image).numpy(force=True)
    if not hasattr(image, "dtype"):
        raise TypeError(f"an image must be a path, a PIL image, an array or a tensor, not {type(image).__name__}")
    if image.dtype != "uint8" or image.ndim < 2 or image.shape[2:] not in ((), (1,), (3,)):
        raise DataError(
            f"an image has dtype {image.dtype} and shape {image.shape} with channels last; pass uint8 pixels that are "
            "not normalized, as an array [H, W] or [H, W, 3] or as a tensor [3, H, W]"
        )
    return _write_ppm(image.tobytes(), image.shape[1], image.shape[0], stem)


def _write_pil(image: Any, stem: Path) -> str:
    if image.mode in ("CMYK", "YCbCr", "HSV"):
        image = image.convert("RGB")
    image.load()  # This rotates a TIFF image, and removes its orientation.
    exif, orientation = image.getexif(), 0x0112
    if image.mode in ("RGB", "L") and exif.get(orientation, 1) == 1 and "transparency" not in image.info:
        return _write_ppm(image.tobytes(), image.width, image.height, stem)
    # These formats are slower, but keep the orientation, the transparency and the bit depth.
    path = f"{stem}.tiff" if image.mode in ("I", "F") else f"{stem}.png"
    image.save(path, exif=exif, compress_level=0)
    return path


def _write_ppm(pixels: bytes, width: int, height: int, stem: Path) -> str:
    magic = b"P5" if len(pixels) == width * height else b"P6"
    path = stem.with_suffix(".ppm")
    path.write_bytes(b"%b %d %d 255\n%b" % (magic, width, height, pixels))
    return str(path)
