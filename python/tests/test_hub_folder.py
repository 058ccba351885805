"""The example in the card of `export --format hf` gives the answers of `predict`."""

import re
import runpy
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import safetensors.torch
import timm
import torch
from PIL import Image

import finetune_rs as ft


def write_images(kind: str) -> list[Path]:
    """Writes two classes that overlap in brightness, as wide and tall images."""
    random = np.random.default_rng(0)
    for number in range(40):
        levels = random.uniform(0.1, 0.6) + 0.15 * (number % 2) + 0.2 * random.random((5, 7, 4))
        pixels = np.kron(levels, np.ones((random.integers(7, 24), random.integers(7, 16), 1)))
        samples = {
            "16-bit": (16000 * pixels[..., 0]).astype("uint16"),
            "transparent": (255 * pixels).astype("uint8"),
            "colour": (255 * pixels[..., :3]).astype("uint8"),
        }
        folder = Path("images", "ab"[number % 2])
        folder.mkdir(parents=True, exist_ok=True)
        Image.fromarray(samples[kind]).save(folder / f"{number}.png")
    return sorted(Path("images").glob("*/*"))


@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("16-bit", {"resize": "crop", "image_size": "48x64"}),
        ("transparent", {"resize": "letterbox", "image_size": "48x64"}),
        ("colour", {"image_size": 48, "min_recall": "b=0.8"}),
    ],
)
def test_inference_py_agrees_with_predict(kind: str, settings: dict[str, Any]) -> None:
    paths = write_images(kind)
    torch.manual_seed(0)
    backbone = timm.create_model("resnet18", zero_init_last=False)
    safetensors.torch.save_file(backbone.state_dict(), "backbone.safetensors")
    with ft.train("images", pretrained="backbone.safetensors", recipe="probe", workers=1, **settings) as run:
        folder = run.export("hub", format="hf")
        expected = run.predict(paths)
    assert re.search(r"from inference import predict\s+print\(predict\(", (folder / "README.md").read_text())
    predict = runpy.run_path(str(folder / "inference.py"))["predict"]
    for path, prediction in zip(paths, expected, strict=True):
        found = predict(path)
        assert found["probabilities"] == pytest.approx(prediction.probabilities, abs=1e-3), path
        assert found["label"] == prediction.label, path
    assert len({round(prediction.probabilities["b"], 2) for prediction in expected}) > 5
    if kind == "16-bit":
        assert str(run.settings["bit_depth"]) == "14"
