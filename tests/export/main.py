#!/usr/bin/env python3
"""Tests `coordinator export`: onnx checks the files, onnxruntime runs them, and the results are those
of torchvision (reference.py), and of the workers of a real run. Tests what else a run leaves for
programs in Python: TensorBoard's files and the model card. `make export-test` runs it;
requirements.txt has the packages.
"""

import functools
import importlib.util
import json
import os
import pathlib
import sys
import unittest

import numpy as np
import onnx
import onnxruntime
import reference
import shown
from contract import DeepRun, NewRun, StoredRun  # noqa: F401 (unittest runs them)
from PIL import Image
from safetensors import safe_open
from safetensors.numpy import load_file, save_file
from tasks import MultiLabel, Regression  # noqa: F401
from tools import ROOT
from tools import run as program
from tools.coordinator import Run, RunTest, lines

Array = np.ndarray

# Allowed differences of logits of a size around 1, and of probabilities. On a CPU of x86, onnxruntime
# computes what is float16 in float32, so that only the weights are rounded.
SINGLE, HALF = 1e-4, 5e-3
# Levels of a byte, and the share of bytes: onnxruntime computes the filter in float32.
LEVELS, SHARE = 1, 1e-3


class Session:
    """An exported model in onnxruntime, after onnx has checked it."""

    def __init__(self, path: pathlib.Path, *also: str) -> None:
        """`also` are values inside the graph that become outputs."""
        model = onnx.load(path)
        onnx.checker.check_model(model, full_check=True)
        self.metadata = {entry.key: entry.value for entry in model.metadata_props}
        model.graph.output.extend(onnx.ValueInfoProto(name=name) for name in also)
        self.session = onnxruntime.InferenceSession(model.SerializeToString(), providers=["CPUExecutionProvider"])

    def __call__(self, output: str, **inputs: Array) -> Array:
        (result,) = self.session.run([output], inputs)
        return result


class ExportTest(RunTest):
    """Exports runs."""

    @classmethod
    def export(cls, run: str, *flags: str) -> pathlib.Path:
        """Exports to a file of its own."""
        output = cls.folder / f"{run}{''.join(flags)}.file"
        program(cls.programs / "coordinator", "export", run, f"--output={output}", "--force", *flags, cwd=cls.folder)
        return output

    @classmethod
    def run_of(cls, name: str, weights: reference.Weights, size: int, **said: str) -> str:
        """A run directory that has these weights."""
        folder = cls.folder / name
        folder.mkdir()
        names = json.dumps([f"class {at}, é" for at in range(len(weights["fc.bias"]))])
        metadata = {"classes": names, "image_size": str(size), "epoch": "3", "validation_loss": "0.25"} | said
        tensors = weights | {"bn1.num_batches_tracked": np.array(7, np.int64)}
        save_file(tensors, folder / "best.safetensors", metadata)
        return name


def images() -> list[Array]:
    """Parts of real images with text, edges and gradients, of many sizes."""
    whole = np.asarray(Image.open(ROOT / "docs/images/predictions.png").convert("RGB"))
    sizes = [(300, 200), (64, 64), (411, 640), (37, 53), (500, 333), (65, 1), (128, 64)]
    return [whole[100 : 100 + height, 60 : 60 + width].copy() for height, width in sizes]


class Weights(ExportTest):
    """Two run directories."""

    images: Array
    recorded: Array
    ten: reference.Weights
    run_of_ten: str
    run_of_many: str

    @classmethod
    def setUpClass(cls) -> None:
        cls.images = (reference.unit("pictures", 4 * 3 * 64 * 64) * 2.0).astype(np.float32).reshape(4, 3, 64, 64)
        cls.recorded = np.array(reference.RECORDED["evaluated"]).reshape(4, 10)
        cls.ten = reference.weights(10)
        cls.run_of_ten = cls.run_of(f"{cls.__name__}-10", cls.ten, 64)
        cls.run_of_many = cls.run_of(f"{cls.__name__}-102", reference.weights(102), 64)

    @classmethod
    @functools.cache
    def network(cls, run: str) -> Session:
        """The network alone, which `Network` compares with torchvision's."""
        return Session(cls.export(run, "--raw"))

    def expected(self, run: str, images: Array, how: str = "squash") -> Array:
        """Its probabilities for images that Pillow resizes."""
        pixels = np.stack([reference.square(one, 64, how) for one in images])
        return reference.softmax(self.network(run)("logits", input=reference.normalised(pixels)))

    def close(self, found: Array, expected: Array, tolerance: float) -> None:
        self.assertEqual(found.shape, expected.shape)
        self.assertEqual(found.dtype, np.float32)
        difference = float(np.abs(found - expected).max())
        print(f"  {self.id().split('.', 1)[1]}: {difference:.1e} of {np.abs(expected).max():.1f}, allowed {tolerance}")
        self.assertLess(difference, tolerance)


class Network(Weights):
    """--raw: normalised tensors in, logits out."""

    def test_logits_are_those_of_torchvision(self) -> None:
        session = self.network(self.run_of_ten)
        self.close(session("logits", input=self.images), self.recorded, SINGLE)
        self.close(session("logits", input=self.images[:1]), self.recorded[:1], SINGLE)

    def test_102_classes_and_other_batches(self) -> None:
        session = self.network(self.run_of_many)
        for batch in 1, 4:
            found = session("logits", input=self.images[:batch])
            self.assertEqual(found.shape, (batch, 102))
            self.close(found[:, :10], self.recorded[:batch], SINGLE)

    def test_half(self) -> None:
        session = Session(self.export(self.run_of_ten, "--raw", "--half"))
        self.close(session("logits", input=self.images), self.recorded, HALF)

    def test_metadata(self) -> None:
        for flags in [], ["--raw"], ["--half"]:
            said = Session(self.export(self.run_of_many, *flags)).metadata
            self.assertEqual(json.loads(said["classes"])[101], "class 101, é")
            self.assertEqual((said["image_size"], said["epoch"]), ("64", "3"))
            np.testing.assert_allclose(json.loads(said["mean"]), reference.MEAN)
            np.testing.assert_allclose(json.loads(said["std"]), reference.DEVIATION)
            self.assertEqual(said["resize"], "squash")

    def test_half_of_the_size(self) -> None:
        whole, half = (self.export(self.run_of_ten, *flags).stat().st_size for flags in ([], ["--half"]))
        self.assertLess(abs(half / whole - 0.5), 0.01)

    def test_safetensors(self) -> None:
        for flags, kind in ([], np.float32), (["--half"], np.float16):
            path = self.export(self.run_of_ten, "--format=safetensors", *flags)
            tensors = load_file(path)
            self.assertEqual(tensors.pop("bn1.num_batches_tracked"), 7)
            self.assertEqual(tensors.keys(), self.ten.keys())
            for name, tensor in tensors.items():
                self.assertEqual(tensor.dtype, kind)
                np.testing.assert_array_equal(tensor, self.ten[name].astype(kind))
            with safe_open(path, "numpy") as file:
                said = file.metadata()
            self.assertEqual((len(json.loads(said["classes"])), said["image_size"]), (10, "64"))
            np.testing.assert_allclose(json.loads(said["std"]), reference.DEVIATION)


class Images(Weights):
    """Preprocessing, probabilities and names inside."""

    def test_images_are_resized_as_pillow_does(self) -> None:
        for how in "squash", "crop", "letterbox":
            run = self.run_of(how, self.ten, 64, resize=how)
            session = Session(self.export(run), "pixels")
            self.assertEqual(session.metadata["resize"], how)
            worst, different, all_bytes = 0, 0, 0
            for image in images():
                found = session("pixels", images=image[None])[0]
                difference = np.abs(found - reference.square(image, 64, how).astype(float))
                worst = max(worst, int(difference.max()))
                different, all_bytes = different + np.count_nonzero(difference), all_bytes + difference.size
            print(f"  {how}: {different} of {all_bytes} bytes differ, by at most {worst}")
            self.assertLessEqual(worst, LEVELS)
            self.assertLess(different, SHARE * all_bytes)

    def test_a_letterbox_rounds_every_half_pixel_as_pillow_does(self) -> None:
        """At 56 pixels, the error of Pillow's float64 decides some exact halves, and the others go to the even side."""
        session = Session(self.export(self.run_of("halves", self.ten, 56, resize="letterbox")), "pixels")
        for short in range(2, 113):
            for shape in (short, 112, 3), (112, short, 3), (short, 113, 3):
                image = np.zeros(shape, np.uint8)
                found = session("pixels", images=image[None])[0]
                self.assertTrue(np.array_equal(found, reference.square(image, 56, "letterbox")), shape)

    def check(self, run: str, tolerance: float, *flags: str) -> None:
        session = Session(self.export(run, *flags))
        names = json.loads(session.metadata["classes"])
        for image in images()[:3]:
            for batch in [image[None], np.stack([image, image[::-1], image[:, ::-1]] + [image] * 2)]:
                expected = self.expected(run, batch)
                self.close(session("probabilities", images=batch), expected, tolerance)
                classes = session("class", images=batch)
                self.assertEqual([names[at] for at in expected.argmax(1)], list(classes))

    def test_probabilities_and_names(self) -> None:
        self.check(self.run_of_ten, SINGLE)
        self.check(self.run_of_many, SINGLE)

    def test_half_probabilities(self) -> None:
        self.check(self.run_of_ten, HALF, "--half")


BROWSER = unittest.skipUnless("PAGE_TEST_MODULES" in os.environ, "needs node, npm and chromium, which are not installed")


class Snippets(Weights):
    """The snippets of docs/reference/export-formats.md and of model cards."""

    @BROWSER
    def test_a_browser_gives_the_same(self) -> None:
        self.check_in_browser("squash", "ort.min.mjs")

    @BROWSER
    def test_the_webgpu_import_runs_a_letterboxing_model(self) -> None:
        """The binary behind `onnxruntime-web/webgpu` has no float64, also where it computes on the CPU."""
        self.check_in_browser("letterbox", "ort.webgpu.min.mjs")

    def check_in_browser(self, how: str, bundle: str) -> None:
        folder = self.folder / f"browser-{how}"
        folder.mkdir()
        self.export(self.run_of(f"for-browser-{how}", self.ten, 64, resize=how)).rename(folder / "model.onnx")
        image = images()[0]
        alpha = np.full(image.shape[:2], 255, np.uint8)
        alpha[:100] = 0
        Image.fromarray(np.dstack([image, alpha])).save(folder / "image.png")
        image[:100] = 255
        card = (ROOT / "coordinator/server/src/observe/model_card/usage.md").read_text()
        snippet = shown.snippets(card, "js")[0].replace("{transparency}", "white")
        (folder / "snippet.js").write_text(snippet.replace("{js_outputs}", "class: names, probabilities"))
        found = json.loads(program("node", ROOT / "tests/export/browser.mjs", folder, folder / "snippet.js", bundle))
        expected = self.expected(self.run_of_ten, image[None], how)
        self.close(np.array([found["probabilities"]], np.float32), expected, SINGLE)
        self.assertEqual(found["name"], f"class {expected.argmax()}, é")

    @BROWSER
    def test_the_page_names_what_a_browser_lacks_and_keeps_only_thumbnails(self) -> None:
        page = self.export(self.run_of("limits", self.ten, 96), "--format=html").rename(self.folder / "limits.html")
        Image.fromarray(images()[0]).resize((2000, 1500)).save(self.folder / "large.jpg")
        found = json.loads(program("node", ROOT / "tests/export/limits.mjs", page, self.folder / "large.jpg"))
        for case, need in ("noScripts", "needs JavaScript"), ("noSimd", "needs WebAssembly with SIMD"):
            self.assertIn(need, found[case])
            self.assertNotIn("Choose", found[case])
            self.assertNotIn(need, found["usual"])
        self.assertIn("brighter regions support the predicted class", found["usual"])
        self.assertEqual(max(found["canvases"]), [384, 288])

    def test_the_snippet_gives_the_classes(self) -> None:
        folder = self.folder / "snippet"
        folder.mkdir()
        self.export(self.run_of_ten).rename(folder / "model.onnx")
        image = images()[0]
        Image.fromarray(image).save(folder / "image.jpg", quality=100, subsampling=0)
        snippet = shown.ONNX_EXAMPLE
        snippet += "print(probabilities.argmax(1)[0], names[0], sep=';')"
        said = program(sys.executable, "-c", snippet, cwd=folder)
        best = self.expected(self.run_of_ten, image[None]).argmax()
        self.assertEqual(said.strip(), f"{best};class {best}, é")

    @unittest.skipUnless(importlib.util.find_spec("torchvision"), "needs torchvision, which is not installed")
    def test_the_snippet_loads_into_torchvision(self) -> None:
        snippet = shown.snippets((ROOT / "docs/reference/export-formats.md").read_text())[0]
        np.save(self.folder / "images.npy", self.images)
        snippet += "import numpy, torch\n"
        snippet += "images = torch.from_numpy(numpy.load('../images.npy'))\n"
        snippet += "numpy.save('../logits.npy', model(images).detach().numpy())\n"
        folder = self.folder / self.run_of_ten
        program(sys.executable, "-c", snippet, cwd=folder)
        self.close(np.load(self.folder / "logits.npy"), self.recorded.astype(np.float32), SINGLE)


class RealRun(ExportTest):
    """A run over the demo set, of one epoch, and resumed for another one."""

    run_dir: pathlib.Path

    @classmethod
    def setUpClass(cls) -> None:
        (cls.folder / "runs").mkdir()
        cls.run_dir = cls.folder / "runs/real"
        flags = ["--data=demo", "--model=resnet18", "--epochs=1", "--limit-per-class=20", "--image-size=40",
                 "--global-batch=16", "--precision=fp32"]  # fmt: skip
        for given, resume in (flags, False), (["--epochs=2"], True):
            with Run(cls.programs, cls.run_dir, *given, resume=resume) as run:
                run.ends()

    def test_tensorboard_shows_what_the_run_recorded(self) -> None:
        shown.check(self, self.run_dir)

    def test_tensorboard_shows_what_is_trained_again_once(self) -> None:
        shown.check_again(self, self.run_dir, self.folder / "again")

    def test_the_card_is_one_of_hugging_face(self) -> None:
        shown.check_card(self, self.run_dir)

    def validation(self) -> list[pathlib.Path]:
        split = json.loads((self.run_dir / "split.json").read_text())
        return [self.run_dir.parent / "data/demo/101_ObjectCategories" / path for path in split["validation"]]

    @BROWSER
    def test_the_page_says_what_predict_says(self) -> None:
        page = self.export("latest", "--format=html").rename(self.folder / "page.html")
        images = self.validation()[:20]
        found = json.loads(program("node", ROOT / "tests/export/page.mjs", page, *images))
        said = program(self.programs / "coordinator", "predict", self.run_dir, "--json", "--top=1", *images)
        expected = [json.loads(line) for line in said.splitlines()]
        self.assertEqual(len(found), len(images))
        same = [found[0] == expected["classes"][0] for found, expected in zip(found, expected)]
        # Weights of 8 bits: where two classes are as probable, the other one may win.
        self.assertGreaterEqual(sum(same), len(images) - 1)
        differences = [abs(found[1] - expected["probabilities"][0]) for found, expected in zip(found, expected)]
        print(f"  {sum(same)} of {len(same)} classes are the same, probabilities differ by up to {max(differences):.3f}")
        self.assertLess(max(differences), 0.05)

    @unittest.skipUnless(importlib.util.find_spec("timm"), "needs timm, which is not installed")
    def test_timm_loads_the_folder(self) -> None:
        import timm
        import torch

        model = timm.create_model(f"local-dir:{self.run_dir}", pretrained=True).eval()
        image = np.asarray(Image.open(self.validation()[0]).convert("RGB"))
        pixels = reference.normalised(reference.square(image, 40)[None])
        expected = Session(self.export("latest", "--raw"))("logits", input=pixels)
        with torch.no_grad():
            found = model(torch.from_numpy(pixels)).numpy()
        np.testing.assert_allclose(found, expected, atol=SINGLE)

    def test_the_model_is_as_good_as_the_run_says(self) -> None:
        session = Session(self.export("latest"))
        run = self.run_dir
        split = json.loads((run / "split.json").read_text())
        epochs = lines(run / "metrics.jsonl")
        said = min(epochs, key=lambda epoch: epoch["validation_loss"])
        temperature = said["calibration"]["temperature"]
        losses, right = [], 0
        for path in self.validation():
            image = np.asarray(Image.open(path).convert("RGB"))
            label = split["classes"].index(path.parent.name)
            # The loss is that of the logits before they are divided.
            powers = session("probabilities", images=image[None])[0].astype(float) ** temperature
            losses.append(-np.log(powers[label] / powers.sum()))
            right += session("class", images=image[None])[0] == split["classes"][label]
        found = float(np.mean(losses))
        print(f"  validation loss {found:.6f}, the run's {said['validation_loss']:.6f}; {right} of {len(losses)} right")
        # Pillow and the workers do not decode every JPEG to the same bytes.
        self.assertAlmostEqual(found, said["validation_loss"], delta=2e-3 * said["validation_loss"])
        self.assertEqual(right / len(losses), said["validation_accuracy"])


if __name__ == "__main__":
    RunTest.main(__doc__)
