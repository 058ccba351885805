"""The forward pass of a model in ONNX Runtime, as the counterpart of worker/examples/forward.rs.

As a program it takes the arguments of that example, with an ONNX file in place of the model's name.
"""

import subprocess
import sys
import time
import warnings
from pathlib import Path

MODELS = ("resnet18", "convnext_tiny", "mobilenetv3_large_100")
BATCH = 16
# The first pass of each process allocates memory and packs weights, and is not counted.
PASSES = 3


def compare(
    python: str, example: Path, folder: Path, size: int, threads: int, rounds: int
) -> dict[str, dict[str, list[float]]]:
    """Returns the images per second of each model in both programs, measured in turns."""
    rates: dict[str, dict[str, list[float]]] = {}
    for model in MODELS:
        file = str(folder / f"{model}.onnx")
        subprocess.run([python, __file__, "export", model, str(size), file], check=True)
        commands = {"onnxruntime": [python, __file__, file], "ours": [str(example), model]}
        rates[model] = {name: [] for name in commands}
        for _ in range(rounds):
            for name, command in commands.items():
                words = [*command, *map(str, (BATCH, size, threads, PASSES))]
                output = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True).stdout
                rates[model][name].append(max(map(float, output.split()[1:])))
    return rates


def export(model: str, size: int, file: str) -> None:
    """Exports timm's model with random weights, as a PyTorch user would."""
    import timm  # type: ignore[import-not-found]
    import torch  # type: ignore[import-not-found]

    network = timm.create_model(model).eval()
    warnings.simplefilter("ignore")
    # With opset 20, GELU and LayerNorm are single operators.
    torch.onnx.export(network, torch.randn(1, 3, size, size), file, input_names=["input"], opset_version=20,
                      dynamic_axes={"input": {0: "batch"}}, dynamo=False)


def measure(file: str, batch: int, size: int, threads: int, passes: int) -> None:
    """Prints the images per second of each pass, with the batch whole or image by image, whichever is faster."""
    import numpy  # type: ignore[import-not-found]
    import onnxruntime  # type: ignore[import-not-found]

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = threads
    session = onnxruntime.InferenceSession(file, options, providers=["CPUExecutionProvider"])
    images = numpy.random.default_rng(1).standard_normal((batch, 3, size, size), dtype=numpy.float32)

    def rate(pieces: int) -> float:
        began = time.perf_counter()
        for piece in numpy.split(images, pieces):
            session.run(None, {"input": piece})
        return batch / (time.perf_counter() - began)

    for _ in range(passes):
        print(f"{max(rate(1), rate(batch)):.2f}")


if __name__ == "__main__":
    if sys.argv[1] == "export":
        export(sys.argv[2], int(sys.argv[3]), sys.argv[4])
    else:
        measure(sys.argv[1], *map(int, sys.argv[2:]))
