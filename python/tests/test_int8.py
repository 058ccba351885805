"""`export --int8`: the printed figures must be those of the written file on the original images."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import onnxruntime
import pandas as pd
import pytest
import torch
import zoo
from PIL import Image
from safetensors import safe_open
from safetensors.numpy import load_file, save_file
from sklearn import metrics
from support import COLOURS, TINY, wait_until

import finetune_rs as ft

LEVELS = np.random.default_rng(0).random((60, 3))
PIXELS = np.uint8(192 * LEVELS[:, None, None] + np.random.default_rng(1).integers(64, size=(60, zoo.SIZE, zoo.SIZE, 3)))
NOISY = LEVELS + np.random.default_rng(2).normal(0, 0.2, LEVELS.shape)
VALIDATION = slice(36, 60)


def train(columns, **settings):
    paths = [f"{number:02}.png" for number in range(len(PIXELS))]
    for path, pixels in zip(paths, PIXELS, strict=True):
        Image.fromarray(pixels).save(path)
    frame = pd.DataFrame(columns).assign(path=paths, split=["train"] * 36 + ["validation"] * 24)
    return ft.train(frame, label_column=list(columns), **TINY | {"image_size": zoo.SIZE, "epochs": 3} | settings)


def export(run, capsys, **options):
    """Returns the metric that is reported for the file, whether or not it is within the tolerance."""
    try:
        run.export("int8.onnx", int8=True, **options)
    except ft.CommandError as error:
        return float(re.search(r" to ([\d.]+).*beyond the tolerance", str(error))[1])
    return float(re.findall(r"int8, \w+ +([\d.]+)", capsys.readouterr().out)[-1])


def outputs(file, *names):
    return onnxruntime.InferenceSession(file).run(names, {"images": PIXELS[VALIDATION]})


def metadata(file):
    return onnxruntime.InferenceSession(file).get_modelmeta().custom_metadata_map


def test_a_refitted_probe_is_measured_with_its_validated_head_and_written_with_its_final_one(finished_run, capsys):
    labels = np.random.default_rng(3).choice(COLOURS, 60)
    run = train({"label": labels}, pretrained=finished_run, recipe="probe", refit=True, epochs=1)
    reported = export(run, capsys, int8_mode="weights")
    assert reported == pytest.approx(100 * run.history[0]["validation_accuracy"], abs=100 / 24 + 0.01)

    def logits(file):
        scaled = np.log(outputs(file, "probabilities")[0]) * float(metadata(file).get("temperature", 1))
        return scaled - scaled.mean(axis=1, keepdims=True)

    final = logits(run.export("float.onnx"))
    assert np.std(logits("int8.onnx") - final) < 0.1 * np.std(final)
    assert Path("int8.onnx").stat().st_size < 0.3 * Path("float.onnx").stat().st_size


def test_labels_have_the_reported_precision_and_their_own_thresholds(capsys):
    run = train(dict(zip(COLOURS, NOISY.T > 0.5, strict=True)), task="multi-label")
    reported = export(run, capsys, int8_mode="full")
    probabilities, labels = outputs("int8.onnx", "probabilities", "labels")
    precision = metrics.average_precision_score(NOISY[VALIDATION] > 0.5, probabilities)
    assert reported == pytest.approx(100 * precision, abs=0.01)
    own, former = (
        [output["threshold"] for output in json.loads(metadata(file)["outputs"])]
        for file in ("int8.onnx", run.export("float.onnx"))
    )
    assert own != former and (labels == (probabilities >= own)).all()
    assert np.mean(labels == outputs("float.onnx", "labels")[0]) > 0.9


def test_a_regression_of_an_own_model_has_the_reported_error_without_preprocessing(capsys):
    torch.manual_seed(0)
    run = train({"age": 50 * NOISY[:, 0]}, task="regression", model=zoo.Residual(), mean=(0, 0, 0), std=(1, 1, 1))
    reported = export(run, capsys, int8_mode="partial", raw=True)
    batch = np.float32(PIXELS[VALIDATION].transpose(0, 3, 1, 2) / 255)
    (values,) = onnxruntime.InferenceSession("int8.onnx").run(None, {"input": batch})
    assert reported == pytest.approx(metrics.mean_absolute_error(50 * NOISY[VALIDATION, 0], values), rel=2e-3)
    with torch.no_grad():
        expected = run.torch_model()(torch.tensor(batch)).numpy()
    assert np.abs(values - expected).mean() < 0.1 * expected.std()


def test_the_first_accurate_mode_is_written_with_its_own_temperature(run, photos, capsys):
    own, former = metadata(run.export("int8.onnx", int8=True)), metadata(run.export("float.onnx"))
    split = json.loads((run.path / "split.json").read_text())
    assert f"stay the same, on {len(split['train'] + split['validation'])} images" in capsys.readouterr().out
    assert own["int8"] == "full"
    assert 0 < abs(float(own["temperature"]) / float(former.get("temperature", 1)) - 1) < 0.2
    images = np.stack([Image.open(photos / colour / "0.png") for colour in COLOURS])
    assert list(onnxruntime.InferenceSession("int8.onnx").run(["class"], {"images": images})[0]) == COLOURS


def test_a_model_that_rounding_ruins_is_not_written(finished_run):
    run = ft.Run(shutil.copytree(finished_run, "run"))
    file = run.path / "best.safetensors"
    tensors = load_file(file)
    # The last stage loses its shortcut, and a dead channel gets such large weights that all others round to zero.
    tensors["layer4.0.downsample.0.weight"][:] = 0
    tensors["layer4.0.bn1.bias"][0] = -1e6
    tensors["layer4.0.conv2.weight"][:, 0] = 1e6
    save_file(tensors, file, safe_open(file, "numpy").metadata())
    with pytest.raises(ft.CommandError, match="beyond the tolerance of 1 point, so no file is written"):
        run.export("int8.onnx", int8=True)
    assert not Path("int8.onnx").exists()


def test_a_missing_package_is_named(run):
    Path("onnxruntime.py").write_text("raise ModuleNotFoundError(\"No module named 'onnxruntime'\")")
    with pytest.raises(ft.FinetuneError, match="int8=True needs Python .* onnx onnxruntime"):
        run.export("int8.onnx", int8=True)


def test_a_runtime_that_cannot_quantise_in_memory_is_refused_before_the_work(run, monkeypatch, capsys):
    Path("sitecustomize.py").write_text("import onnxruntime\nonnxruntime.__version__ = '1.20.1'")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(Path.cwd()), *sys.path]))
    with pytest.raises(ft.FinetuneError, match="onnxruntime 1.20.1 is too old.*onnxruntime>=1.21"):
        run.export("int8.onnx", int8=True)
    assert "measuring" not in capsys.readouterr().out


def test_moved_images_get_a_remedy_that_the_command_has(photos):
    run = ft.train(shutil.copytree(photos, "photos"), **TINY)
    Path("photos").rename("moved")
    with pytest.raises(ft.DataError, match="photos`; restore them, or link to their new place$"):
        run.export("int8.onnx", int8=True)


def test_a_killed_export_leaves_no_copies_of_the_images(finished_run, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("FINETUNE_PYTHON", sys.executable)
    command = ["coordinator", "export", finished_run, "--int8", "--output=int8.onnx"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as export:
        assert export.stdout.readline() == b"measuring: float\n"
        (images,) = tmp_path.glob("*/validation.f32")
        export.kill()
    wait_until(lambda: not images.parent.exists())
