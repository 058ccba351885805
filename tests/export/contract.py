"""Gives the same awkward images to training, `predict`, `evaluate`, `check --images`, the ONNX examples and the page.

Each must treat an awkward file like its twin: an opaque 8-bit PNG of the pixels that the run's settings call for.
"""

import contextlib
import json
import os
import re
import unittest
from pathlib import Path
from typing import Any, ClassVar

import awkward
import numpy as np
import shown
from families import randomize
from PIL import Image
from safetensors import safe_open
from safetensors.numpy import load_file, save_file
from tools import ROOT, run
from tools.coordinator import Run, RunTest, lines

IMAGES = awkward.images()
SETTINGS = "exif_orientation", "transparency", "bit_depth"
FLAGS = (
    "--model=tiny", "--pretrained=none", "--epochs=1", "--image-size=40", "--workers=1", "--global-batch=16",
    "--precision=fp32", "--device=cpu", "--threads-per-worker=1", "--no-tensorboard", "--metrics-linger=0",
)
BROWSER = unittest.skipUnless("PAGE_TEST_MODULES" in os.environ, "needs node, npm and chromium, which are not installed")
# The allowed difference of a probability. A canvas rounds translucent pixels, and the page resizes in floating point.
TOLERANCE = 2e-3


class NewRun(RunTest):
    """A run with the default settings, which scales each 16-bit image by itself, because it has trained on none."""

    flags: tuple[str, ...] = ()
    trains_on_deep = False
    expected: ClassVar = {"exif_orientation": "apply", "transparency": "auto", "bit_depth": "auto"}
    root: Path
    run_dir: Path
    classes: list[str]
    probabilities: dict[str, list[float]]

    @staticmethod
    def twin(image: awkward.Awkward) -> np.ndarray:
        return image.shown

    @classmethod
    def setUpClass(cls) -> None:
        cls.root = cls.folder / cls.__name__
        for kind in "awkward", "twins":
            for part in "train", "val":
                cls.write(cls.root / kind / part, kind)
            with Run(cls.programs, cls.root / f"run-{kind}", f"--data={kind}", *FLAGS, *cls.flags) as training:
                training.ends()
        # Random weights react to every pixel, and the page quantises them without loss.
        cls.run_dir = cls.root / "run-random"
        run("cp", "-r", cls.root / "run-awkward", cls.run_dir)
        cls.classes = randomize(cls.run_dir / "best.safetensors", 1.0)
        cls.age(cls.run_dir / "best.safetensors")
        cls.probabilities = cls.predict("twins")

    @classmethod
    def age(cls, weights: Path) -> None:
        """Edits the metadata of the weights."""

    @classmethod
    def write(cls, folder: Path, kind: str) -> None:
        for number, (name, image) in enumerate(IMAGES.items()):
            if image.is_deep and folder.name == "train" and not cls.trains_on_deep:
                continue
            path = folder / "ab"[number % 2] / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(image.file if kind == "awkward" else awkward.saved(Image.fromarray(cls.twin(image)), "png"))

    @classmethod
    def coordinator(cls, *arguments: str | Path) -> str:
        return run(cls.programs / "coordinator", *arguments, cwd=cls.root)

    @classmethod
    def predict(cls, kind: str) -> dict[str, list[float]]:
        found = {}
        for line in cls.coordinator("predict", cls.run_dir, "--json", f"{kind}/val").splitlines():
            answer = json.loads(line)
            by_class = dict(zip(answer["classes"], answer["probabilities"], strict=True))
            found[Path(answer["path"]).name] = [by_class[name] for name in cls.classes]
        return found

    def paths(self, kind: str = "awkward") -> list[Path]:
        return sorted(self.root.glob(f"{kind}/val/*/*"))

    def test_the_weights_name_the_settings(self) -> None:
        with safe_open(self.root / "run-awkward/best.safetensors", "numpy") as file:
            metadata = file.metadata()
        self.assertEqual({key: metadata[key] for key in SETTINGS}, self.expected)
        self.assertEqual(json.loads(metadata["mean"]), [0.485, 0.456, 0.406])

    def test_training(self) -> None:
        found, expected = (load_file(self.root / f"run-{kind}/best.safetensors") for kind in ("awkward", "twins"))
        for name, tensor in expected.items():
            np.testing.assert_array_equal(found[name], tensor, name)

    def test_predict(self) -> None:
        self.assertEqual(self.predict("awkward"), self.probabilities)
        self.assertEqual(self.probabilities.keys(), IMAGES.keys())
        # Otherwise the comparisons of probabilities could not fail.
        self.assertGreater(np.std([first for first, _ in self.probabilities.values()]), 5 * TOLERANCE)

    def test_evaluate(self) -> None:
        (epoch,) = lines(self.root / "run-twins/metrics.jsonl")
        self.assertIn(f"{epoch['validation_loss']:.4f}", self.coordinator("evaluate", "run-awkward"))

    def test_check(self) -> None:
        def findings(kind: str) -> str:
            flags = f"--data={kind}", *FLAGS, *self.flags, f"--pretrained={self.run_dir}"
            said = self.coordinator("check", "--images", *flags)
            section = said[said.index("\nimage analysis") : said.index("\nsettings that differ")]
            return re.sub(r"awkward|twins|images in .*", "", section)

        self.assertEqual(findings("awkward"), findings("twins"))

    def test_onnx_examples(self) -> None:
        self.coordinator("export", self.run_dir, "--output=model.onnx")
        example = shown.ONNX_EXAMPLE
        self.assertIn(example, shown.snippets((self.run_dir / "model-card.md").read_text()))
        self.assertIn(f"python3 -c '{example}", self.coordinator("export", "--help"))
        (self.root / "image.jpg").write_bytes(IMAGES["turned-6.jpg"].file)
        names: dict[str, Any] = {}
        with contextlib.chdir(self.root):
            exec(example, names)  # noqa: S102
        np.testing.assert_allclose(names["probabilities"][0], self.probabilities["turned-6.jpg"], atol=TOLERANCE)
        metadata = names["model"].get_modelmeta().custom_metadata_map
        for path in self.paths():
            if path.name == "colour-12.png" and self.expected["bit_depth"] == "auto":
                self.assertRaisesRegex(ValueError, "use coordinator predict", names["load_image"], path, metadata)
            else:
                np.testing.assert_array_equal(names["load_image"](path, metadata), self.twin(IMAGES[path.name]), path.name)

    @BROWSER
    def test_page(self) -> None:
        self.coordinator("export", self.run_dir, "--output=page.html")
        paths = [path for path in self.paths() if path.suffix not in (".tif", ".pgm")]
        answers = json.loads(run("node", ROOT / "tests/export/page.mjs", self.root / "page.html", *paths))
        for path, (name, probability, text) in zip(paths, answers, strict=True):
            with self.subTest(path.name):
                is_lost = self.expected["transparency"] == "ignore" and path.name in ("alpha.webp", "alpha-palette.gif")
                self.assertEqual("the result may be wrong" in text, is_lost)
                self.assertIn("too small for a class activation map", text)
                if not is_lost:
                    expected = self.probabilities[path.name][self.classes.index(name)]
                    self.assertAlmostEqual(probability, expected, delta=TOLERANCE)


class DeepRun(NewRun):
    """A run with the default settings, whose brightest training images need all 16 bits."""

    trains_on_deep = True
    expected: ClassVar = {"exif_orientation": "apply", "transparency": "auto", "bit_depth": "16"}

    @staticmethod
    def twin(image: awkward.Awkward) -> np.ndarray:
        return image.stored if image.is_deep else image.shown


class StoredRun(NewRun):
    """A run of `--recipe notebook`, whose weights then lose the keys that older versions did not write."""

    flags = ("--recipe=notebook",)
    trains_on_deep = True
    expected: ClassVar = {"exif_orientation": "ignore", "transparency": "ignore", "bit_depth": "16"}

    @staticmethod
    def twin(image: awkward.Awkward) -> np.ndarray:
        return image.stored

    @classmethod
    def age(cls, weights: Path) -> None:
        with safe_open(weights, "numpy") as file:
            metadata = file.metadata()
        for key in *SETTINGS, "mean", "std", "interpolation":
            del metadata[key]
        save_file(load_file(weights), weights, metadata)
