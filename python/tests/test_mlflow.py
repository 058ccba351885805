"""`mlflow_uri` against a small imitation of MLflow's server. `make integrations-test` uses the real one."""

import json
import os
import shutil
import socket
import subprocess
import threading
import warnings
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from support import TINY

import finetune_rs as ft
from finetune_rs.mlflow_model import _load_pyfunc

RELEASED = Path(__file__).resolve().parents[2] / "tests/tests/project/released/643024eb"


class Server(HTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.runs: list[dict[str, Any]] = []
        self.files: dict[str, bytes] = {}
        self.is_down = False

    def answer(self, method: str, body: dict[str, Any]) -> dict[str, Any]:
        if method == "runs/search":
            return {"runs": [run for run in self.runs if f"'{tags(run)['finetune.id']}'" in body["filter"]]}
        if method == "runs/create":
            number = str(len(self.runs))
            info = {"run_id": number, "experiment_id": "0", "artifact_uri": f"mlflow-artifacts:/{number}"}
            self.runs.append({"info": info, "data": {"tags": body["tags"], "params": [], "metrics": []}})
            return {"run": self.runs[-1]}
        if method == "metrics/get-history":
            return {"metrics": history(self.runs[int(body["run_id"])], body["metric_key"])}
        if method.startswith("runs/"):
            run = self.runs[int(body["run_id"])]
            run["info"]["status"] = body.get("status", run["info"].get("status"))
            for kind, entries in ({"tags": [body]} if method == "runs/set-tag" else body).items():
                run["data"].get(kind, []).extend(entries if isinstance(entries, list) else [])
        return {}


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_POST(self) -> None:
        content = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, _, query = self.path.partition("?")
        answer, status = {}, 200
        if self.server.is_down or self.headers["Authorization"] != "Bearer secret-token":
            status = 403
        elif self.command == "PUT":
            self.server.files[path.split("/artifacts/")[1]] = content
        else:
            body = json.loads(content) if content else dict(pair.split("=") for pair in query.split("&"))
            answer = self.server.answer(path.removeprefix("/api/2.0/mlflow/"), body)
        self.send_response(status)
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    do_GET = do_PUT = do_POST

    def log_message(self, *arguments: object) -> None:
        pass


def tags(run: dict[str, Any]) -> dict[str, str]:
    return {tag["key"]: tag["value"] for tag in run["data"]["tags"]}


def history(run: dict[str, Any], key: str) -> list[dict[str, Any]]:
    return [metric for metric in run["data"]["metrics"] if metric["key"] == key]


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", "secret-token")
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    for name in ("MLFLOW_EXPERIMENT_NAME", "MLFLOW_EXPERIMENT_ID", "MLFLOW_TRACKING_USERNAME"):
        monkeypatch.delenv(name, raising=False)
    with Server() as started:
        threading.Thread(target=started.serve_forever, daemon=True).start()
        yield started
        started.shutdown()


def test_a_resume_continues_its_run_and_sends_what_an_outage_has_kept_back(server: Server, photos: Path) -> None:
    uri = f"http://127.0.0.1:{server.server_port}"
    run = ft.train(photos, **TINY | {"mlflow_uri": uri, "test_fraction": 0.2})
    server.is_down = True
    run.resume(epochs=2, mlflow_uri=uri)
    server.is_down = False
    run.resume(epochs=3, mlflow_uri=uri)

    (logged,) = server.runs
    assert logged["info"]["status"] == "FINISHED"
    for key in ("train_loss", "validation_accuracy"):
        curve = [(metric["step"], metric["value"]) for metric in history(logged, key)]
        assert curve == [(epoch["epoch"], pytest.approx(epoch[key])) for epoch in run.history]
    assert history(logged, "test_accuracy")[-1]["value"] == run.results["test_accuracy"]
    assert sorted(param["key"] for param in logged["data"]["params"]) == sorted(run.settings)
    assert tags(logged)["changed.epochs"] == "3"
    assert sorted(server.files) == [
        f"0/model/{name}" for name in ("MLmodel", "best.safetensors", "curves.png", "labels.txt", "model-card.md")
    ]
    assert server.files["0/model/best.safetensors"] == (run.path / "best.safetensors").read_bytes()
    assert not any(b"secret-token" in file.read_bytes() for file in run.path.rglob("*") if file.is_file())


def test_the_wait_for_a_silent_server_is_explained_and_a_command_that_only_sends_fails(finished_run: Path) -> None:
    shutil.copytree(finished_run, "run")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        flags = [f"--mlflow-uri=http://127.0.0.1:{silent.getsockname()[1]}", "--upload-timeout=12"]
        command = ["coordinator", "train", "--run-dir=run", "--resume-if-exists", *flags]
        variables = os.environ | {"no_proxy": "127.0.0.1"}
        ended = subprocess.run(command, check=False, capture_output=True, text=True, env=variables)
    said = ended.stdout + ended.stderr
    assert ended.returncode == 11, said
    assert said.index("waiting for MLflow") < said.index("has not answered in time")


def test_candidates_are_nested_runs(server: Server, photos: Path) -> None:
    settings = TINY | {"mlflow_uri": f"http://127.0.0.1:{server.server_port}"}
    run = ft.sweep(photos, vary={"lr": [1e-4, 1e-3]}, **settings)
    parent, *children = server.runs
    assert [tags(child)["mlflow.runName"] for child in children] == [candidate.name for candidate in run.candidates]
    for child, candidate in zip(children, run.candidates, strict=True):
        assert tags(child)["mlflow.parentRunId"] == "0" and child["info"]["status"] == "FINISHED"
        assert (history(child, "train_loss")[0]["value"] == history(parent, "train_loss")[0]["value"]) == (
            candidate.is_winner
        )
    assert all(name.startswith("0/") for name in server.files)


def test_the_server_follows_verdicts_and_thresholds_and_its_model_predicts(server: Server, photos: Path) -> None:
    uri = f"http://127.0.0.1:{server.server_port}"
    run = ft.train(photos, **TINY | {"mlflow_uri": uri, "required_score": 0, "validation_fraction": 0.5})
    (logged,) = server.runs
    assert tags(logged)["finetune.verdict"] == "passed"
    with pytest.MonkeyPatch.context() as patch, warnings.catch_warnings():
        warnings.simplefilter("ignore")
        patch.setenv("MLFLOW_TRACKING_URI", uri)
        run.evaluate(min_recall="red=0.5", save=True)
    assert tags(logged)["finetune.verdict"] == "none"
    assert history(logged, "best_validation_threshold")[-1]["value"] == run.results["operating_point"]["threshold"]

    name = server.files["0/model/MLmodel"].decode().split("data: ")[1].strip()
    Path(name).write_bytes(server.files[f"0/model/{name}"])
    images = sorted(photos.glob("*/[01].png"))
    answers = _load_pyfunc(name).predict([images[0].read_bytes(), *images[1:]])
    with run:
        expected = [(own.label, own.probabilities) for own in run.predict(images)]
    assert [(answer["label"], answer["probabilities"]) for answer in answers] == expected


def test_a_run_of_the_last_release_keeps_its_place_on_the_server(server: Server) -> None:
    shutil.copytree(RELEASED / "threshold", "threshold")
    # The command checks that the run is for its data, which are images of the demo set.
    ft.train("demo", **TINY | {"limit_per_class": 2})
    for line in Path("threshold/files.jsonl").read_text().splitlines():
        image = Path("shapes", json.loads(line)["path"])
        image.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(Path("data/demo/101_ObjectCategories", *image.parts[1:]), image)
    server.runs = json.loads((RELEASED / "threshold.mlflow.json").read_text())
    uri = f"--mlflow-uri=http://127.0.0.1:{server.server_port}"
    subprocess.run(["coordinator", "train", "--run-dir=threshold", "--resume-if-exists", uri], check=True)
    (logged,) = server.runs
    assert [point["step"] for point in history(logged, "train_loss")] == [1, 2]
    assert "0/model/MLmodel" in server.files
