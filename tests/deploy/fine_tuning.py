"""The run on mounted images that the tests of Compose and of Kubernetes both start, and what must hold of it.

Its coordinator downloads ResNet18 from the Hugging Face Hub, or from the mirror in HF_ENDPOINT.
"""

import base64
import json
import math
import random
import struct
import tomllib
import zlib
from array import array
from collections.abc import Callable

from tools import Failed

# They only shorten the run. The model, its weights and the recipe are the defaults.
FLAGS = ("--epochs=2", "--image-size=64")
CLASSES = ["blue", "green", "red"]
WEIGHTS = "/runs/.cache/finetune/weights/resnet18"
LAYER = "conv1.weight"
# Fine-tuning hardly changes the first layer, and a random one has a similarity of about 0.01.
SIMILARITY = 0.99
REFUSAL = "is for other data"
SIDE = 16

# Runs a shell command in the coordinator's container, and returns its output.
Shell = Callable[[str], str]


def images() -> dict[str, bytes]:
    """Twelve noisy images of each colour, by their paths."""
    noise = random.Random(0)

    def row(channel: int) -> bytes:
        return b"\0" + bytes(noise.randrange(128) + 127 * (at % 3 == channel) for at in range(3 * SIDE))

    return {
        f"{name}/{number}.png": png(b"".join(row(channel) for _ in range(SIDE)))
        for channel, name in enumerate(reversed(CLASSES))
        for number in range(12)
    }


def png(rows: bytes) -> bytes:
    header = struct.pack(">IIBBBBB", SIDE, SIDE, 8, 2, 0, 0, 0)
    chunks = (b"IHDR" + header, b"IDAT" + zlib.compress(rows), b"IEND")
    framed = (struct.pack(">I", len(chunk) - 4) + chunk + struct.pack(">I", zlib.crc32(chunk)) for chunk in chunks)
    return b"\x89PNG\r\n\x1a\n" + b"".join(framed)


def check(shell: Shell, directory: str) -> str:
    """The model in the run `directory` knows the mounted classes, and descends from the downloaded weights."""
    if (classes := shell(f"cat {directory}/labels.txt").split()) != CLASSES:
        raise Failed(f"the model has the classes {classes}")
    weights = tomllib.loads(shell(f"cat {directory}/config.toml"))["pretrained"]
    if not weights.startswith(WEIGHTS):
        raise Failed(f"the run started from the weights `{weights}`")
    if not weights.endswith(".safetensors"):
        raise Failed(f"the Hub has failed, and this test cannot read its substitute {weights}")
    start, end = (first_layer(shell, file) for file in (weights, f"{directory}/best.safetensors"))
    similarity = sum(a * b for a, b in zip(start, end, strict=True)) / math.hypot(*start) / math.hypot(*end)
    if not similarity >= SIMILARITY:
        raise Failed(f"{LAYER} has a cosine similarity of {similarity:.3f} with the pretrained one")
    return f"{LAYER} has a cosine similarity of {similarity:.4f} with that of {weights}"


def first_layer(shell: Shell, file: str) -> list[float]:
    def read(offset: int, length: int) -> bytes:
        return base64.b64decode(shell(f"tail -c +{offset + 1} {file} | head -c {length} | base64"))

    length = int.from_bytes(read(0, 8), "little")
    begin, end = json.loads(read(8, length))[LAYER]["data_offsets"]
    return list(array("f", read(8 + length + begin, end - begin)))
