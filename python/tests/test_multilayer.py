"""`head="multilayer"`: the exports and the model card's lines must agree with `predict`."""

import re
import runpy

import numpy as np
import onnxruntime
import pytest
import timm
import torch
from PIL import Image
from safetensors.torch import save_file
from support import COLOURS

import finetune_rs as ft

# Neither side of a feature map is a multiple of the grid's, and the last ones are smaller than it.
SIZE = (42, 70)
SETTINGS = {"head": "multilayer", "recipe": "probe", "image_size": SIZE, "device": "cpu", "threads_per_worker": 1}
MEAN, STD = np.float32([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]])


def train(photos, model):
    torch.manual_seed(0)
    sized = {"img_size": SIZE, "init_values": 0.5} if "vit" in model else {}
    save_file(timm.create_model(model, **sized).state_dict(), "weights.safetensors", {"image_size": "42x70"})
    return ft.train(photos, model=model, pretrained="weights.safetensors", **SETTINGS)


def images():
    """Returns mixtures of the colours, on which the head is not certain."""
    random = np.random.default_rng(0)
    return np.uint8(random.integers(64, 192, (4, 1, 1, 3)) + random.integers(-40, 40, (4, *SIZE, 3)))


def predicted(run, pixels):
    answers = run.predict([Image.fromarray(image) for image in pixels], top=len(COLOURS))
    return np.array([[answer.probabilities[name] for name in sorted(COLOURS)] for answer in answers])


def exported(run, pixels, name, **options):
    session = onnxruntime.InferenceSession(run.export(name, **options))
    return session.run(["probabilities"], {"images": pixels})[0]


@pytest.mark.parametrize("model", ["resnet18", "vit_small_patch14_dinov2"])
def test_the_onnx_file_and_the_model_card_agree_with_predict(photos, model, monkeypatch, tmp_path):
    pixels = images()
    with train(photos, model) as run:
        expected = predicted(run, pixels)
        assert np.ptp(expected, axis=0).max() > 0.1
        np.testing.assert_allclose(exported(run, pixels, "model.onnx"), expected, atol=2e-3)
        np.testing.assert_allclose(exported(run, pixels, "half.onnx", half=True), expected, atol=0.05)
        with pytest.raises(ft.ExportError, match="model-card.md has the lines"):
            run.torch_model()
        monkeypatch.chdir(run.path)
        script = tmp_path / "load.py"
        script.write_text(re.search(r"```python\n(.*?)```", (run.path / "model-card.md").read_text(), re.DOTALL)[1])
        lines = runpy.run_path(str(script))
        batch = torch.from_numpy((np.float32(pixels) / 255 - MEAN) / STD).permute(0, 3, 1, 2)
        temperature = float(ft.models.metadata(run.path / "best.safetensors").get("temperature", 1))
        with torch.no_grad():
            np.testing.assert_allclose((lines["model"](batch) / temperature).softmax(1), expected, atol=2e-3)
            features, _ = run.embed([Image.fromarray(image) for image in pixels])
            np.testing.assert_allclose(features, lines["backbone"](batch), atol=1e-3)
