"""Data sets that are in memory."""

import json
import shutil
from pathlib import Path

import datasets
import pandas as pd
import pytest
from support import COLOURS, TINY

import finetune_rs as ft


def split_of(run):
    return json.loads((run.path / "split.json").read_text())


@pytest.mark.filterwarnings("ignore:ignored columns")
def test_a_data_frame_with_relative_paths_resumes_elsewhere(photos, monkeypatch):
    paths = sorted(Path(shutil.copytree(photos, 'my, "é" photos')).glob("*/*"))
    frame = pd.DataFrame({"file": paths, "colour": [path.parent.name for path in paths], "size": range(36)})
    held_out, before = frame[::4], frame.copy()
    run = ft.train(frame.drop(held_out.index), validation=held_out, label_column="colour", **TINY)
    assert run.classes == COLOURS
    assert [len(split_of(run)[part]) for part in ("train", "validation")] == [27, 9]
    assert run.evaluate(held_out)["confusion"] == run.evaluate()["confusion"]
    assert len(list(Path("runs/.inputs").iterdir())) == 2
    with pytest.warns(UserWarning, match="27"):
        run.evaluate(frame, part="all")
    assert frame.equals(before)
    monkeypatch.chdir("runs")
    assert len(run.resume(epochs=2).history) == 2


@pytest.mark.parametrize("has_splits", [False, True])
def test_a_hugging_face_data_set_keeps_its_classes_and_its_selection(photos, has_splits):
    names, paths = COLOURS[::-1], sorted(photos.glob("*/*"))
    columns = {"image": list(map(str, paths)), "label": [names.index(path.parent.name) for path in paths]}
    features = datasets.Features({"image": datasets.Image(), "label": datasets.ClassLabel(names=names)})
    whole = datasets.Dataset.from_dict(columns, features)
    data = whole.select(range(0, 36, 2))
    if has_splits:
        data = datasets.DatasetDict(train=data, validation=whole.select(range(1, 36, 4)))
    split = split_of(ft.train(data, **TINY))
    assert split["classes"] == names
    assert len(split["train"]) + (0 if has_splits else len(split["validation"])) == 18


def test_unusable_inputs_are_refused():
    with pytest.raises(ft.DataError, match="no column"):
        ft.train(pd.DataFrame({"path": ["missing.png"], "label": ["red"]}))
    with pytest.raises(TypeError, match="not list"):
        ft.train([1, 2])
    with pytest.raises(TypeError, match="not int"):
        ft.train("demo", model=18)
