"""Training, its settings and its errors."""

import json
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file
from support import COLOURS, TINY, programs

import finetune_rs as ft
from finetune_rs import history
from finetune_rs.programs import flags
from finetune_rs.settings import merged
from finetune_rs.training import _defaults


def test_the_callback_receives_each_epoch_once_across_a_resume(photos, capsys):
    seen = []
    run = ft.train(photos, on_epoch=seen.append, **TINY | {"epochs": 2, "workers": 2})
    assert run.path.name in capsys.readouterr().out
    assert ft.Run("latest").resume(epochs=3, on_epoch=seen.append, verbose=False).path == run.path
    assert capsys.readouterr().out == ""
    assert [metrics["epoch"] for metrics in seen] == [1, 2, 3]
    assert json.dumps(seen) == json.dumps(run.history)
    assert all(isinstance(value, int | float) for value in seen[0].values())
    assert seen[0]["learning_rates/fc"] > 0
    assert run.classes == COLOURS
    assert not programs()


def test_the_callback_receives_the_winner_that_replaces_the_first_candidate(tmp_path, monkeypatch):
    def wait(_command, poll):
        (tmp_path / "study.json").touch()
        for epochs, loss in [(1, 0.1), (2, 0.1), (0, 0), (1, 0), (1, 0)]:
            record = {"learning_rates": {}, "train_loss": loss, "validation_loss": 1}
            lines = [json.dumps({"epoch": 1 + n, **record}) + "\n" for n in range(epochs)]
            (tmp_path / "metrics.jsonl").write_text("".join(lines))
            poll()

    monkeypatch.setattr(history.Command, "__init__", lambda *_, **__: None)
    monkeypatch.setattr(history.Command, "wait", wait)
    seen = []
    history.follow(tmp_path, {}, seen.append, verbose=False)
    assert [(metrics["epoch"], metrics["train_loss"]) for metrics in seen] == [(1, 0.1), (2, 0.1), (1, 0)]


def test_folders_need_only_the_standard_library(photos):
    code = f"import sys, finetune_rs as ft; ft.train(sys.argv[1], **{TINY}).predict(sys.argv[2])"
    # So few images get a warning about the result, but no other.
    flags = ["-S", "-Werror", "-Wignore:the validation accuracy", "-Wignore:no validation image"]
    subprocess.run([sys.executable, *flags, "-c", code, photos, photos / "red/0.png"], check=True)
    assert not programs()


@pytest.mark.parametrize(
    ("settings", "kind", "exit_code", "cause"),
    [
        ({"epoch": 3}, ft.SettingsError, 2, "'epochs'"),
        ({"epochs": -1}, ft.SettingsError, 2, "epochs"),
        ({"data": "nowhere"}, ft.DataError, 3, "nowhere"),
        ({"data": "nowhere", "log_format": "json"}, ft.DataError, 3, "^[^{]*nowhere"),
        ({"pretrained": "lost.safetensors", "model": "resnet18"}, ft.CommandError, 4, "lost.safetensors"),
    ],
)
def test_a_failure_is_an_exception_with_its_cause(photos, settings, kind, exit_code, cause):
    with pytest.raises(kind, match=cause) as caught:
        ft.train(**TINY | {"data": photos} | settings)
    assert caught.value.exit_code == exit_code
    assert "Usage" not in str(caught.value)
    assert not list(Path().glob("runs/*"))


def test_a_missing_program_is_named(monkeypatch):
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    with pytest.raises(ft.FinetuneError, match="`coordinator` was not found"):
        ft.train("demo")


def test_keywords_become_flags():
    given = {"lr": {"fc": 0.1, "stem": 0}, "mean": np.array([0.5, 1]), "refit": False, "no_spawn": True, "seed": None}
    assert flags(given) == ["--lr=fc=0.1,stem=0", "--mean=0.5,1.0", "--refit=false", "--no-spawn"]


@pytest.mark.parametrize(
    ("settings", "variables", "expected"),
    [
        ({}, {}, ["workers", "recipe"]),
        ({"workers": 2, "recipe": "probe"}, {}, []),
        ({}, {"FINETUNE_WORKERS": "2", "FINETUNE_RECIPE": "probe"}, []),
        ({}, {"FINETUNE_CONFIG": "workers.toml"}, []),
        ({"config": "other.toml"}, {}, ["workers"]),
        ({"no_spawn": True}, {}, ["recipe"]),
        ({"pretrained": "none"}, {}, ["workers"]),
        ({"model": "random.safetensors"}, {}, ["workers"]),
        ({"lr_finder": True}, {}, ["workers"]),
        ({"data": "demo"}, {}, ["workers"]),
    ],
)
def test_the_defaults_override_nothing(monkeypatch, settings, variables, expected):
    Path("workers.toml").write_text("workers = 2\n")
    Path("other.toml").write_text("# workers = 2\nmin-workers = 1\n")
    save_file({"weight": np.zeros(1)}, "random.safetensors", {"pretrained": "false"})
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert _defaults(merged({"data": "photos"} | settings)) == dict.fromkeys(expected, "auto")


def test_runs_that_start_together_get_directories_of_their_own():
    reserved = {
        Path(merged({"reserve": True, "lr_finder": finds})["reserved"]) for finds in (False, False, False, True)
    }
    assert sorted(str(path.parent) for path in reserved if path.is_dir()) == ["runs"] * 3 + ["runs/lr-finder"]
    assert "reserved" not in merged({"reserve": True, "run_dir": "own"})
    assert not Path("own").exists()


def test_the_coordinator_merges_the_sources_under_the_main_names(monkeypatch):
    Path("run.toml").write_text('batch-size = 8\nepochs = 1\nmean = [\n  0.1, 0.2, 0.3,\n]\nlabel-column = """a"b"""\n')
    monkeypatch.delenv("FINETUNE_METRICS_LISTEN")
    monkeypatch.delenv("FINETUNE_VERBOSE")
    monkeypatch.setenv("FINETUNE_EPOCHS", "2")
    monkeypatch.setenv("FINETUNE_NO_SPAWN", "yes")
    monkeypatch.setenv("FINETUNE_SEED", "3")
    assert merged({"config": "run.toml", "seed": 4}) == {
        "config": "run.toml",
        "global_batch": "8",
        "epochs": "2",
        "mean": "0.1,0.2,0.3",
        "label_column": 'a"b',
        "no_spawn": "true",
        "seed": "4",
    }
