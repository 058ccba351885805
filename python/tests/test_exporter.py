"""The worker computes what the eager module does, or else the exporter refuses the module."""

import copy
import json
import math
import shutil
import sys
from pathlib import Path

import pandas
import pytest
import timm
import torch
import zoo
from PIL import Image
from support import TINY

import finetune_rs as ft
from finetune_rs.exporter.backbone import Backbone
from finetune_rs.models import metadata

sys.path.append(str(Path(__file__).parents[2] / "benchmarks/own-models"))
from parity import compare

FILE = Path("model.safetensors")
MODELS = {
    "residual": zoo.Residual,
    "transformer": zoo.Transformer,
    "quirky": zoo.Quirky,
    "vit": lambda: timm.create_model("test_vit", img_size=zoo.SIZE, patch_size=12, depth=2),
    "efficientnet": lambda: timm.create_model("test_efficientnet"),
    "standardized": lambda: torch.nn.Sequential(timm.layers.ScaledStdConv2d(3, 8, 3), torch.nn.Tanh()),
    "strided": lambda: torch.nn.Sequential(
        torch.nn.Conv2d(3, 4, 1, stride=2), torch.nn.Conv2d(4, 64, 1, stride=(2, 1)), torch.nn.Tanh()
    ),
}


@pytest.fixture(autouse=True)
def seed():
    torch.manual_seed(0)


def agrees(module, bf16=False):
    return compare(module, FILE, zoo.SIZE, Path(shutil.which("worker")).parent, bf16)


@pytest.mark.parametrize("name", MODELS)
def test_logits_gradients_and_statistics_equal_those_of_eager(name):
    module = MODELS[name]()
    before = copy.deepcopy(module.state_dict())
    ft.export_model(module, FILE, image_size=zoo.SIZE)
    torch.testing.assert_close(module.state_dict(), before, rtol=0, atol=0)
    is_equal, errors = agrees(module)
    assert is_equal, errors
    assert "autocast_error" not in metadata(FILE)["architecture"]


def test_the_comparison_notices_another_epsilon():
    module = zoo.Residual()
    ft.export_model(module, FILE, image_size=zoo.SIZE)
    assert agrees(module, bf16=True)[0]
    module.blocks[1].norm.eps = 1e-5
    assert not agrees(module)[0] and not agrees(module, bf16=True)[0]


def test_stages_follow_the_modules_and_keep_tied_weights_together():
    ft.export_model(zoo.Quirky(), FILE, image_size=zoo.SIZE)
    architecture = json.loads(metadata(FILE)["architecture"])
    assert [stage["name"] for stage in architecture["stages"]] == ["conv", "depthwise", "hidden", "first"]
    assert (architecture["classifier"], architecture["resizable"]) == ("out", False)


@pytest.mark.filterwarnings("ignore:the pretrained model has layers")
def test_one_step_of_training_makes_weights_count_as_pretrained():
    module = zoo.Residual()
    torch.nn.init.normal_(module.stem[1].weight, 1, 0.02)
    torch.nn.init.normal_(module.fc.bias)
    for expected in ("false", "true"):
        ft.export_model(module, FILE, image_size=zoo.SIZE)
        assert metadata(FILE)["pretrained"] == expected
        module(torch.randn(2, 3, zoo.SIZE, zoo.SIZE)).square().sum().backward()
        torch.optim.SGD(module.parameters(), 0.1).step()


@pytest.mark.parametrize(
    ("ending", "classes", "name"),
    [
        (lambda fc, x: fc(x) / 2, 5, "fc"),
        (lambda fc, x: fc(x).squeeze(1), 1, "fc"),
        (lambda fc, x: sum(fc(x) for _ in range(3)) / 3, 5, "fc"),
        (lambda fc, x: (x, fc(x)), 5, "fc"),
        (lambda fc, x: {"features": x, "scores": fc(x).sigmoid()}, 5, "fc"),
        (lambda fc, x: fc(x).relu(), 5, None),
        (lambda fc, x: fc(fc(x)), 3, None),
    ],
)
def test_the_classifier_is_found_behind_the_usual_endings(ending, classes, name):
    class Model(torch.nn.ModuleDict):
        def forward(self, x):
            return ending(self.fc, x.mean((2, 3)))

    assert Backbone(Model({"fc": torch.nn.Linear(3, classes)}), torch.randn(2, 3, 1, 1)).cut.layer == name


def test_a_region_that_turns_autocast_on_is_dropped_with_a_warning():
    with pytest.warns(UserWarning, match="regions that turn torch.autocast on are ignored") as caught:
        ft.export_model(zoo.around(torch.autocast("cpu")(torch.tanh)), FILE, image_size=zoo.SIZE)
    assert json.loads(metadata(FILE)["warnings"]) == [str(caught[-1].message)]


def beyond_fp16(x):
    """Like the linear attention of EfficientViT, it divides products that only float32 can hold."""
    large = 30 * (x.relu() + 1)
    products = large @ large @ large
    return x * products / products.mean(3, keepdim=True)


def test_a_region_without_autocast_stays_in_float32_and_an_overflow_names_the_remedy(photos, capsys):
    settings = TINY | {"precision": "fp16", "batch_size": 16}
    with pytest.raises(ft.CommandError) as caught:
        ft.train(photos, **settings | {"model": zoo.around(beyond_fp16)})
    assert caught.value.exit_code == 10
    assert "first try --precision fp32" in capsys.readouterr().out
    module = torch.nn.Sequential(
        zoo.around(torch.autocast("cuda", enabled=False)(beyond_fp16)), torch.nn.Conv2d(4, 4, 1)
    )
    assert math.isfinite(ft.train(photos, **settings | {"model": module}).history[0]["train_loss"])


class OverflowsOnWhite(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.conv, self.norm = torch.nn.Conv2d(3, 8, 8, 8), torch.nn.BatchNorm2d(8)

    def forward(self, x):
        is_white = x.amin((1, 2, 3), keepdim=True) > 2
        return self.norm(self.conv(x * (1 + 1e6 * is_white)))


def test_an_image_that_overflows_in_fp16_costs_only_its_step(photos, capsys):
    Image.new("RGB", (48, 48), "white").save("white.png")
    rows = [(path, path.parent.name, "val" if path.stem == "0" else "train") for path in sorted(photos.glob("*/*"))]
    frame = pandas.DataFrame([*rows, ("white.png", "red", "train")], columns=["path", "label", "split"])
    run = ft.train(frame, **TINY | {"model": OverflowsOnWhite(), "precision": "fp16", "epochs": 2})
    assert "epoch 2 skipped" in capsys.readouterr().out
    assert all(math.isfinite(epoch["train_loss"] + epoch["validation_loss"]) for epoch in run.history)


def test_a_model_that_fails_under_autocast_trains_in_fp32_unless_told_otherwise(photos, capsys):
    module = zoo.around(lambda x: torch.lerp(x, torch.ones(x.shape, dtype=x.dtype), x.sigmoid()))
    ft.train(photos, **TINY | {"model": module, "precision": None})
    assert "precision: fp32, as the model fails in mixed precision (" in capsys.readouterr().out
    with pytest.raises(ft.CommandError, match='does not support bf16, pass precision="fp32"'):
        ft.train(photos, **TINY | {"model": module, "precision": "bf16"})


def assigned(x):
    x = x * 2
    x[x < 0] = 0
    x[x.mean((2, 3)) > 0.3] = 2.5
    x[:, 0][x[:, 1] > 1] = -1
    return x


def with_dtypes(x):
    lowest, (values, indices) = torch.finfo(x.dtype).min, x.topk(2, 3)
    masked = [x.masked_fill(x > 1, lowest), torch.where(x > 1, lowest, x), x.clamp(min=lowest)]
    masked.append(x.where(x < 1, torch.full_like(x, lowest)))
    return sum(of.softmax(3) for of in masked) * x + torch.zeros(x.shape, dtype=x.dtype).scatter(3, indices, values)


def test_a_number_that_is_assigned_through_a_mask_needs_no_index():
    ft.export_model(zoo.around(assigned), FILE, image_size=8)
    assert "index_put" not in metadata(FILE)["architecture"]


@pytest.mark.parametrize("precision", ["bf16", "fp16"])
def test_code_that_reads_a_dtype_trains_in_mixed_precision(photos, precision):
    module = zoo.around(lambda x: assigned(with_dtypes(x)))
    run = ft.train(photos, **TINY | {"model": module, "precision": precision, "batch_size": 16})
    assert math.isfinite(run.history[0]["train_loss"])


def test_an_infinite_buffer_is_refused_because_no_worker_would_load_it():
    module = zoo.Residual()
    module.register_buffer("bound", torch.tensor(torch.inf))
    with pytest.raises(ft.ExportError, match="`bound` holds values that are infinite"):
        ft.export_model(module, FILE, image_size=zoo.SIZE)


@pytest.mark.parametrize("cause", zoo.REFUSED)
def test_a_model_that_export_would_change_is_refused_in_one_line(cause, capfd):
    with pytest.raises(ft.ExportError, match=cause) as error:
        ft.export_model(zoo.around(zoo.REFUSED[cause]), FILE, image_size=zoo.SIZE)
    assert "\n" not in str(error.value)
    assert capfd.readouterr().err == "" and not FILE.exists()
