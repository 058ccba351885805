"""What a user of ONNX Runtime, timm and scikit-learn would write in place of each case of interfaces.py.

As a program, it calls the function that its first argument names. Each function imports only what it needs, because that
is part of its time.
"""

import os
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import numpy
from numpy.typing import NDArray
from PIL import Image, ImageOps

Array = NDArray[Any]
BATCH = 32
THREADS = len(os.sched_getaffinity(0))
MEAN = numpy.array([0.485, 0.456, 0.406], numpy.float32)
DEVIATION = numpy.array([0.229, 0.224, 0.225], numpy.float32)


def preprocess(source: Path | Image.Image | Array, size: int) -> Array:
    """Returns the normalized pixels `[3, size, size]` of the upright image."""
    if isinstance(source, numpy.ndarray):
        image = Image.fromarray(source)
    else:
        image = Image.open(source) if isinstance(source, Path) else source
        ImageOps.exif_transpose(image, in_place=True)
    pixels = numpy.asarray(image.resize((size, size), Image.Resampling.BILINEAR), numpy.float32)
    normalized: Array = (pixels / 255 - MEAN) / DEVIATION
    return normalized.transpose(2, 0, 1)


def files(data: str) -> list[Path]:
    return sorted(Path(data).glob("*/*")) or [Path(data)]


def batches(data: str, size: int) -> Iterator[Array]:
    """Decodes on all processors."""
    paths = files(data)
    with ThreadPoolExecutor(THREADS) as pool:
        for first in range(0, len(paths), BATCH):
            yield numpy.stack(list(pool.map(partial(preprocess, size=size), paths[first : first + BATCH])))


class Model:
    def __init__(self, file: str | Path, size: int) -> None:
        import onnxruntime

        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = THREADS
        # Spinning threads would slow the decoding between two batches.
        options.add_session_config_entry("session.intra_op.allow_spinning", "0")
        self.session = onnxruntime.InferenceSession(file, options, providers=["CPUExecutionProvider"])
        self.input, self.size = self.session.get_inputs()[0].name, size

    def logits(self, batch: Array) -> Array:
        logits: Array = self.session.run(None, {self.input: batch})[0]
        return logits

    def one(self, image: Path | Image.Image | Array) -> Array:
        return self.logits(preprocess(image, self.size)[None])


def predict(file: str, data: str, size: str) -> None:
    model = Model(file, int(size))
    for batch in batches(data, model.size):
        print(model.logits(batch).argmax(1))


def features(weights: str, data: str, size: int) -> tuple[Array, list[str]]:
    """Returns the pooled features and the label of each image."""
    import timm
    import torch

    network = timm.create_model("resnet18", checkpoint_path=weights)
    network.reset_classifier(0)
    network.eval().to(memory_format=torch.channels_last)
    has_bf16 = "avx512_bf16" in Path("/proc/cpuinfo").read_text()
    with torch.inference_mode(), torch.autocast("cpu", torch.bfloat16, enabled=has_bf16):
        rows = [network(torch.from_numpy(batch)).float().numpy() for batch in batches(data, size)]
    return numpy.concatenate(rows), [path.parent.name for path in files(data)]


def probe(weights: str, data: str, size: str) -> None:
    from sklearn.linear_model import LogisticRegression

    LogisticRegression().fit(*features(weights, data, int(size)))


def folds(weights: str, data: str, size: str) -> None:
    """Predicts each image from the other folds, which is how cleanlab finds wrong labels."""
    from sklearn.linear_model import LogisticRegression
    from sklearn.model_selection import cross_val_predict

    cross_val_predict(LogisticRegression(), *features(weights, data, int(size)), method="predict_proba")


def export(weights: str, output: str) -> None:
    import timm
    import torch

    network = timm.create_model("resnet18", checkpoint_path=weights).eval()
    torch.onnx.export(network, (torch.zeros(1, 3, 224, 224),), output, dynamo=False)


def quantize(file: str, data: str, output: str) -> None:
    """Calibrates on the images, and compares the predictions before and after, as `export --int8` does."""
    from onnxruntime.quantization import quantize_static

    original, inputs = Model(file, 224), list(batches(data, 224))
    feeds = ({original.input: batch} for batch in inputs)

    class Reader:
        def get_next(self) -> dict[str, Array] | None:
            return next(feeds, None)

    quantize_static(file, output, Reader(), per_channel=True)
    quantized = Model(output, 224)
    print(sum((original.logits(batch).argmax(1) == quantized.logits(batch).argmax(1)).sum() for batch in inputs))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
