"""Evaluation and export of a finished run."""

import shutil
import subprocess

import numpy as np
import onnxruntime
import pytest
import torch
from PIL import Image
from support import TINY

import finetune_rs as ft

PIXELS = np.random.default_rng(0).integers(256, size=(33, 33, 3), dtype="uint8")
NORMALIZED = ((PIXELS / 255 - [0.485, 0.456, 0.406]) / [0.229, 0.224, 0.225]).astype("float32").transpose(2, 0, 1)[None]


def assert_predicts(run, logits):
    expected = dict(zip(run.classes, torch.as_tensor(logits)[0].softmax(0).tolist(), strict=True))
    assert run.predict(Image.fromarray(PIXELS), uncalibrated=True).probabilities == pytest.approx(expected, abs=1e-3)


def test_evaluate_repeats_the_best_epoch(run):
    best = min(metrics["validation_loss"] for metrics in run.history)
    assert run.evaluate()["loss"] == pytest.approx(best, abs=1e-3)


def test_an_export_predicts_alike_and_is_not_overwritten(run):
    model = onnxruntime.InferenceSession(run.export("model.onnx", raw=True, half=False))
    assert_predicts(run, model.run(None, {"input": NORMALIZED})[0])
    with pytest.raises(ft.CommandError, match="force=True"):
        run.export("model.onnx")
    run.export("model.onnx", force=True)


def test_a_built_in_model_loads_in_timm(photos):
    with ft.train(photos, **TINY | {"model": "resnet18", "pretrained": False, "batch_size": 16, "lr": 1e-5}) as run:
        assert_predicts(run, run.torch_model()(torch.from_numpy(NORMALIZED)))


def test_what_is_missing_is_named(run):
    with pytest.raises(ft.ExportError, match="tiny"):
        run.torch_model()
    with pytest.raises(ft.FinetuneError, match="not a run directory"):
        ft.Run(".")
    with pytest.raises(ft.FinetuneError, match="there is no run"):
        ft.Run("latest")


def test_the_version_is_that_of_the_programs():
    assert subprocess.check_output(["coordinator", "--version"], text=True).split() == ["coordinator", ft.__version__]


def test_the_stages_are_those_of_the_plan(run, tmp_path):
    training = run.stages[0]
    epochs = len(run.history)
    assert training == ft.Stage("training", "finished", epochs, epochs, "epochs", training.result)
    assert training.result.startswith("validation accuracy")
    assert [(stage.name, stage.state) for stage in run.stages[1:]] == [("test", "skipped")]

    without_plan = shutil.copytree(run.path, tmp_path / "earlier", ignore=shutil.ignore_patterns("plan.json"))
    assert ft.Run(without_plan).stages == []
