"""Images of five 16-bit bands, whose class shows in one band, as NumPy arrays and as GeoTIFF files."""

import random
import struct
from collections.abc import Callable, Sequence
from pathlib import Path

SIDE, BANDS = 24, 5
SHORT, LONG, TEXT = 3, 4, 2
# The release ignores a declared scale, and the runs that it has stored must go on doing so.
SCALES = "".join(f'<Item name="SCALE" sample="{band}" role="scale">0.5</Item>' for band in range(BANDS))


def pixels(bright_band: int, generator: random.Random) -> bytes:
    values = [
        1000 + 600 * (band == bright_band) + int(800 * generator.random())
        for _ in range(SIDE * SIDE)
        for band in range(BANDS)
    ]
    return struct.pack(f"<{len(values)}H", *values)


def array(data: bytes) -> bytes:
    header = f"{{'descr': '<u2', 'fortran_order': False, 'shape': ({SIDE}, {SIDE}, {BANDS}), }}".ljust(117) + "\n"
    return b"\x93NUMPY\x01\x00" + struct.pack("<H", len(header)) + header.encode() + data


def geotiff(data: bytes) -> bytes:
    """Returns a file with one uncompressed strip, which the longer values and the directory follow."""
    metadata = f"<GDALMetadata>{SCALES}</GDALMetadata>\0".encode()
    depths = struct.pack(f"<{BANDS}H", *[16] * BANDS)
    extra_samples = bytes(2 * (BANDS - 1))
    depths_at = 8 + len(data)
    extra_at = depths_at + len(depths)
    metadata_at = extra_at + len(extra_samples)
    body = data + depths + extra_samples + metadata + bytes(len(metadata) % 2)
    # The tag, the type, the count, and the value or its offset.
    entries = [
        (256, SHORT, 1, SIDE), (257, SHORT, 1, SIDE), (258, SHORT, BANDS, depths_at), (259, SHORT, 1, 1),
        (262, SHORT, 1, 1), (273, LONG, 1, 8), (277, SHORT, 1, BANDS), (278, SHORT, 1, SIDE),
        (279, LONG, 1, len(data)), (284, SHORT, 1, 1), (338, SHORT, BANDS - 1, extra_at),
        (42112, TEXT, len(metadata), metadata_at),
    ]
    directory = struct.pack("<H", len(entries)) + b"".join(struct.pack("<HHII", *entry) for entry in entries)
    return b"II*\0" + struct.pack("<I", 8 + len(body)) + body + directory + bytes(4)


FORMATS: dict[str, Callable[[bytes], bytes]] = {"npy": array, "tif": geotiff}


def write(folder: Path, extension: str, classes: Sequence[str], per_class: int) -> None:
    generator = random.Random(0)
    for band, name in enumerate(classes):
        (folder / name).mkdir(parents=True)
        for number in range(per_class):
            (folder / name / f"{number}.{extension}").write_bytes(FORMATS[extension](pixels(band, generator)))
