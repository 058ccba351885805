"""The forward pass of a model in ONNX Runtime, as the counterpart of worker/examples/forward.rs.

As a program it takes the arguments of that example, with an ONNX file in place of the model's name.
"""

import signal
import subprocess
import sys
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import harmonic_mean

# The passes of ONNX Runtime in each of its two modes in one round, which then takes several seconds for each model.
PASSES = {"resnet18": 5, "convnext_tiny": 2, "mobilenetv3_large_100": 20}
BATCH = 16
# The turns that are not counted, because the programs allocate memory and pack weights in them.
WARM_UP = 1


def compare(
    python: str, example: Path, folder: Path, size: int, threads: int, rounds: int
) -> dict[str, dict[str, list[float]]]:
    """Returns the images per second of each model in both programs, for each round.

    The programs take turns after every pass, because the speed of a shared machine changes within seconds. ONNX Runtime
    gets the batch whole and image by image, and the faster of the two counts.
    """
    rates: dict[str, dict[str, list[float]]] = {}
    for model, passes in PASSES.items():
        file = str(folder / f"{model}.onnx")
        subprocess.run([python, __file__, "export", model, str(size), file], check=True)
        rates[model] = {"onnxruntime": [], "ours": []}
        words = [str(BATCH), str(size), str(threads)]
        with started([python, __file__, file, *words]) as peer, started([str(example), model, *words]) as ours:
            count = WARM_UP + rounds * passes
            turns = [(peer(BATCH), ours(BATCH), peer(1), ours(BATCH)) for _ in range(count)]
        for first in range(WARM_UP, count, passes):
            whole, own, single, again = zip(*turns[first : first + passes])
            rates[model]["onnxruntime"].append(max(harmonic_mean(whole), harmonic_mean(single)))
            rates[model]["ours"].append(harmonic_mean(own + again))
    return rates


@contextmanager
def started(command: list[str]) -> Iterator[Callable[[int], float]]:
    """Starts a program, and yields a function that times one pass with a given number of images per call."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def rate(images: int) -> float:
            assert process.stdin and process.stdout
            process.send_signal(signal.SIGCONT)
            print(images, file=process.stdin, flush=True)
            answer = process.stdout.readline()
            # Idle threads spin for a while, which would slow the other program.
            process.send_signal(signal.SIGSTOP)
            if not answer:
                raise subprocess.CalledProcessError(process.wait(), command)
            return float(answer)

        try:
            yield rate
        finally:
            process.kill()


def export(model: str, size: int, file: str) -> None:
    """Exports timm's model with random weights, as a PyTorch user would."""
    import timm  # type: ignore[import-not-found]
    import torch  # type: ignore[import-not-found]

    network = timm.create_model(model).eval()
    warnings.simplefilter("ignore")
    # With opset 20, GELU and LayerNorm are single operators.
    torch.onnx.export(network, torch.randn(1, 3, size, size), file, input_names=["input"], opset_version=20,
                      dynamic_axes={"input": {0: "batch"}}, dynamo=False)


def measure(file: str, batch: int, size: int, threads: int) -> None:
    """Runs one pass for each line of standard input, which has the images per call, and prints its images per second."""
    import numpy  # type: ignore[import-not-found]
    import onnxruntime  # type: ignore[import-not-found]

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = threads
    session = onnxruntime.InferenceSession(file, options, providers=["CPUExecutionProvider"])
    images = numpy.random.default_rng(1).standard_normal((batch, 3, size, size), dtype=numpy.float32)
    for line in sys.stdin:
        began = time.perf_counter()
        for piece in numpy.split(images, batch // int(line)):
            session.run(None, {"input": piece})
        print(f"{batch / (time.perf_counter() - began):.2f}", flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "export":
        export(sys.argv[2], int(sys.argv[3]), sys.argv[4])
    else:
        measure(sys.argv[1], *map(int, sys.argv[2:]))
