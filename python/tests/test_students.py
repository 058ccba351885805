"""Students and limits through the Python API."""

import json
import shutil
from pathlib import Path

import numpy as np
import onnxruntime
import pytest
from PIL import Image
from support import TINY

import finetune_rs as ft

pytestmark = pytest.mark.filterwarnings("ignore::finetune_rs.ResultWarning")


def test_a_limit_below_the_float_model_gives_a_measured_int8_file(photos):
    teacher = ft.train(photos, **TINY | {"epochs": 3})
    student = ft.train(teacher=teacher, max_model_size=1.2, **TINY | {"epochs": 3})
    file = student.path / "model-int8.onnx"
    assert file.stat().st_size <= 1.2e6
    image = min(photos.glob("*/*"))
    (classes,) = onnxruntime.InferenceSession(file).run(["class"], {"images": np.asarray(Image.open(image))[None]})
    assert list(classes) == [image.parent.name]
    models = json.loads((student.path / "trade-off.json").read_text())["models"]
    assert [model["name"].split(":")[0] for model in models[:4]] == ["teacher", "student", "export", "export"]
    assert models[1]["interval"] == pytest.approx(models[2]["interval"])
    assert "4. export: int8" in (student.path / "report.html").read_text()


def test_resuming_the_teacher_of_a_limit_gives_its_student(finished_run):
    teacher = Path(shutil.copytree(finished_run, "small-teacher"))
    settings = {key.replace("_", "-"): str(value) for key, value in TINY.items()} | {"max-model-size": "3"}
    (teacher / "student.json").write_text(json.dumps({"settings": settings, "side": 64}))
    epochs = []
    run = ft.Run(teacher).resume(on_epoch=epochs.append)
    assert run.path.name == "small"
    assert len(epochs) == 1
    assert (run.path / "model.onnx").is_file()
