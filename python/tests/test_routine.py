"""The metric, the operating point, the gate, the Hub's layout and next month's run."""

import json
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import onnxruntime
import pytest
from overlapping import coordinator, images_of, write_class, write_classes
from PIL import Image
from sklearn import metrics
from support import TINY

import finetune_rs as ft
from finetune_rs.programs import flags

SETTINGS: dict[str, Any] = TINY | {"epochs": 3, "batch_size": 16, "lr": 1e-3, "test_fraction": 0.3}
STRICT: dict[str, Any] = {"metric": "balanced_accuracy", "min_recall": "rare=0.75", "validation_fraction": 0.3}


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_classes(tmp_path_factory.mktemp("data"))


@pytest.fixture(scope="module")
def strict(data: Path, tmp_path_factory: pytest.TempPathFactory) -> ft.Run:
    return ft.train(data, **SETTINGS | STRICT | {"workers": 2, "run_dir": tmp_path_factory.mktemp("runs") / "strict"})


def test_the_metric_chooses_the_epoch(strict: ft.Run) -> None:
    best = max(strict.history, key=lambda epoch: (epoch["validation_balanced_accuracy"], -epoch["validation_loss"]))
    assert strict.results["best_epoch"] == best["epoch"]
    assert strict.settings["metric"] == "balanced_accuracy" and strict.settings["epochs"] == 3


def test_every_interface_applies_the_threshold(strict: ft.Run, data: Path) -> None:
    paths = [data / path for path in images_of(strict, "test")]
    truth, results = [path.parent.name for path in paths], strict.results
    with strict:
        predictions, plain = strict.predict(paths), strict.predict(paths, uncalibrated=True)
    labels, point = [prediction.label for prediction in predictions], results["operating_point"]
    most_probable = [max(own.probabilities, key=own.probabilities.__getitem__) for own in predictions]
    reached = [own.probabilities["rare"] >= point["threshold"] for own in predictions]
    assert labels == np.where(reached, "rare", most_probable).tolist() != most_probable
    for at, predicted in enumerate([labels, most_probable]):
        precision, recall, *_ = metrics.precision_recall_fscore_support(
            truth, predicted, labels=["rare"], zero_division=np.nan
        )
        found = [(point[name][at] or {"value": np.nan})["value"] for name in ("precision", "recall")]
        assert found == pytest.approx([precision[0], recall[0]], nan_ok=True)
    rows = [[own.probabilities[name] for name in strict.classes] for own in plain]
    assert results["test_auroc"] == pytest.approx(metrics.roc_auc_score(truth, rows, multi_class="ovr"))
    assert results["test_balanced_accuracy"] == pytest.approx(metrics.balanced_accuracy_score(truth, labels))
    assert results["test_f1"] == pytest.approx(metrics.f1_score(truth, labels, average="macro"))

    # One worker gives the figures of the run's two.
    evaluated = strict.evaluate(part="test")
    assert evaluated["operating_point"] == point
    for key in ("test_accuracy", "test_balanced_accuracy", "test_f1", "test_auroc"):
        assert evaluated[key] == pytest.approx(results[key])
    assert strict.evaluate()["operating_point"]["recall"][0]["value"] >= 0.8
    model = onnxruntime.InferenceSession(strict.export("model.onnx"))
    (names,) = model.run(["class"], {"images": np.stack([Image.open(path) for path in paths])})
    assert names.tolist() == labels
    report = (strict.path / "report.html").read_text()
    assert any(b"test/balanced_accuracy" in file.read_bytes() for file in strict.path.glob("tensorboard/events*"))
    assert "Precision against recall of rare" in report and "rare is predicted from a probability of" in report


def test_a_sweep_ranks_by_the_metric_and_a_missed_score_keeps_it(data: Path) -> None:
    settings = SETTINGS | {"lr": None, "epochs": 1, "metric": "roc_auc", "required_score": 1, "run_dir": "sweep"}
    ended = coordinator("sweep", data, "--vary=lr=1e-5,1e-3", "--json", *flags(settings), code=13)
    assert "misses --required-score" in ended.stderr and "finished after" in ended.stderr
    run = ft.Run("sweep")
    results = json.loads(ended.stdout)
    assert results == run.results | {"run": "sweep"} and results["state"] == "ended"
    winner = max(run.candidates, key=lambda candidate: candidate.metric or 0)
    assert winner.is_winner and winner.metric == pytest.approx(results["validation_auroc"])
    again = ["train", "--run-dir=sweep", "--resume-if-exists"]
    coordinator(*again, code=13)
    assert not results["verdict"]["passed"] and results["verdict"]["checks"][0]["value"] == results["test_auroc"]
    coordinator(*again, f"--required-score={results['test_auroc'] - 1e-9}")
    assert run.results["verdict"]["passed"]
    coordinator(*again, code=13)
    assert not run.results["verdict"]["passed"]
    assert "has other settings" in coordinator(*again, "--metric=none", code=2).stderr

    image = data / "rare/0.png"
    before = coordinator("predict", "sweep", image).stdout
    assert "cannot be\nresumed" in coordinator("cache", "prune", "--run=sweep", "--model-only").stdout
    assert list(Path("sweep").rglob("*.safetensors")) == [Path("sweep/best.safetensors")]
    assert coordinator("predict", "sweep", image).stdout == before
    assert "removed its checkpoints" in coordinator("train", "--resume=sweep", "--epochs=2", code=6).stderr


def test_a_label_gets_its_recall_in_an_ensemble_too(data: Path) -> None:
    rows = (f"{path},{int(path.parent.name == 'rare')},{int(path.parent.name == 'green')}" for path in data.glob("*/*"))
    Path("labels.csv").write_text("\n".join(["path,rare,green", *sorted(rows)]))
    task = {"task": "multi-label", "label_column": "rare,green", "metric": "average_precision"}
    run = ft.sweep("labels.csv", vary={"lr": [1e-3, 2e-3]}, ensemble=2, **SETTINGS | STRICT | task | {"lr": None})
    for model in (run, ft.Run(run.candidates[0].location)):
        label = model.evaluate()["outputs"][model.classes.index("rare")]
        assert label["metrics"]["recall"]["value"] == 1


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"metric": "r2"}, "does not apply to task single-label"),
        ({"min_recall": "rare=95"}, "at most 1"),
        ({"min_recall": "rare=1"}, "no number of images"),
        ({"min_recall": "rare=0.9"}, "needs 29 validation images of rare"),
        ({"min_recall": "rae=0.9"}, "names rae, but the data has only green, grey"),
        ({"required_score": 90}, "cannot be reached"),
        ({"required_score": "0.5,rae=0.5"}, "`required_score` names rae"),
        ({"mlflow_uri": "http://me:secret@127.0.0.1:1"}, "without credentials"),
    ],
)
def test_unusable_demands_are_refused(data: Path, settings: dict[str, Any], message: str) -> None:
    with pytest.raises(ft.CommandError, match=message) as raised:
        ft.train(data, **SETTINGS | settings)
    assert "secret" not in str(raised.value)


def test_next_month_keeps_the_settings_and_the_split(strict: ft.Run, data: Path) -> None:
    shutil.copytree(data, "more")
    write_class(Path("more/blue"), 20, (90, 90, 190))
    run = ft.train("more", pretrained=strict, workers=1, device="cpu", threads_per_worker=1)
    assert {key for key, value in strict.settings.items() if run.settings[key] != value} == {
        "data",
        "pretrained",
        "workers",
    }
    for part in ("validation", "test"):
        new = set(images_of(run, part)) ^ set(images_of(strict, part))
        assert len(new) == 6 and all(path.startswith("blue/") for path in new)
    assert run.results["comparison"] == run.comparison
    assert run.results["comparison"]["images"] == len(images_of(strict, "test"))


def test_next_month_keeps_the_gate(data: Path) -> None:
    with pytest.raises(ft.ScoreError):
        ft.train(data, **SETTINGS | {"epochs": 1, "required_score": 0.99, "run_dir": "first"})
    with pytest.raises(ft.ScoreError):
        ft.train(data, pretrained="first", workers=1, device="cpu", threads_per_worker=1)


def test_a_sweep_does_not_validate_on_the_images_of_a_refitted_head(strict: ft.Run, data: Path) -> None:
    shutil.copytree(data, "more")
    settings = TINY | {"recipe": "probe", "refit": True, "pretrained": strict}
    refitted = ft.train("more", **settings)
    for name, colour in {"green": (101, 150, 100), "grey": (121, 120, 120), "rare": (146, 115, 115)}.items():
        write_class(Path("more", name, "new"), 40, colour)
    study = ft.sweep("more", vary={"head": ["probe", "soft"]}, **TINY | {"pretrained": refitted, "epochs": 1})
    assert not set(images_of(study, "validation")) & set(images_of(refitted, "validation"))


def test_the_demo_model_has_no_folder_for_the_hub(strict: ft.Run) -> None:
    with pytest.raises(ft.SettingsError, match="timm and transformers cannot load"):
        strict.export("hub", format="hf")
    assert not Path("hub").exists()
