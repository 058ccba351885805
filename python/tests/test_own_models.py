"""A module trains, and its weights come back to PyTorch and ONNX."""

import copy
import itertools
import os

import numpy
import onnxruntime
import pandas
import pytest
import torch
import wrappers
import zoo
from PIL import Image
from safetensors.torch import load_file
from support import TINY

import finetune_rs as ft
from finetune_rs.exporter import Classifier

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


@pytest.mark.filterwarnings("ignore:the module's code changes the output", "ignore:the layers from")
def test_a_wrapped_model_with_new_layers_and_a_range_agrees_everywhere(photos, capsys):
    torch.manual_seed(0)
    net = wrappers.Net(1, lambda logits: 5 + 55 * logits.sigmoid())
    net.body, net.pretrained_cfg = wrappers.pretrained(net.body), {key: SETTINGS[key] for key in ("mean", "std")}
    net.fc = torch.nn.Sequential(torch.nn.Linear(wrappers.FEATURES, 16), torch.nn.ReLU(), torch.nn.Linear(16, 1))
    frame = pandas.DataFrame({"path": sorted(photos.glob("*/*")), "age": numpy.linspace(20, 40, 36)})
    settings = SETTINGS | {"mean": None, "std": None, "workers": 1, "recipe": "probe", "task": "regression"}
    with ft.train(frame, model=wrappers.Wrapper(net), **settings) as run:
        printed, value = capsys.readouterr().out, pytest.approx(run.predict(PIXELS).values["age"], abs=1e-3)
        assert "mean and std: from the timm model `net`" in printed
        assert f"the head `net.fc.0` on {wrappers.FEATURES} features" in printed
        assert run.torch_model()(INPUT).item() == value
        session = onnxruntime.InferenceSession(run.export("model.onnx"))
        assert session.run(["values"], {"images": PIXELS[None]})[0].item() == value
    again = ft.train(frame, model=wrappers.Wrapper(net), pretrained=run, **settings)
    assert again.torch_model().net.fc[0].out_features == 1


def test_a_channels_last_map_agrees_with_predict(photos):
    torch.manual_seed(0)
    module = torch.nn.Sequential(torch.nn.Conv2d(3, 16, 12, 12), zoo.Apply(lambda x: [x.tanh().permute(0, 2, 3, 1)]))
    with ft.train(photos, model=module, **SETTINGS | {"workers": 1}) as run:
        model = run.torch_model()
        assert model.head.in_features == 16
        assert model(INPUT).softmax(1)[0].tolist() == probabilities(run, uncalibrated=True)


TASKS = ["multi-label", "regression", "single-label"]
# Each ending meets another wrapper and another task. test_endings.py has all combinations, but without a run.
COMBINATIONS = list(
    zip(reversed(wrappers.ENDINGS), itertools.cycle(reversed(wrappers.WRAPPERS)), itertools.cycle(TASKS))
)


@pytest.mark.filterwarnings("ignore:the module's code changes the output")
@pytest.mark.parametrize(("ending", "wrapper", "task"), COMBINATIONS if os.getenv("SLOW_TESTS") else COMBINATIONS[:1])
def test_torch_model_and_onnx_agree_with_predict(photos, ending, wrapper, task):
    torch.manual_seed(0)
    wrap, unwrap = wrappers.WRAPPERS[wrapper]
    paths = sorted(photos.glob("*/*"))
    labels = numpy.linspace(20, 40, len(paths)) if task == "regression" else [path.parent.name for path in paths]
    module = wrap(wrappers.Net(*copy.deepcopy(wrappers.ENDINGS[ending])))
    frame = pandas.DataFrame({"path": paths, "label": labels})
    with ft.train(frame, model=module, task=task, **SETTINGS | {"workers": 1}) as run:
        name = "values" if task == "regression" else "probabilities"

        def predicted(**options):
            return pytest.approx([getattr(run.predict(PIXELS, **options), name)[key] for key in run.classes], abs=1e-3)

        session = onnxruntime.InferenceSession(run.export("model.onnx"))
        assert session.run([name], {"images": PIXELS[None]})[0][0].tolist() == predicted()
        model = run.torch_model()
        output = (model(INPUT) if isinstance(model, Classifier) else unwrap(model(INPUT))).flatten()
        if ending in wrappers.KEPT[task]:
            output = output.exp() if ending == "log softmax" else output
        elif task != "regression":
            output = output.softmax(0) if task == "single-label" else output.sigmoid()
        assert output.tolist() == predicted(uncalibrated=task == "single-label")


def test_a_network_for_small_images_trains_its_new_first_layer_at_32_pixels(photos, capsys):
    torch.manual_seed(0)
    module = wrappers.pretrained(zoo.Residual())
    module.stem[0].reset_parameters()
    settings = SETTINGS | {"image_size": 32, "workers": 1, "recipe": "auto", "effort": "quick"}
    with pytest.warns(UserWarning, match="look untrained"):
        run = ft.train(photos, model=module, **settings)
    assert "warning: the pretrained model has layers that look untrained (`stem.0`)" in capsys.readouterr().out
    trained = run.torch_model()
    assert not torch.equal(trained.stem[0].weight, module.stem[0].weight)
    assert not torch.equal(trained.stem[1].running_mean, module.stem[1].running_mean)
