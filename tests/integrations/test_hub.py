"""Loads the folder of `export --format hf` with timm and transformers, and compares them with `predict`."""

from pathlib import Path
from typing import Any

import pytest
import safetensors.torch
import timm
import torch
import transformers
from PIL import Image

import finetune_rs as ft

FAMILIES = ["resnet18", "mobilenetv3_large_100", "efficientnet_b0", "convnext_tiny", "vit_small_patch14_dinov2"]


def probe(data: str, model: str, **settings: Any) -> ft.Run:
    torch.manual_seed(0)
    backbone = timm.create_model(model)
    with torch.no_grad():
        # Without statistics, the features of some random networks vanish.
        for _ in range(0 if model.startswith(("vit", "convnext")) else 30):
            backbone(torch.randn(4, 3, 56, 56) + torch.randn(4, 3, 1, 1))
    safetensors.torch.save_file(backbone.state_dict(), "backbone.safetensors")
    return ft.train(data, model=model, pretrained="backbone.safetensors", recipe="probe", image_size=56, **settings)


def scores(image: Path) -> dict[str, float]:
    pipeline = transformers.pipeline("image-classification", model="hub", device="cpu")
    return {row["label"]: row["score"] for row in pipeline(str(image))}


@pytest.mark.parametrize("model", FAMILIES)
def test_both_libraries_give_the_probabilities_of_predict(model: str, photos: list[Path]) -> None:
    with probe("photos", model) as run:
        folder = run.export("hub", format="hf")
        names = sorted(file.name for file in folder.iterdir())
        assert names == ["README.md", "config.json", "inference.py", "model.safetensors"]
        assert "library_name: timm" in (folder / "README.md").read_text()
        loaded = timm.create_model("local-dir:hub", pretrained=True).eval()
        transform = timm.data.create_transform(**timm.data.resolve_model_data_config(loaded))
        for image in photos[::40]:
            expected = pytest.approx(run.predict(image).probabilities, abs=0.01)
            row = loaded(transform(Image.open(image))[None]).softmax(1)[0].tolist()
            assert dict(zip(loaded.pretrained_cfg["label_names"], row, strict=True)) == expected
            assert scores(image) == expected


@pytest.mark.parametrize("task", ["multi-label", "regression"])
def test_transformers_uses_the_activation_of_the_task(task: str, photos: list[Path]) -> None:
    rows = (f"{image},{int('red' in str(image))},{int('blue' not in str(image))}" for image in photos)
    Path("list.csv").write_text("\n".join(["path,red,warm", *rows]))
    with probe("list.csv", "resnet18", task=task, label_column=["red", "warm"]) as run:
        run.export("hub", format="hf")
        prediction = run.predict(photos[0])
        expected = prediction.values if task == "regression" else prediction.probabilities
        assert scores(photos[0]) == pytest.approx(expected, abs=0.01)
