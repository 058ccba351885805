"""Reads runs back from a real MLflow server, and runs the guide's lines for Weights & Biases."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import mlflow
import pandas
import pytest

import finetune_rs as ft

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/monitoring.md"
SMALL = ["photos", "--model=tiny", "--pretrained=none", "--image-size=33", "--batch-size=8", "--test-fraction=0.2"]


def wait_until(condition: Callable[[], object]) -> None:
    """The deadline only turns a hang into a failure."""
    deadline = time.monotonic() + 600
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


class Server:
    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.uri = f"http://127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        options = ["--host=127.0.0.1", f"--port={self.port}", "--workers=1", "--backend-store-uri=sqlite:///mlflow.db"]
        environment = os.environ | {"MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false"}
        command = [sys.executable, "-m", "mlflow", "server", *options]
        self.process = subprocess.Popen(command, env=environment, start_new_session=True)
        wait_until(self.answers)

    def answers(self) -> bool:
        assert self.process.poll() is None
        try:
            return bool(urllib.request.urlopen(f"{self.uri}/health").read())
        except OSError:
            return False

    def stop(self) -> None:
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


@pytest.fixture
def server() -> Iterator[Server]:
    started = Server()
    yield started
    started.stop()


def lines(file: str) -> list[str]:
    return Path(file).read_text().splitlines() if Path(file).exists() else []


def test_mlflow_has_every_value_after_failures_of_all_parties(server: Server) -> None:
    client, uri = mlflow.MlflowClient(server.uri), f"--mlflow-uri={server.uri}"
    experiment = os.environ | {"MLFLOW_EXPERIMENT_NAME": "chest X-rays & more"}
    endless = ["--workers=2", "--epochs=10000", "--patience=10000", "--hold-timeout=0", "--run-dir=run"]
    training = subprocess.Popen(["coordinator", "train", *SMALL, *endless, uri], env=experiment)

    def runs() -> list[mlflow.entities.Run]:
        return list(client.search_runs([found.experiment_id for found in client.search_experiments()]))

    def train_on() -> None:
        done = len(lines("run/metrics.jsonl"))
        wait_until(lambda: len(lines("run/metrics.jsonl")) >= done + 2 or training.poll() is not None)
        assert training.poll() is None

    try:
        wait_until(lambda: any("train_loss" in run.data.metrics for run in runs()))
        assert runs()[0].info.status == "RUNNING"
        server.stop()
        children = [file.read_text() for file in Path(f"/proc/{training.pid}/task").glob("*/children")]
        os.kill(int(" ".join(children).split()[0]), signal.SIGKILL)
        wait_until(lambda: any('"recovered"' in line for line in lines("run/events.jsonl")))
        train_on()
    finally:
        training.kill()
        training.wait()
    # The server returns after the resume has begun, which does not know the experiment.
    epochs = len(lines("run/metrics.jsonl")) + 2
    resumed = subprocess.Popen(["coordinator", "train", "--resume=run", f"--epochs={epochs}"])
    server.start()
    assert resumed.wait() == 0
    subprocess.run(["coordinator", "train", "--run-dir=run", "--resume-if-exists", uri], check=True)

    run, (logged,) = ft.Run("run"), runs()
    assert logged.info.status == "FINISHED" and logged.info.experiment_id != "0"
    changed = {key.removeprefix("changed."): value for key, value in logged.data.tags.items() if "changed." in key}
    assert changed == {"epochs": str(epochs)} and logged.data.params.keys() == run.settings.keys()
    for key, value in run.settings.items():
        text = (logged.data.params | changed)[key]
        assert (text if isinstance(value, str) else json.loads(text)) == value
    results, curves = run.results, run.history
    for key, value in logged.data.metrics.items():
        if key in curves[0]:
            points = sorted(client.get_metric_history(logged.info.run_id, key), key=lambda point: point.timestamp)
            assert {point.step: point.value for point in points} == pytest.approx({e["epoch"]: e[key] for e in curves})
        else:
            assert value == pytest.approx((results | (run.test or {}))[key.replace("best_validation", "validation")])
    assert {"test_accuracy", "test_auroc", "validation_loss", "best_epoch"} <= logged.data.metrics.keys()
    os.mkdir("back")
    mlflow.set_tracking_uri(server.uri)
    files = list(Path(client.download_artifacts(logged.info.run_id, "model", "back")).iterdir())
    copies = [file for file in files if file.name != "MLmodel"]
    assert len(copies) == 4 and all(file.read_bytes() == (run.path / file.name).read_bytes() for file in copies)

    sweep = ["coordinator", "sweep", *SMALL, "--epochs=2", "--vary=lr=1e-4,1e-3", "--run-dir=sweep", uri]
    subprocess.run(sweep, check=True)
    named = {run.info.run_name: run for run in runs()}
    for name in ("lr=1e-4", "lr=1e-3"):
        assert named[name].data.tags["mlflow.parentRunId"] == named["sweep"].info.run_id
        assert named[name].info.status == "FINISHED" and "test_accuracy" not in named[name].data.metrics


def test_the_registry_takes_the_model_which_answers_as_predict_does(server: Server) -> None:
    flags = ["--epochs=2", "--min-recall=red=0.2", "--required-score=0", "--run-dir=run", f"--mlflow-uri={server.uri}"]
    subprocess.run(["coordinator", "train", *SMALL, *flags], check=True)
    mlflow.set_tracking_uri(server.uri)
    (logged,) = mlflow.MlflowClient().search_runs(["0"], "tags.`finetune.verdict` = 'passed'")
    version = mlflow.register_model(f"runs:/{logged.info.run_id}/model", "photos")
    images = sorted(map(str, Path("photos").glob("*/*")))
    with ft.Run("run") as run:
        expected = [(own.label, own.probabilities) for own in run.predict(images)]
    for name in (f"runs:/{logged.info.run_id}/model", f"models:/photos/{version.version}"):
        for given in (images, pandas.DataFrame({"image": [Path(image).read_bytes() for image in images]})):
            answers = mlflow.pyfunc.load_model(name).predict(given)
            assert [(answer["label"], answer["probabilities"]) for answer in answers] == expected


def test_the_guide_logs_to_weights_and_biases(monkeypatch: pytest.MonkeyPatch) -> None:
    (code,) = re.findall(r"```python\n(import wandb.*?)```", GUIDE.read_text(), re.DOTALL)
    for name, value in {"EPOCHS": "2", "LIMIT_PER_CLASS": "12", "TEST_FRACTION": "0.2"}.items():
        monkeypatch.setenv(f"FINETUNE_{name}", value)
    subprocess.run([sys.executable, "-c", code], check=True)
    (file,) = Path("wandb").glob("offline-run-*/*.wandb")
    assert all(key in file.read_bytes() for key in (b"validation_loss", b"global_batch", b"test_accuracy"))
