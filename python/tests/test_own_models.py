"""A module trains, and its weights come back to PyTorch and ONNX."""

import numpy
import onnxruntime
import pytest
import torch
import zoo
from PIL import Image
from safetensors.torch import load_file
from support import TINY

import finetune_rs as ft

SETTINGS = {key: value for key, value in TINY.items() if key not in ("model", "pretrained")} | {
    "image_size": zoo.SIZE,
    "mean": (0.1, 0.2, 0.3),
    "std": (0.5, 0.5, 0.5),
    "workers": 2,
    "batch_size": 8,
}
PIXELS = numpy.random.default_rng(0).integers(0, 256, (zoo.SIZE, zoo.SIZE, 3), dtype=numpy.uint8)
INPUT = ((torch.tensor(PIXELS) / 255 - torch.tensor(SETTINGS["mean"])) / 0.5).permute(2, 0, 1)[None]


def probabilities(run, **options):
    predicted = run.predict(Image.fromarray(PIXELS), **options)
    return pytest.approx([predicted.probabilities[name] for name in run.classes], abs=1e-4)


@pytest.mark.parametrize(
    ("create", "frozen"), [(zoo.Quirky, "conv,depthwise,hidden"), (lambda: zoo.Transformer(0.1), "none")]
)
def test_the_trained_module_agrees_with_predict(photos, create, frozen):
    torch.manual_seed(0)
    with ft.train(photos, model=create(), freeze=frozen, freeze_batch_norm=True, **SETTINGS) as run:
        for model in (run.torch_model(), ft.Run(run.path).torch_model()):
            assert model(INPUT).softmax(1)[0].tolist() == probabilities(run, uncalibrated=True)


def test_the_state_dict_loads_strictly_and_onnx_agrees_with_predict(photos):
    torch.manual_seed(0)
    module = zoo.Residual(0.2)
    module.fc, initial = torch.nn.Linear(24, 3), module.stem[0].weight.clone()
    with ft.train(photos, model=module, pretrained=False, **SETTINGS) as run:
        module.load_state_dict(load_file(run.path / "best.safetensors"))
        assert not torch.equal(module.stem[0].weight, initial)
        assert module.eval()(INPUT).softmax(1)[0].tolist() == probabilities(run, uncalibrated=True)
        session = onnxruntime.InferenceSession(run.export("model.onnx"))
        assert session.run(["probabilities"], {"images": PIXELS[None]})[0][0].tolist() == probabilities(run)


def test_a_name_of_timm_is_exported_once(photos, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    files = set()
    for _ in range(2):
        run = ft.train(photos, model="timm:test_resnet", pretrained="none", **SETTINGS)
        files |= {file.stat().st_ino for file in tmp_path.glob("finetune/weights/*")}
    assert len(files) == 1
    assert "layer4.0.conv1.weight" in run.torch_model().state_dict()
