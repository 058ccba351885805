"""Compares the exports of a multi-label and a regression run with `coordinator predict`."""

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import onnxruntime
import reference
from contract import BROWSER, FLAGS
from PIL import Image
from safetensors import safe_open
from tools import ROOT, run
from tools.coordinator import Run, RunTest

NAMES = ["<b>blue", "green", "red"]
LEVELS = np.random.default_rng(0).random((60, 3))
PIXELS = (128 * LEVELS[:, None, None] + np.random.default_rng(1).integers(128, size=(60, 40, 40, 3))).astype(np.uint8)
# The number of images that are compared.
COUNT = 12


class TaskTest(RunTest):
    run_dir: Path
    images: list[Path]
    answers: list[dict[str, Any]]

    @classmethod
    def train(cls, task: str, targets: np.ndarray) -> None:
        root = cls.folder / task
        root.mkdir()
        rows = [["path", "split", *NAMES]]
        for at, (pixels, row) in enumerate(zip(PIXELS, targets)):
            Image.fromarray(pixels).save(root / f"{at}.png")
            # The last column has too few validation images for a prediction interval.
            rows.append([f"{at}.png", "train" if at < 48 else "val", *row[:2], row[2] if at < 54 else ""])
        (root / "list.csv").write_text("".join(",".join(map(str, row)) + "\n" for row in rows))
        cls.run_dir, cls.images = root / "run", [root / f"{at}.png" for at in range(COUNT)]
        flags = [flag.replace("epochs=1", "epochs=4") for flag in FLAGS]
        with Run(cls.programs, cls.run_dir, "--data=list.csv", f"--task={task}", "--label-column=3,4,5", *flags) as training:
            training.ends()
        output = run(cls.programs / "coordinator", "predict", cls.run_dir, "--json", *cls.images)
        cls.answers = [json.loads(line) for line in output.splitlines()]

    def predicted(self, key: str, names: list[str] = NAMES) -> np.ndarray:
        return np.array([[answer[key][name] for name in names] for answer in self.answers])

    def export(self, name: str, *flags: str) -> Path:
        path = self.run_dir.with_name(name)
        output = run(self.programs / "coordinator", "export", self.run_dir, f"--output={path}", "--force", *flags)
        self.assertRegex(output, ", 3 (labels|targets),")
        return path

    def onnx(self, outputs: list[str], *flags: str) -> Any:
        path, pixels = self.export("model.onnx", *flags), PIXELS[:COUNT]
        onnx.checker.check_model(path, full_check=True)
        inputs = {"input": reference.normalised(pixels)} if "--raw" in flags else {"images": pixels}
        return onnxruntime.InferenceSession(path).run(outputs, inputs)

    def stored(self, key: str) -> list[Any]:
        """Returns a statistic of each output from the safetensors export."""
        with safe_open(self.export("model.safetensors", "--half"), "numpy") as file:
            return [output.get(key) for output in json.loads(file.metadata()["outputs"])]

    def page(self) -> tuple[list[str], list[str]]:
        """Returns the heading and the whole text of each answer."""
        answers = json.loads(run("node", ROOT / "tests/export/page.mjs", self.export("model.html"), *self.images))
        self.assertNotRegex(str(answers), "(?i)class|none of these")
        return [answer[0] for answer in answers], [answer[2] for answer in answers]


class MultiLabel(TaskTest):
    @classmethod
    def setUpClass(cls) -> None:
        # The labels are more frequent in the validation set, which moves the thresholds away from 0.5.
        cls.train("multi-label", np.vstack([LEVELS[:48] > 0.6, LEVELS[48:] > 0.25]).astype(int))

    def check(self, probabilities: Any, labels: Any, tolerance: float) -> None:
        expected = self.predicted("probabilities")
        np.testing.assert_allclose(probabilities, expected, atol=tolerance)
        decisions = np.array([[name in answer["labels"] for name in NAMES] for answer in self.answers])
        is_clear = abs(expected - self.stored("threshold")) > tolerance
        np.testing.assert_array_equal(np.array(labels)[is_clear], decisions[is_clear])
        self.assertTrue((decisions != (expected >= 0.5))[is_clear].any(), "the thresholds must matter")

    def test_onnx_agrees_with_predict(self) -> None:
        for flags, tolerance in ([], 1e-4), (["--half"], 5e-3):
            probabilities, labels = self.onnx(["probabilities", "labels"], *flags)
            self.check(probabilities, labels, tolerance)
            probabilities = 1 / (1 + np.exp(-self.onnx(["logits"], "--raw", *flags)[0]))
            self.check(probabilities, probabilities >= self.stored("threshold"), tolerance)

    @BROWSER
    def test_the_page_agrees_with_predict(self) -> None:
        headings, texts = self.page()
        shown = [[re.findall(rf"{name}\s+threshold [\d.]+ %\s+([\d.]+) %", text)[0] for name in NAMES] for text in texts]
        self.check(np.array(shown, float) / 100, [[name in heading for name in NAMES] for heading in headings], 0.01)


class Regression(TaskTest):
    # The first target overflows float16, and the second needs more digits than it has.
    scales = np.array([1e6, 2, -0.01])

    @classmethod
    def setUpClass(cls) -> None:
        cls.train("regression", LEVELS * cls.scales + [0, 2000, 0])

    def check(self, values: Any, intervals: Any, tolerance: float) -> None:
        self.assertLess(abs((values - self.predicted("values")) / self.scales).max(), tolerance)
        self.assertLess(abs((intervals - self.predicted("intervals", NAMES[:2])) / self.scales[:2, None]).max(), tolerance)

    def test_onnx_agrees_with_predict(self) -> None:
        for flags, tolerance in ([], 5e-4), (["--half"], 5e-3):
            values, intervals = self.onnx(["values", "intervals"], *flags)
            self.check(values, intervals[:, :2], tolerance)
            self.assertTrue(np.isnan(intervals[:, 2]).all())
            (values,) = self.onnx(["values"], "--raw", *flags)
            self.check(values, values[:, :2, None] + np.outer(self.stored("margin")[:2], [-1, 1]), tolerance)

    @BROWSER
    def test_the_page_agrees_with_predict(self) -> None:
        row = r"90 % interval: (\S+) to (\S+)\s+(\S+)\s+"
        shown = np.array([re.findall(rf"<b>blue\s+{row}green\s+{row}red\s+(\S+)", text)[0] for text in self.page()[1]], float)
        self.check(shown[:, [2, 5, 6]], shown[:, [[0, 1], [3, 4]]], 0.01)
