"""Applies an ONNX export for `coordinator evaluate`. The last line of standard error explains a failure.

The arguments are the file, and the source of `load_image` from the manual's example. Standard input has each image file
after its length in 8 bytes. Standard output gets a line of JSON for each, as from `worker predict --raw`.
"""

import base64
import io
import json
import sys
from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import onnxruntime
from numpy.typing import NDArray


def files() -> Iterator[io.BytesIO]:
    while length := sys.stdin.buffer.read(8):
        yield io.BytesIO(sys.stdin.buffer.read(int.from_bytes(length, "little")))


def raw(outputs: NDArray[np.float32], metadata: Mapping[str, str]) -> NDArray[Any]:
    """Undoes the softmax or the sigmoid."""
    if metadata.get("task") == "regression":
        return outputs
    probabilities = outputs.astype(float).clip(1e-45, 1 - 1e-16)
    logits: NDArray[Any] = np.log(probabilities)
    if metadata.get("task") == "multi-label":
        logits -= np.log1p(-probabilities)
    logits *= float(metadata.get("temperature", 1))
    return logits


def main(file: str, loader: str) -> None:
    session = onnxruntime.InferenceSession(file, providers=["CPUExecutionProvider"])
    metadata = session.get_modelmeta().custom_metadata_map
    if session.get_inputs()[0].name != "images":
        sys.exit("it has no preprocessing and no thresholds; export the model without --raw")
    if {"bands", "intensity_range"} & metadata.keys():
        sys.exit("Pillow cannot read its bands and its intensity range; score its run instead")
    example: dict[str, Any] = {}
    exec(loader, example)  # noqa: S102
    output = "values" if metadata.get("task") == "regression" else "probabilities"
    for image in files():
        try:
            pixels = example["load_image"](image, metadata)
        except Exception as error:  # noqa: BLE001 (Pillow's decoders raise many kinds.)
            print(json.dumps({"error": f"Pillow cannot read it as the run did ({type(error).__name__})"}))
            continue
        row = raw(session.run([output], {"images": pixels[None]})[0][0], metadata)
        print(json.dumps({"row": base64.b64encode(row.astype("<f4").tobytes()).decode()}))


if __name__ == "__main__":
    main(*sys.argv[1:])
