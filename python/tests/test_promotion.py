"""Thresholds that are chosen after training, and verdicts. Each figure is computed again from `predict`."""

import json
import shutil
import sys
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

SETTINGS: dict[str, Any] = TINY | {"epochs": 3, "batch_size": 16, "test_fraction": 0.3, "validation_fraction": 0.3}
RECALLS = "grey=0.3,rare=0.3"


@pytest.fixture(autouse=True)
def interpreter(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FINETUNE_PYTHON", sys.executable)


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_classes(tmp_path_factory.mktemp("data"))


@pytest.fixture(scope="module")
def trained(data: Path, tmp_path_factory: pytest.TempPathFactory) -> ft.Run:
    return ft.train(data, **SETTINGS | {"lr": 1e-3, "run_dir": tmp_path_factory.mktemp("runs") / "plain"})


@pytest.fixture
def plain(trained: ft.Run) -> ft.Run:
    """A copy that the test may change."""
    return ft.Run(shutil.copytree(trained.path, "runs/plain"))


def evaluate(run: ft.Run, *flags: object, code: int = 0) -> dict[str, Any]:
    return dict(json.loads(coordinator("evaluate", run.path, "--json", *flags, code=code).stdout))


def predicted(run: ft.Run, paths: list[Path]) -> list[str]:
    lines = coordinator("predict", run.path, *paths, "--json").stdout.splitlines()
    return [json.loads(line)["classes"][0] for line in lines]


def thresholds(results: dict[str, Any]) -> dict[str, float]:
    return {point["class"]: point["threshold"] for point in results["operating_points"]}


def assert_shows_its_predictions(run: ft.Run, data: Path, parts: tuple[str, ...] = ("validation", "test")) -> None:
    results = run.results
    assert "cut short" not in " ".join(results["warnings"])
    for part in parts:
        paths = [data / path for path in images_of(run, part)]
        truth, labels = [path.parent.name for path in paths], predicted(run, paths)
        assert results[f"{part}_accuracy"] == pytest.approx(metrics.accuracy_score(truth, labels))
        assert results[f"{part}_f1"] == pytest.approx(metrics.f1_score(truth, labels, average="macro"))


def test_a_preview_needs_no_images_and_gives_the_thresholds_of_training(plain: ft.Run, data: Path) -> None:
    before = {file: file.read_bytes() for file in plain.path.rglob("*") if file.is_file()}
    preview = evaluate(plain, f"--min-recall={RECALLS}", "--worker-binary=/bin/false")
    assert {file: file.read_bytes() for file in plain.path.rglob("*") if file.is_file()} == before
    demanding = ft.train(config=plain.path / "config.toml", min_recall=RECALLS)
    assert thresholds(preview) == pytest.approx(thresholds(demanding.results)) and len(thresholds(preview)) == 2
    assert_shows_its_predictions(demanding, data)
    assert "needs 29 validation images" in coordinator("evaluate", plain.path, "--min-recall=rare=0.9", code=3).stderr
    assert "take too many" in coordinator("evaluate", plain.path, "--min-recall=rare=0.8,grey=0.8", code=3).stderr


def test_every_later_command_obeys_saved_thresholds(plain: ft.Run, data: Path) -> None:
    paths, original = sorted(data.glob("*/*")), (plain.path / "best.safetensors").read_bytes()
    most_probable, figures = predicted(plain, paths), plain.results
    coordinator("export", plain.path)
    chosen = thresholds(evaluate(plain, f"--min-recall={RECALLS}", "--save"))
    assert (plain.path / "previous-exports/model.onnx").is_file()
    with plain:
        predictions = plain.predict(paths)
    for own in predictions:
        factors = {name: own.probabilities[name] / threshold for name, threshold in chosen.items()}
        scores = factors if max(factors.values()) >= 1 else own.probabilities
        assert own.label == max(scores, key=scores.__getitem__)
    labels = [own.label for own in predictions]
    assert labels != most_probable
    assert_shows_its_predictions(plain, data)
    model = onnxruntime.InferenceSession(plain.export("model.onnx"))
    assert model.run(["class"], {"images": np.stack([Image.open(path) for path in paths])})[0].tolist() == labels
    assert "Recall against false alarms of rare" in (plain.path / "report.html").read_text()
    assert ft.train(data, pretrained=plain, epochs=1, device="cpu").settings["min_recall"] == RECALLS

    resumed = ft.Run(shutil.copytree(plain.path, "resumed"))
    resumed.resume(epochs=5)
    assert thresholds(resumed.results).keys() == chosen.keys()
    assert_shows_its_predictions(resumed, data)

    # A crash before the last file leaves the former model beside the new figures.
    cut = Path(shutil.copytree(plain.path, "cut"))
    (cut / "best.safetensors").write_bytes(original)
    (cut / "checksums.json").unlink()
    assert "cut short" in coordinator("evaluate", cut).stdout

    evaluate(plain, "--min-recall=none", "--save")
    assert predicted(plain, paths) == most_probable and "min_recall" not in plain.settings
    assert plain.results["test_accuracy"] == figures["test_accuracy"]


def test_a_probe_chooses_on_its_out_of_fold_predictions(plain: ft.Run) -> None:
    weights = plain.export("weights.safetensors")
    for name, colour in {"green": (102, 150, 100), "grey": (122, 120, 120), "rare": (147, 115, 115)}.items():
        write_class(Path("other", name), 40, colour)
    probe = ft.train("other", **TINY | {"recipe": "probe", "pretrained": weights, "test_fraction": 0.2})
    saved = evaluate(probe, "--min-recall=rare=0.9", "--save")
    assert saved["samples"] == 96 and saved["operating_point"]["recall"][0]["value"] == 1
    assert probe.results["cross_validated_accuracy"] == saved["accuracy"]
    assert_shows_its_predictions(probe, Path("other"))


def test_an_ensemble_and_its_winner_each_get_thresholds(data: Path) -> None:
    run = ft.sweep(data, vary={"seed": [1, 2, 3]}, ensemble=3, **SETTINGS | {"lr": 1e-3, "epochs": 2})
    assert run.results["ensemble_size"]
    undecided = Path(shutil.copytree(run.path, "undecided"))
    (undecided / "checksums.json").unlink()
    (undecided / "study.json").write_text(
        json.dumps(json.loads((run.path / "study.json").read_text()) | {"winner": None})
    )
    assert "not finished" in coordinator("evaluate", undecided, "--min-recall=rare=0.75", "--save", code=2).stderr
    evaluate(run, "--min-recall=rare=0.75", "--save")
    for _ in ("ensemble", "winner"):
        assert_shows_its_predictions(run, data)
        assert evaluate(run)["operating_point"]["recall"][0]["value"] >= 0.9
        coordinator("ensemble", run.path, "--size=1")


def test_a_label_gets_its_threshold_after_training(data: Path) -> None:
    rows = (f"{path},{int(path.parent.name == 'rare')},{int(path.parent.name == 'grey')}" for path in data.glob("*/*"))
    Path("labels.csv").write_text("\n".join(["path,rare,grey", *sorted(rows)]))
    run = ft.train("labels.csv", task="multi-label", label_column="rare,grey", **SETTINGS | {"epochs": 1})
    former = ft.Run(shutil.copytree(run.path, "former"))
    evaluate(run, "--min-recall=rare=0.75", "--save")
    assert evaluate(run)["outputs"][run.classes.index("rare")]["metrics"]["recall"]["value"] == 1
    tested = evaluate(
        run, "--part=test", "--data=labels.csv", "--onnx", run.export("m.onnx"), "--baseline", former.path
    )
    assert tested["recall"] == pytest.approx(run.results["test_recall"])
    (check,) = tested["verdict"]["checks"]
    assert check["required"] == pytest.approx(former.results["test_map"])


def test_a_verdict_compares_the_answers_of_both_models_and_is_stored(
    plain: ft.Run, trained: ft.Run, data: Path
) -> None:
    for name, colour in {"green": (99, 150, 100), "grey": (119, 120, 120), "rare": (144, 115, 115)}.items():
        write_class(Path("audit", name), 20, colour)
    paths = sorted(Path("audit").glob("*/*"))
    # The model in production has trained on some of these images, and lacks a class.
    for name in ("green", "grey"):
        shutil.copytree(data / name, Path("old", name))
        for path in Path("audit", name).glob("1*"):
            shutil.copy(path, Path("old", name, f"audit-{path.name}"))
    live = ft.train("old", **TINY | {"batch_size": 16})
    seen = {Path("audit", path.replace("audit-", "")) for path in images_of(live, "train") if "audit" in path}
    paths = [path for path in paths if path not in seen]
    truth = [path.parent.name for path in paths]
    own, other = (predicted(run, paths) for run in (plain, live))
    recall = metrics.recall_score(truth, own, labels=["rare"], average="macro")

    gate = ["--data=audit", "--baseline", live.path]
    passed = evaluate(plain, *gate, f"--required-score=0.1,rare={recall}")
    assert seen and passed["samples"] == len(paths)
    figures = [(check["name"], check["value"], check["required"]) for check in passed["verdict"]["checks"]]
    accuracy, baseline = (pytest.approx(metrics.accuracy_score(truth, labels)) for labels in (own, other))
    assert figures == [(None, accuracy, 0.1), ("rare", recall, recall), (None, accuracy, baseline)]
    assert plain.results["verdict"] == passed["verdict"] and passed["verdict"]["passed"]

    onnx = plain.export("model.onnx")
    failed = evaluate(plain, *gate, "--onnx", onnx, f"--required-score=rare={recall + 0.01}", code=13)
    assert failed["confusion"] == passed["confusion"] and failed["loss"] == pytest.approx(passed["loss"], rel=1e-4)
    assert [check["passed"] for check in failed["verdict"]["checks"]] == [False, True]
    assert "verdict: failed, for model.onnx" in coordinator("runs").stdout
    assert "failed, for model.onnx" in (plain.path / "report.html").read_text()
    assert "audit" not in (plain.path / "model-card.md").read_text()
    assert "no .onnx export" in coordinator("evaluate", live.path, "--onnx", onnx, code=4).stderr

    assert "test images" in evaluate(plain, "--required-score=0")["verdict"]["images"]

    # A verdict belongs to one model.
    evaluate(plain, "--min-recall=green=0.89", "--save")
    assert plain.results["verdict"] is None
    assert "no .onnx export" in coordinator("evaluate", plain.path, "--onnx", onnx, code=4).stderr
    assert "neither model" in coordinator("evaluate", plain.path, "--part=train", "--required-score=0", code=2).stderr

    # The export is a baseline with the former decisions.
    with pytest.raises(ft.ScoreError, match="the accuracy is"):
        plain.evaluate("audit", baseline=onnx, required_score=1)
    paths = sorted(Path("audit").glob("*/*"))
    truth = [path.parent.name for path in paths]
    now, before = (metrics.accuracy_score(truth, predicted(run, paths)) for run in (plain, trained))
    check = plain.results["verdict"]["checks"][-1]
    assert (check["value"], check["required"]) == pytest.approx((now, before))
    assert check["passed"] == (now >= before)
