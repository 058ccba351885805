"""Writes uploads, PIL images, arrays and tensors to lossless files, so that the worker preprocesses them as in training."""

import inspect
import io
import os
from pathlib import Path
from typing import Any

from . import paths
from .buckets import checked, is_url
from .errors import DataError, SettingsError

# The number of the EXIF tag.
_ORIENTATION = 0x0112


def is_single(images: Any) -> bool:
    """Returns whether this is one image, as opposed to a collection or a batch of them."""
    is_file = isinstance(images, str | os.PathLike | bytes | bytearray | memoryview) or _is_file_object(images)
    return is_file or hasattr(images, "getexif") or getattr(images, "ndim", 0) in (2, 3)


def local_path(path: str | os.PathLike[str]) -> str:
    """Returns the absolute form of a path to images."""
    try:
        return os.path.abspath(checked(path))
    except SettingsError as error:
        raise DataError(str(error)) from None


def read(image: Any) -> Any:
    """Returns the contents of a file object, from its start as in Pillow, and any other image as it is."""
    if not _is_file_object(image):
        return image
    if inspect.iscoroutinefunction(image.read):
        raise TypeError(f"{type(image).__name__} is read asynchronously; pass `await file.read()`")
    if isinstance(image, io.TextIOBase):
        raise TypeError("the file of an image is open in text mode; open it with mode 'rb'")
    try:
        position = image.tell()
        image.seek(0)
    except (AttributeError, OSError):
        return bytes(image.read())  # It is a stream.
    content = image.read()
    image.seek(position)
    return bytes(content)


def _is_file_object(image: Any) -> bool:
    return callable(getattr(image, "read", None)) and not isinstance(image, os.PathLike)


def as_file(image: Any, stem: Path, takes_arrays: bool) -> str:
    """Returns the absolute path of an image. One that is in memory is written to `stem`, or beside it.

    A model with bands or an intensity range `takes_arrays` of any dtype. For others, floats are probably normalized.
    """
    image = read(paths.downloaded(image))
    if is_url(image):
        raise DataError(f"{image} is in a bucket; pass it alone, or in a list that holds only URLs")
    if isinstance(image, str | os.PathLike):
        return local_path(image)
    if isinstance(image, bytes | bytearray | memoryview):
        stem.write_bytes(bytes(image))
        return str(stem)
    if hasattr(image, "getexif"):
        return _write_pil(image, stem)
    if takes_arrays and hasattr(image, "dtype"):
        return write_array(image, stem)
    if hasattr(image, "permute"):
        image = (image.permute(1, 2, 0) if image.ndim == 3 else image).numpy(force=True)
    if not hasattr(image, "dtype"):
        kinds = "a path, bytes, a file object, a PIL image, an array or a tensor"
        raise TypeError(f"an image must be {kinds}, not {type(image).__name__}")
    if image.dtype == "uint8" and image.ndim == 3 and image.shape[0] in (1, 3) and image.shape[2] > 4:
        image = image.transpose(1, 2, 0)  # Training takes arrays with channels first too.
    if image.dtype != "uint8" or image.ndim < 2 or image.shape[2:] not in ((), (1,), (3,)):
        raise DataError(
            f"an image has dtype {image.dtype} and shape {image.shape} with channels last; pass uint8 pixels that are "
            "not normalized, as an array [H, W] or [H, W, 3] or as a tensor [3, H, W]"
        )
    # A large photo takes as long to copy as to classify.
    pixels = image.data.cast("B") if image.size and image.flags.c_contiguous else image.tobytes()
    return _write_ppm(pixels, image.shape[1], image.shape[0], stem)


def write_array(array: Any, stem: Path) -> str:
    """Writes an array or a tensor as a `.npy` file, with NaN for masked values."""
    import numpy

    if hasattr(array, "permute"):
        array = array.numpy(force=True)
    if numpy.ma.is_masked(array):
        array = array.astype("float32").filled(numpy.nan)
    array = numpy.asarray(array)
    if array.dtype.kind not in "buif" or array.ndim not in (2, 3):
        raise DataError(f"an image has dtype {array.dtype} and shape {array.shape}; pass numbers in two or three axes")
    path = stem.with_suffix(".npy")
    numpy.save(path, array)
    return str(path)


def _write_pil(image: Any, stem: Path) -> str:
    if image.mode in ("CMYK", "YCbCr", "HSV"):
        image = image.convert("RGB")
    image.load()  # This rotates a TIFF image, and removes its orientation.
    orientation = _orientation(image)
    if image.mode in ("RGB", "L") and "transparency" not in image.info:
        return _write_ppm(image.tobytes(), image.width, image.height, stem, orientation)
    # These formats are slower, but keep the transparency and the bit depth.
    from PIL import Image

    # Pillow cannot write every tag that it reads.
    exif = Image.Exif()
    exif[_ORIENTATION] = orientation
    path = f"{stem}.tiff" if image.mode in ("I", "F") else f"{stem}.png"
    image.save(path, exif=exif, compress_level=0)
    return path


def _orientation(image: Any) -> int:
    """Like the worker, this takes damaged metadata as absent."""
    try:
        value = image.getexif().get(_ORIENTATION)
    except SyntaxError:
        return 1
    return int(value) if value in range(1, 9) else 1


def _write_ppm(pixels: bytes | memoryview, width: int, height: int, stem: Path, orientation: int = 1) -> str:
    magic = b"P5" if len(pixels) == width * height else b"P6"
    path = stem.with_suffix(".ppm")
    with path.open("wb") as file:
        file.write(b'%b\n# tiff:Orientation="%d"\n%d %d 255\n' % (magic, orientation, width, height))
        file.write(pixels)
    return str(path)
