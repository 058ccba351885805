"""The commands that the coordinator runs. The last line of standard error explains a failure.

    FOLDER check           fails if a package is missing or too old
    FOLDER measure MODE    writes MODE.onnx, its outputs as MODE.f32, and its seconds per image as MODE.txt
    FOLDER insert MODE     replaces the backbone of export.onnx by that of MODE.onnx
    FOLDER test            writes the outputs of export.onnx for the inputs test.f32 as export.f32

FOLDER has the model without preprocessing as float.onnx, and its inputs as validation.f32, calibration.f32 and
perhaps further.f32. The outputs are in that order.
"""

import os
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from itertools import chain, islice
from pathlib import Path

import numpy as np
import onnx
import onnxruntime

from .backbone import FEATURES, INPUT, backbone_input, drop_preprocessing, replace_backbone
from .modes import Images, quantize

# An older version damages or refuses a model that it gets in memory.
OLDEST_RUNTIME = (1, 21)
TIMED_IMAGES = 16


def check() -> None:
    if tuple(map(int, onnxruntime.__version__.split(".")[:2])) < OLDEST_RUNTIME:
        oldest = ".".join(map(str, OLDEST_RUNTIME))
        sys.exit(f"onnxruntime {onnxruntime.__version__} is too old: run `pip install 'onnxruntime>={oldest}'`")


def read_images(file: Path, model: onnx.ModelProto) -> Images:
    """Returns batches of one image each."""
    shape = [axis.dim_value for axis in model.graph.input[0].type.tensor_type.shape.dim[1:]]
    return np.memmap(file, "<f4", "r").reshape(-1, 1, *shape)


def load(model: Path | bytes) -> onnxruntime.InferenceSession:
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    return onnxruntime.InferenceSession(model, options, providers=["CPUExecutionProvider"])


def write_outputs(session: onnxruntime.InferenceSession, images: Iterable[Images], file: Path) -> None:
    """Each image takes one thread, so its outputs do not depend on the number of processors."""
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        outputs = pool.map(lambda image: session.run(None, {INPUT: np.array(image)})[0], images)
        np.array(list(outputs), "<f4").tofile(file)


def seconds(session: onnxruntime.InferenceSession, image: Images) -> float:
    inputs = {INPUT: np.array(image)}
    # The thread's own time leaves out other load on the machine.
    start = time.thread_time()
    session.run(None, inputs)
    return time.thread_time() - start


def measure(folder: Path, mode: str) -> None:
    model = onnx.load(folder / "float.onnx")
    file = folder / f"{mode}.onnx"
    if mode != "float":
        quantize(model, mode, read_images(folder / "calibration.f32", model), file)
    session = load(file)
    files = [folder / f"{name}.f32" for name in ("validation", "calibration", "further")]
    sets = [read_images(each, model) for each in files if each.exists() and each.stat().st_size]
    write_outputs(session, chain(*sets), file.with_suffix(".f32"))
    timed = [seconds(session, image) for image in islice(chain(*sets), TIMED_IMAGES)]
    file.with_suffix(".txt").write_text(str(np.median(timed)))


def features(file: Path, tensors: onnx.ValueInfoProto, images: Images) -> Images:
    model = onnx.load(file)
    drop_preprocessing(model.graph, tensors)
    session = load(model.SerializeToString())
    return np.array([session.run([FEATURES], {backbone_input(model.graph): np.array(image)}) for image in images])


def insert(folder: Path, mode: str) -> None:
    """Also checks that the written file loads, and computes the features of the measured one."""
    written, measured = folder / "export.onnx", folder / f"{mode}.onnx"
    model, quantized = onnx.load(written), onnx.load(measured)
    replace_backbone(model.graph, quantized.graph)
    model.metadata_props.add(key="int8", value=mode)
    onnx.save(model, written)
    load(written)
    images = read_images(folder / "validation.f32", quantized)[:8]
    found, expected = (features(file, quantized.graph.input[0], images) for file in (written, measured))
    if np.linalg.norm(found - expected) > 1e-3 * np.linalg.norm(expected):
        sys.exit("the complete file differs from the measured model; try another --int8-mode")


def test(folder: Path) -> None:
    file = folder / "export.onnx"
    write_outputs(load(file), read_images(folder / "test.f32", onnx.load(file)), file.with_suffix(".f32"))


def exit_without(folder: str) -> None:
    """The folder disappears when the coordinator is killed."""
    while os.path.exists(folder):
        time.sleep(0.2)
    os._exit(1)


def main() -> None:
    # The quantiser writes copies of the model.
    tempfile.tempdir = sys.argv[1]
    threading.Thread(target=exit_without, args=[sys.argv[1]], daemon=True).start()
    match sys.argv[1:]:
        case [_, "check"]:
            check()
        case [folder, "measure", mode]:
            measure(Path(folder), mode)
        case [folder, "insert", mode]:
            insert(Path(folder), mode)
        case [folder, "test"]:
            test(Path(folder))
        case _:
            sys.exit("the package and the coordinator are of different versions")


if __name__ == "__main__":
    main()
