"""Compares `coordinator predict` with other programs, for one model of each family.

`make export-test` runs the class Exports, which checks the ONNX file and the HTML page. `make timm-test` runs the
class Timm, which loads the run directory in timm. `make litert-test` runs the class LiteRT.
"""

import json
import os
import sys
import unittest
from dataclasses import dataclass
from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from PIL import Image  # type: ignore[import-not-found]
from safetensors import safe_open  # type: ignore[import-not-found]
from safetensors.numpy import save_file  # type: ignore[import-not-found]
from tools import ROOT, run
from tools.coordinator import Run, RunTest

# Each model has a gain for its random weights, with which activations neither vanish nor explode. BatchNorm cannot
# correct their scale, because it uses fixed statistics in inference.
GAINS = {"convnext_tiny": 1.0, "mobilenetv3_large_100": 1.2, "efficientnet_b0": 1.44, "vit_small_patch14_dinov2": 1.0}
# To save time, some tests take these two models, which together have every kind of layer of the four.
ALL_LAYERS = "mobilenetv3_large_100", "vit_small_patch14_dinov2"
# This is a multiple of the ViT's patch size, and gives the convolutional networks feature maps of odd sizes.
SIZE = 70
TEMPERATURE = 1.5
# The largest allowed difference between log-probabilities, in float32 and with --half.
TOLERANCE, HALF_TOLERANCE = 1e-4, 2e-2
FLAGS = (
    "--data=demo", "--pretrained=none", "--epochs=1", "--limit-per-class=2", "--validation-fraction=0.5",
    "--precision=fp32", "--device=cpu", "--threads-per-worker=1", "--no-tensorboard",
    "--optimizer=sgd", "--momentum=0",  # Without optimizer state, the checkpoint is a third of the size.
)


def random_tensor(name: str, shape: tuple[int, ...], gain: float, rng: np.random.Generator) -> np.ndarray:
    """Returns values with which every layer affects the output.

    A freshly initialized network would hide faults: its layer scales are about 0, and its biases are 0. Each row of
    a weight consists of multiples of 1/127 of its largest element. The page's int8 quantization is then lossless,
    so the page can be held to the same tolerance as the other programs.
    """
    if name.endswith("weight") and len(shape) > 1:
        rows = rng.integers(-127, 128, (shape[0], int(np.prod(shape[1:]))), np.int8)
        rows[:, 0] = rng.choice([-127, 127], shape[0])
        return rows.reshape(shape) * np.float32(gain / 127 * (3 / rows.shape[1]) ** 0.5)
    if name.endswith(("weight", "gamma", "running_var")):
        return rng.uniform(0.7, 1.3, shape).astype(np.float32)
    return rng.normal(0, 0.1, shape).astype(np.float32)


def randomize(path: Path, gain: float) -> list[str]:
    """Replaces the values in a weights file, and returns its classes. The run's names and shapes are kept."""
    rng = np.random.default_rng(0)
    with safe_open(path, "numpy") as file:
        metadata = file.metadata() | {"temperature": str(TEMPERATURE)}
        tensors = {name: file.get_tensor(name) for name in sorted(file.keys())}
    for name, tensor in tensors.items():
        if tensor.dtype == np.float32:
            tensors[name] = random_tensor(name, tensor.shape, gain, rng)
    save_file(tensors, path, metadata)
    classes: list[str] = json.loads(metadata["classes"])
    return classes


def random_images(height: int, width: int) -> np.ndarray:
    """Returns uint8 images [N, H, W, 3] that need no resizing, each with colored blobs of another size."""
    rng = np.random.default_rng(1)
    grids = [rng.integers(0, 256, (side, side, 3), np.uint8) for side in (2, 6, 24)]
    return np.stack([Image.fromarray(grid).resize((width, height), Image.Resampling.BICUBIC) for grid in grids])


@dataclass
class Case:
    """A run directory, and the probabilities [N, classes] that `coordinator predict` gives for the images."""

    directory: Path
    classes: list[str]
    probabilities: np.ndarray


class FamilyTest(RunTest):
    """Trains each model briefly, randomizes its weights, and records its predictions."""

    height, width = SIZE, SIZE
    models: tuple[str, ...] = tuple(GAINS)
    pixels: np.ndarray
    images: list[Path]
    cases: dict[str, Case]

    @classmethod
    def setUpClass(cls) -> None:
        folder = cls.folder / cls.__name__
        folder.mkdir()
        cls.pixels = random_images(cls.height, cls.width)
        cls.images = [folder / f"{index}.png" for index in range(len(cls.pixels))]
        for pixels, path in zip(cls.pixels, cls.images, strict=True):
            Image.fromarray(pixels).save(path)
        cls.cases = {model: cls.prepare(model, folder / model) for model in cls.models}

    @classmethod
    def prepare(cls, model: str, directory: Path) -> Case:
        size = f"--image-size={cls.height}x{cls.width}"
        with Run(cls.programs, directory, f"--model={model}", size, *FLAGS) as training:
            training.ends()
        classes = randomize(directory / "best.safetensors", GAINS[model])
        flags = "--json", f"--top={len(classes)}", "--device=cpu"
        output = run(cls.programs / "coordinator", "predict", directory, *flags, *cls.images)
        answers = [json.loads(line) for line in output.splitlines()]
        by_class = [dict(zip(answer["classes"], answer["probabilities"], strict=True)) for answer in answers]
        return Case(directory, classes, np.array([[row[name] for name in classes] for row in by_class]))

    def assert_close(self, what: str, found: np.ndarray, expected: np.ndarray, tolerance: float = TOLERANCE) -> None:
        self.assertEqual(found.shape, expected.shape)
        difference = log_difference(found, expected)
        print(f"  {what}: log-probabilities differ by {difference:.1e}, allowed {tolerance}")
        self.assertLess(difference, tolerance)


def log_difference(one: np.ndarray, other: np.ndarray) -> float:
    """Returns the largest difference between the logarithms of two arrays of probabilities."""
    return float(np.abs(np.log(one) - np.log(other)).max())


class Exports(FamilyTest):
    """The exported files agree with `coordinator predict`."""

    def export(self, case: Case, name: str, *flags: str) -> Path:
        output = case.directory / name
        run(self.programs / "coordinator", "export", case.directory, f"--output={output}", *flags)
        return output

    def test_predictions_depend_on_the_image(self) -> None:
        """A network that ignores its input would pass the other tests with any fault in its early layers."""
        for model, case in self.cases.items():
            with self.subTest(model):
                self.assertGreater(log_difference(case.probabilities[0], case.probabilities[1]), 5 * HALF_TOLERANCE)

    def check_onnx(self, model: str, name: str, tolerance: float, *flags: str) -> None:
        import onnxruntime  # type: ignore[import-not-found]

        case, options = self.cases[model], onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        path = self.export(case, name, *flags)
        session = onnxruntime.InferenceSession(path, options, providers=["CPUExecutionProvider"])
        found, names = session.run(["probabilities", "class"], {"images": self.pixels})
        self.assert_close(f"{model}, {name}", found, case.probabilities, tolerance)
        self.assertEqual(list(names), [case.classes[label] for label in found.argmax(1)])

    def test_onnx(self) -> None:
        for model in self.cases:
            with self.subTest(model):
                self.check_onnx(model, "model.onnx", TOLERANCE)

    def test_onnx_in_half_precision(self) -> None:
        for model in ALL_LAYERS:
            with self.subTest(model):
                self.check_onnx(model, "half.onnx", HALF_TOLERANCE, "--half")

    @unittest.skipUnless("PAGE_TEST_MODULES" in os.environ, "needs node, npm and chromium, which are not installed")
    def test_html(self) -> None:
        for model in self.cases if os.environ.get("SLOW_TESTS") else ALL_LAYERS:
            with self.subTest(model):
                case = self.cases[model]
                page = self.export(case, "model.html")
                answers = json.loads(run("node", ROOT / "tests/export/page.mjs", page, *self.images))
                names, found, _ = zip(*answers, strict=True)
                self.assert_close(f"{model}, model.html", np.array(found), case.probabilities.max(1))
                self.assertEqual(list(names), [case.classes[label] for label in case.probabilities.argmax(1)])


class RectangleExports(Exports):
    """The exported files agree for an input that is wider than it is high."""

    height, width = 42, 98
    models = ALL_LAYERS


class LiteRT(FamilyTest):
    """The conversion of docs/guides/small-models.md agrees with `coordinator predict`."""

    def check(self, model: str, case: Case) -> None:
        from ai_edge_litert.interpreter import Interpreter  # type: ignore[import-not-found]

        file, folder = case.directory / "model.onnx", case.directory / "litert"
        run(self.programs / "coordinator", "export", case.directory, "--raw", f"--output={file}")
        run(sys.executable, "-m", "onnx2tf", "-i", file, "-o", folder, "-b", "1")
        predict = Interpreter(str(folder / "model_float32.tflite")).get_signature_runner()
        images = ((self.pixels / 255 - [0.485, 0.456, 0.406]) / [0.229, 0.224, 0.225]).astype(np.float32)
        odds = np.exp(np.concatenate([predict(input=image[None])["logits"] for image in images]) / TEMPERATURE)
        self.assert_close(model, odds / odds.sum(1, keepdims=True), case.probabilities)

    def test_float32(self) -> None:
        for model, case in self.cases.items():
            with self.subTest(model):
                self.check(model, case)


class Timm(FamilyTest):
    """timm loads each run directory, and agrees with `coordinator predict`."""

    def check(self, model: str, case: Case) -> None:
        import timm  # type: ignore[import-not-found]
        import torch  # type: ignore[import-not-found]

        torch.set_grad_enabled(False)
        network = timm.create_model(f"local-dir:{case.directory}", pretrained=True).eval()
        transform = timm.data.create_transform(**timm.data.resolve_model_data_config(network))
        batch = torch.stack([transform(Image.fromarray(pixels)) for pixels in self.pixels])

        def probabilities() -> np.ndarray:
            return (network(batch) / TEMPERATURE).softmax(1).numpy()

        self.assert_close(model, probabilities(), case.probabilities)
        # The comparisons in this file must notice a fault in any layer, so zeroing any weight has to fail them.
        for name, weight in network.named_parameters():
            if weight.dim() > 1:
                original = weight.clone()
                weight.zero_()
                self.assertGreater(log_difference(probabilities(), case.probabilities), TOLERANCE, name)
                weight.copy_(original)

    def test_local_dir(self) -> None:
        for model, case in self.cases.items():
            with self.subTest(model):
                self.check(model, case)


if __name__ == "__main__":
    RunTest.main(__doc__)
