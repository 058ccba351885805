"""Multi-label classification and regression, compared with scikit-learn and PyTorch, and embeddings."""

import json
from types import SimpleNamespace

import datasets
import numpy as np
import onnxruntime
import pandas as pd
import pytest
import torch
import zoo
from PIL import Image
from sklearn import metrics
from support import COLOURS, TINY
from torch.nn import functional as F

import finetune_rs as ft

SETTINGS = TINY | {"image_size": zoo.SIZE, "mean": (0, 0, 0), "std": (1, 1, 1), "batch_size": 8}
LEVELS = np.random.default_rng(0).random((75, 3))
PIXELS = np.uint8(
    128 * LEVELS[:, None, None] + np.random.default_rng(1).integers(128, size=(75, zoo.SIZE, zoo.SIZE, 3))
)
INPUT = torch.tensor(PIXELS[:3]).permute(0, 3, 1, 2) / 255
# The noise keeps the metrics away from 1.
NOISY = LEVELS + np.random.default_rng(2).normal(0, 0.2, LEVELS.shape)
PARTS = ["train"] * 33 + ["validation"] * 21 + ["test"] * 21


@pytest.fixture(scope="module")
def paths(tmp_path_factory):
    folder = tmp_path_factory.mktemp("images")
    for number, pixels in enumerate(PIXELS):
        Image.fromarray(pixels).save(folder / f"{number:02}.png")
    return sorted(map(str, folder.iterdir()))


def train(paths, folder, targets, **settings):
    frame, epochs = pd.DataFrame(targets, columns=COLOURS).assign(path=paths, split=PARTS), []
    frame = frame.astype({"blue": float, "green": object})
    frame.loc[::5, "blue"], frame.loc[::7, "green"] = np.nan, None
    settings = SETTINGS | {"workers": 2, "epochs": 3, "run_dir": folder / "run"} | settings
    with ft.train(frame, label_column=COLOURS, on_epoch=epochs.append, **settings) as run:
        yield SimpleNamespace(run=run, frame=frame, epochs=epochs)


@pytest.fixture(scope="module")
def multi_label(paths, tmp_path_factory):
    yield from train(paths, tmp_path_factory.mktemp("runs"), NOISY > 0.5, task="multi-label")


@pytest.fixture(scope="module")
def regression(paths, tmp_path_factory):
    torch.manual_seed(0)
    targets = NOISY * [20, 1, -5] + [30, 0, 0]
    yield from train(paths, tmp_path_factory.mktemp("runs"), targets, task="regression", model=zoo.Residual())


def label_metrics(name, truth, predictions, _):
    scores = np.array([prediction.probabilities[name] for prediction in predictions])
    decisions = [name in prediction.labels for prediction in predictions]
    precision, recall, f1, _ = metrics.precision_recall_fscore_support(
        truth, decisions, average="binary", zero_division=0
    )
    return F.binary_cross_entropy(torch.tensor(scores), torch.tensor(truth), reduction="sum").item(), {
        "map": metrics.average_precision_score(truth, scores),
        "auroc": metrics.roc_auc_score(truth, scores),
        "precision": precision,
        "recall": recall,
        "f1": f1,
    }


def target_metrics(name, truth, predictions, std):
    values = np.array([prediction.values[name] for prediction in predictions])
    return F.mse_loss(torch.tensor(values / std), torch.tensor(truth / std), reduction="sum").item(), {
        "mae": metrics.mean_absolute_error(truth, values),
        "rmse": metrics.root_mean_squared_error(truth, values),
        "r2": metrics.r2_score(truth, values),
    }


@pytest.mark.parametrize("part", ["validation", "test"])
@pytest.mark.parametrize(("task", "reference"), [("multi_label", label_metrics), ("regression", target_metrics)])
def test_metrics_equal_those_of_scikit_learn_and_the_loss_that_of_torch(request, task, reference, part):
    trained = request.getfixturevalue(task)
    run, parts = trained.run, dict(list(trained.frame.groupby("split")))
    assert run.classes == COLOURS
    assert trained.epochs == run.history and len(run.history) == 3
    evaluated, rows = run.evaluate(part=part), []
    for name, output in zip(COLOURS, evaluated["outputs"], strict=True):
        known, std = parts[part].dropna(subset=name), parts["train"][name].astype(float).std(ddof=0)
        loss, scores = reference(name, known[name].to_numpy(float), run.predict(known["path"]), std)
        assert (output["name"], output["known"]) == (name, len(known))
        assert {key: output["metrics"][key]["value"] for key in scores} == pytest.approx(scores, abs=1e-4)
        rows.append(scores | {"loss": loss / len(parts[part])})
    expected = pd.DataFrame(rows).mean().to_dict()
    best = min(run.history, key=lambda epoch: epoch["validation_loss"])
    recorded = best | json.loads((run.path / "test.json").read_text())
    assert {key: recorded[f"{part}_{key}"] for key in expected} == pytest.approx(expected, abs=1e-4)
    assert {key: evaluated[key] for key in expected} == pytest.approx(expected, abs=1e-4)


def test_an_own_regression_model_agrees_in_torch_and_onnx(regression):
    run = regression.run
    predictions = run.predict(PIXELS[:3])
    assert isinstance(predictions[0], ft.RegressionPrediction)
    values = [[prediction.values[name] for name in COLOURS] for prediction in predictions]
    intervals = [[prediction.intervals[name] for name in COLOURS] for prediction in predictions]
    for model in (run.torch_model(), ft.Run(run.path).torch_model()):
        np.testing.assert_allclose(model(INPUT).detach(), values, atol=1e-4)
    outputs = onnxruntime.InferenceSession(run.export("model.onnx")).run(
        ["values", "intervals"], {"images": PIXELS[:3]}
    )
    np.testing.assert_allclose(outputs[0], values, atol=1e-4)
    np.testing.assert_allclose(outputs[1], intervals, atol=1e-4)


def test_embeddings_are_the_inputs_of_the_head(regression, paths):
    backbone = regression.run.torch_model()
    backbone.fc = torch.nn.Identity()
    expected, order = backbone(INPUT).detach(), [2, 0, 2, 1]
    features, names = regression.run.embed([paths[at] for at in order], "features.npy", workers=2)
    assert names == [paths[at] for at in order]
    np.testing.assert_allclose(features, expected[order], atol=1e-4)
    np.testing.assert_array_equal(np.load("features.npy"), features)
    for images in (PIXELS[:3], regression.frame[:3]):
        np.testing.assert_allclose(regression.run.embed(images)[0], expected, atol=1e-4)


@pytest.mark.filterwarnings("ignore::UserWarning")
@pytest.mark.parametrize("kind", ["DataFrame", "Dataset"])
def test_a_cell_may_hold_a_list_of_labels(paths, kind):
    names = np.array(["leaf rust", 'it\'s "é"', "a, b"])
    cells = [names[row] for row in NOISY > 0.5]
    if kind == "DataFrame":
        cells = [(list, tuple, set, np.array)[at % 4](cell) for at, cell in enumerate(cells)]
        data = pd.DataFrame({"path": paths, "labels": [None, *cells[1:]]})
    else:
        labels = datasets.Sequence(datasets.ClassLabel(names=names.tolist()))
        columns = {"image": paths, "labels": [[], *(cell.tolist() for cell in cells[1:])]}
        data = datasets.Dataset.from_dict(columns, datasets.Features(image=datasets.Image(), labels=labels))
    with ft.train(data, task="multi-label", **SETTINGS) as run:
        outputs = run.evaluate(data, part="all")["outputs"]
        assert isinstance(run.predict(paths[0]), ft.MultiLabelPrediction)
    assert {output["name"]: output["positives"] for output in outputs} == dict(zip(names, (NOISY[1:] > 0.5).sum(0)))
    assert {output["known"] for output in outputs} == {74 if kind == "DataFrame" else 75}
