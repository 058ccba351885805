"""Predictions, and the worker process that makes them."""

import dataclasses
import io
import json
import os
import pickle
import shutil
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import datasets
import numpy as np
import pandas as pd
import polars as pl
import pytest
import torch
from PIL import Image
from support import TINY, programs

import finetune_rs as ft


@pytest.fixture
def photo(photos):
    return photos / "red/0.png"


@pytest.mark.parametrize("count", [1, 32, 33, 1000])
def test_predictions_are_in_order_and_equal_the_command_line(run, photos, count):
    paths = (sorted(photos.glob("*/*")) * 28)[:count]
    command = ["coordinator", "predict", "--json", "--uncalibrated", run, photos]
    lines = {line["path"]: line for line in map(json.loads, subprocess.check_output(command).splitlines())}
    for _ in range(2):
        for path, prediction in zip(paths, run.predict(iter(paths), uncalibrated=True, threads=1), strict=True):
            expected = dict(zip(lines[str(path)]["classes"], lines[str(path)]["probabilities"], strict=True))
            assert prediction.probabilities == pytest.approx(expected, abs=1e-4)
            assert prediction.label == max(prediction.probabilities, key=prediction.probabilities.get)


def test_images_in_memory_equal_their_file(run, photo):
    array = np.array(Image.open(photo))
    tensor, expected = torch.from_numpy(array).permute(2, 0, 1), run.predict(photo)
    for image in (str(photo), Image.open(photo), array, np.asfortranarray(array), tensor):
        assert run.predict(image) == expected
    assert run.predict(array[None]) == run.predict(tensor[None]) == [expected]
    assert run.predict(array[..., 0]) == run.predict(array[..., [0, 0, 0]])
    assert run.predict([]) == []


def test_uploads_equal_their_file(run, photo):
    content, expected = photo.read_bytes(), run.predict(photo)
    written = io.BytesIO()
    written.write(content)
    with photo.open("rb") as file, subprocess.Popen(["cat", photo], stdout=subprocess.PIPE) as stream:
        uploads = [content, bytearray(content), memoryview(content), written, file]
        for upload in (*uploads, stream.stdout):
            assert run.predict(upload) == expected
        assert written.tell() == len(content)
        assert [(each.label, each.path) for each in run.predict(uploads)] == [(expected.label, None)] * 5
        np.testing.assert_array_equal(run.embed(uploads)[0], run.embed([photo] * 5)[0])
    assert len(run.embed(content)[0]) == 1
    with photo.open() as text, pytest.raises(TypeError, match="'rb'"):
        run.predict(text)


def test_an_empty_upload_is_an_error(run):
    for upload in (b"", io.BytesIO(), [b""]):
        with pytest.raises(ft.DataError, match=r"image 0 \(in memory\): is empty"):
            run.predict(upload)
    with pytest.raises(ft.DataError):
        run.embed(b"")


def test_an_unreadable_image_can_keep_its_place(run, photo):
    Path("folder").mkdir()
    paths = [Path("folder", name).absolute() for name in ("0.png", "1.png", "2.png")]
    for path, content in zip(paths, (photo.read_bytes(), b"", photo.read_bytes()), strict=True):
        path.write_bytes(content)
    for images in ("folder", paths):
        with pytest.raises(ft.DataError, match="1.png.*allow_unreadable=True"):
            run.predict(images)
        first, unreadable, last = run.predict(images, allow_unreadable=True)
        assert first.label == last.label
        assert unreadable == ft.UnreadableImage("is empty", path=str(paths[1]))
    with pytest.warns(UserWarning, match="1.png: is empty"):
        assert run.embed("folder", allow_unreadable=True)[1] == [str(paths[0]), str(paths[2])]


def test_embed_keeps_its_worker_and_agrees_with_the_command(run, photo, tmp_path):
    broken = tmp_path / "broken.jpg"
    broken.write_bytes(b"no image")
    expected, paths = run.embed([photo], workers=1)
    np.testing.assert_allclose(run.embed(photo)[0], expected, atol=1e-5)
    worker, _ = run._workers["embed"]
    run.predict(photo)
    with pytest.warns(UserWarning, match="skipped .*broken.jpg"):
        features, names = run.embed([broken, photo, Image.open(photo)], allow_unreadable=True)
    np.testing.assert_allclose(features, expected.repeat(2, 0), atol=1e-5)
    assert names == [*paths, "image 2"] and run._workers["embed"][0] is worker
    run.close()
    assert not worker.is_running()


def test_a_pil_image_with_damaged_exif_is_read_like_its_file(run, photo, tmp_path):
    path = tmp_path / "damaged.png"
    Image.open(photo).convert("RGBA").save(path, exif=b"Exif\0\0no TIFF structure")
    assert run.predict(Image.open(path)) == run.predict(path)


def test_pil_images_keep_orientation_transparency_and_bit_depth(photos, photo):
    image, exif = Image.open(photo), Image.Exif()
    exif[0x0112] = 6
    image.save("turned.png", exif=exif)
    image.convert("P").save("palette.png")
    Image.fromarray(np.array(image)[..., 0].astype("uint16") * 16).save("deep.png")
    Image.fromarray(np.array(image)[..., 0].astype("float32") / 255).save("float.tiff")
    image.putalpha(100)
    image.save("clear.png")
    with ft.train(photos, exif_orientation="apply", transparency="auto", bit_depth="auto", **TINY) as run:
        for name in ("turned.png", "palette.png", "deep.png", "float.tiff", "clear.png"):
            assert run.predict(Image.open(name)) == run.predict(name), name


@pytest.mark.parametrize(
    ("others", "cause"),
    [
        (["local.png"], "s3://photos/a.png is in a bucket"),
        (["s3://photos/cats"], "s3://photos/cats is not the URL of an image"),
        (["s3://photos/b.png"] * 1000, "may hold 1000 URLs, not 1001"),
    ],
)
def test_a_list_of_urls_holds_a_limited_number_of_images_and_nothing_else(run, others, cause, monkeypatch):
    monkeypatch.setattr("finetune_rs.run.Command", lambda *_, **__: pytest.fail("the coordinator was started"))
    with pytest.raises(ft.DataError, match=cause):
        run.predict(["s3://photos/a.png", *others])


def test_the_worker_is_kept_across_bad_images(run, photo):
    expected, (worker,) = run.predict(photo), programs()
    with pytest.raises(ft.DataError, match="image 1 .*missing.png"):
        run.predict([photo, "missing.png", photo])
    for array in (np.zeros((40, 40, 3)), np.zeros((5, 40, 40), "uint8")):
        with pytest.raises(ft.DataError, match="pass uint8"):
            run.predict(array)
    assert run.predict(photo) == expected
    assert programs() == [worker]


def test_the_worker_is_kept_when_an_option_changes(run, photo):
    expected, (worker,) = run.predict(photo), programs()
    changed = run.predict(photo, top=1, uncalibrated=True)
    assert len(expected.probabilities) > 1 and list(changed.probabilities) == [expected.label]
    assert expected.unknown is not None and changed.unknown is None
    assert run.predict(photo) == expected
    assert programs() == [worker]
    with pytest.raises(ft.FinetuneError, match="invalid value 'all' for 'top'"):
        run.predict(photo, top="all")
    assert run.predict(photo) == expected


def test_the_worker_ends_with_its_run(finished_run, photo):
    with ft.Run(finished_run) as run:
        expected = run.predict(photo)
        copy = pickle.loads(pickle.dumps(run))
    assert not programs()
    assert copy.predict(photo) == expected
    del copy
    assert not programs()


def test_a_killed_worker_is_replaced(run, photo):
    expected, (worker,) = run.predict(photo), programs()
    os.kill(worker, signal.SIGKILL)
    os.waitid(os.P_PID, worker, os.WEXITED | os.WNOWAIT)
    assert run.predict(photo) == expected


def test_other_options_and_other_weights_are_loaded(finished_run, photo):
    with ft.Run(shutil.copytree(finished_run, "copy")) as run:
        with pytest.raises(ft.SettingsError, match="abacus"):
            run.predict(photo, device="abacus")
        assert len(run.predict(photo, top=2).probabilities) == 2
        assert len(run.predict(photo).probabilities) == 3
        (run.path / "labels.txt").replace(run.path / "best.safetensors")
        with pytest.raises(ft.CommandError, match="best.safetensors"):
            run.predict(photo)


def test_threads_get_their_own_answers(run, photos):
    paths = sorted(photos.glob("*/*"))
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(run.predict, paths)) == list(map(run.predict, paths))


def data_sets(paths):
    """Returns these images in each kind of data set. The names of the splits are not in alphabetical order."""
    table = datasets.Dataset.from_dict({"image": paths, "label": [0] * len(paths)})
    splits = [
        datasets.DatasetDict(train=whole.take(2), test=whole.skip(2).remove_columns("label"))
        for whole in (table, table.cast_column("image", datasets.Image()))
    ]
    return [pd.DataFrame({"file": paths}), pl.DataFrame({"file": paths}), *splits]


@pytest.mark.filterwarnings("ignore:converting parquet")
def test_predict_and_embed_take_every_data_set_in_its_order_and_leave_no_copy(run, photos):
    paths = [os.path.relpath(photos / name) for name in ("red/0.png", "blue/0.png", "green/0.png")]
    expected, (features, _) = run.predict(paths, top=2), run.embed(paths)
    for at, data in enumerate(data_sets(paths)):
        predictions = run.predict(data, top=2)
        for prediction, other in zip(predictions, expected, strict=True):
            assert prediction.probabilities == pytest.approx(other.probabilities, abs=1e-4)
            assert prediction.path == (other.path if at < 3 else None)
        if at >= 2:
            np.testing.assert_allclose(run.embed(data)[0], features, atol=1e-4)
    assert not os.listdir()


@pytest.mark.parametrize("create", [pd.DataFrame, pl.DataFrame])
def test_an_empty_row_never_shifts_the_results_unnoticed(run, photo, create):
    data = create({"path": [str(photo), None, str(photo)], "note": ["a", None, "b"]})
    with pytest.raises(ft.DataError, match="no image in 1 of its rows, first at position 1"):
        run.predict(data)
    with pytest.warns(UserWarning, match="first at position 1; the results have no row"):
        assert len(run.embed(data)[0]) == 2


def test_predict_takes_a_folder_an_archive_and_the_options_of_the_command(run, photos, photo):
    paths = sorted(map(str, (photos / "red").iterdir()))
    assert [prediction.path for prediction in run.predict(photos / "red")] == paths
    assert len(run.predict(shutil.make_archive("photos", "zip", photos) + "/red")) == 12
    prediction = run.predict(Image.open(photo), workers=1)
    assert (prediction.label, prediction.path) == (run.predict(photo).label, None)
    with pytest.raises(ft.DataError, match="image 1 .*missing.png"):
        run.predict(pd.DataFrame({"path": [photo, "missing.png"]}))


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        (ft.Prediction, ("red", {"red": 1.0}, False)),
        (ft.MultiLabelPrediction, (["red"], {"red": 1.0})),
        (ft.RegressionPrediction, ({"age": 3.0}, {"age": None})),
    ],
)
def test_the_path_is_the_last_field_of_a_prediction(kind, fields):
    assert dataclasses.astuple(kind(*fields, path="1.png")) == (*fields, "1.png")
