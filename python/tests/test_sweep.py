"""Sweeps, and the candidates of a run."""

import csv
import json
import re
import subprocess
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import pytest
from PIL import Image
from sklearn import metrics
from support import TINY, programs

import finetune_rs as ft
from finetune_rs.models import metadata

pytestmark = pytest.mark.filterwarnings("ignore::finetune_rs.ResultWarning")


def test_a_sweep_returns_the_winner_and_each_candidate_opens_as_a_run(photos):
    vary = {"lr": [1e30, 1e-3], "freeze": ["none", ["stem", "layer1"]]}
    run = ft.sweep(photos, vary=vary, **TINY | {"workers": 2})
    failed, finished = run.candidates[:2], run.candidates[2:]
    assert all("NaN" in candidate.error and candidate.loss is None for candidate in failed)
    assert [candidate.settings["freeze"] for candidate in finished] == ["none", "stem,layer1"]
    loser, winner = sorted(finished, key=lambda candidate: -candidate.loss)
    assert (winner.is_winner, loser.is_winner) == (True, False)
    assert winner.interval[0] <= winner.metric <= winner.interval[1]
    assert run.history[0]["validation_loss"] == ft.Run(winner.location).history[0]["validation_loss"]
    with ft.Run(loser.location) as other:
        assert other.predict(photos / "red/0.png").label in run.classes
    assert not programs()


def test_a_sweep_with_a_wrong_grid_is_refused(photos):
    with pytest.raises(ft.SettingsError, match="weight-decay"):
        ft.sweep(photos, vary={"weight_decai": [0, 1]}, **TINY)
    with pytest.raises(TypeError, match="a list of values"):
        ft.sweep(photos, vary={"optimizer": "adam"}, **TINY)


def test_an_ordinary_run_has_no_candidates(run):
    assert run.candidates == []
    assert run.cross_validation is None


def write_list(photos, task):
    """Writes targets that follow from the colour, with noise that no model can learn, so that averaging helps."""
    generator, rows = np.random.default_rng(0), ["path,a,b"]
    for image in sorted(photos.glob("*/*")):
        values = np.array([image.parent.name == "red", image.parent.name == "blue"]) + generator.normal(0, 0.3, 2)
        rows.append(
            ",".join(map(str, [image, *(100 * values if task == "regression" else (values > 0.5).astype(int))]))
        )
    Path("list.csv").write_text("\n".join(rows))
    return {"data": "list.csv", "task": task, "label_column": "a,b"}


@pytest.mark.parametrize("task", ["single-label", "multi-label", "regression"])
def test_an_ensemble_predicts_and_exports_the_mean_of_its_members(photos, task, capsys):
    data = {"data": photos} if task == "single-label" else write_list(photos, task)
    settings = TINY | {"image_size": None, "workers": 2, "validation_fraction": 0.4, "lr": 1e-5}
    vary = {"image_size": [33, 40], "seed": [1, 2, 3]}
    with ft.sweep(**data, vary=vary, ensemble=3, **settings) as run:
        said = capsys.readouterr().out
        assert "times the winner's" in said and "with another --seed, a candidate's config.toml" in said
        if task == "regression":
            (run.path / "model-card.md").write_text("edited")
            subprocess.run(["coordinator", "ensemble", run.path], check=True, capture_output=True)
            assert (run.path / "model-card.md").read_text() == "edited"
        numbers = re.findall(r"^  (\d): image", said, re.MULTILINE)
        members = [ft.Run(run.candidates[int(number) - 1].location) for number in numbers]
        assert 2 <= len(members) <= 3

        image = Image.open(photos / "red/0.png")
        expected = np.mean([outputs(member, image) for member in members], axis=0)
        assert outputs(run, image) == pytest.approx(expected, abs=1e-3)
        for member in members:
            member.close()

        prediction = run.predict(image)
        values = prediction.values if task == "regression" else prediction.probabilities
        exported = onnxruntime.InferenceSession(run.export("model.onnx")).run(None, {"images": np.asarray(image)[None]})
        assert exported[0][0] == pytest.approx([values[name] for name in run.classes], rel=0.02, abs=0.01)
        assert run.evaluate()["loss"] != members[0].evaluate()["loss"]


@pytest.mark.parametrize("task", ["single-label", "multi-label", "regression"])
def test_pooled_folds_agree_with_scikit_learn_and_calibrate_their_ensemble(photos: Path, task: str) -> None:
    data = {"data": photos} if task == "single-label" else write_list(photos, task)
    with ft.sweep(**data, folds=2, ensemble=2, **TINY | {"workers": 2, "lr": 1e-5}) as run:
        pooled = run.cross_validation
        assert pooled is not None
        rows = list(csv.DictReader(pooled["predictions"].read_text().splitlines()))
        assert len({row["path"] for row in rows}) == pooled["images"] == 36

        def table(prefix: str) -> Any:
            return np.array([[float(row[f"{prefix}_{name}"]) for name in run.classes] for row in rows])

        if task == "single-label":
            predicted = np.array(run.classes)[table("probability").argmax(axis=1)]
            metric, expected = "accuracy", metrics.accuracy_score([row["label"] for row in rows], predicted)
        elif task == "multi-label":
            metric, expected = "map", metrics.average_precision_score(table("label"), table("probability"))
        else:
            metric, expected = "mae", metrics.mean_absolute_error(table("label"), table("predicted"))
            # With one epoch, the pooled outputs are those of the ensemble's members. The margin is the 34th of 36 errors.
            margins = [each["margin"] for each in json.loads(metadata(run.path / "ensemble.safetensors")["outputs"])]
            assert margins == pytest.approx(np.sort(abs(table("label") - table("predicted")), axis=0)[33], rel=1e-3)
        assert pooled["metrics"][metric]["value"] == pytest.approx(expected)
        low, high = pooled["metrics"][metric]["interval"]
        assert low <= expected <= high

        image = Image.open(photos / rows[0]["path"])
        with ft.Run(run.candidates[0].location) as first, ft.Run(run.candidates[1].location) as second:
            assert outputs(run, image) == pytest.approx((outputs(first, image) + outputs(second, image)) / 2, abs=1e-3)
        prediction = run.predict(image)
        values = prediction.values if task == "regression" else prediction.probabilities
        exported = onnxruntime.InferenceSession(run.export("model.onnx")).run(None, {"images": np.asarray(image)[None]})
        assert exported[0][0] == pytest.approx([values[name] for name in run.classes], rel=0.02, abs=0.01)
        with pytest.raises(ft.CommandError, match="no test set"):
            run.evaluate()


def outputs(run, image):
    """Returns the predicted numbers, or the logits. Those of classes are centred, and have no temperature."""
    task = metadata(run.path / "best.safetensors").get("task")
    prediction = run.predict(image, uncalibrated=task is None)
    values = prediction.values if task == "regression" else prediction.probabilities
    row = np.array([values[name] for name in run.classes])
    if task == "multi-label":
        return np.log(row / (1 - row))
    return row if task else np.log(row) - np.log(row).mean()
