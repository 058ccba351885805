"""Each kind of input crossed with each entry point. A cell works, or `REFUSED` has the cause that its error names."""

import csv
import json
import shutil
import subprocess
import warnings
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import onnxruntime
import pydicom
import pytest
import tifffile
from PIL import Image
from support import TINY

import finetune_rs as ft
from finetune_rs.programs import flags

pytestmark = pytest.mark.filterwarnings("ignore::finetune_rs.ResultWarning")

HEIGHT, WIDTH = 24, 40
CLASSES = ["dark", "light"]
SETTINGS = TINY | {"epochs": 4, "patience": 9, "batch_size": 8, "validation_fraction": 0.25, "no_tensorboard": True}


def picture(path, x):
    """Like each writer, this saves `x`, which has six bands from 0 to 1, and returns the values that the model gets."""
    Image.fromarray((255 * x[..., :3]).astype("uint8")).save(path)
    return np.asarray(Image.open(path))


def thermal_png(path, x):
    values = (29_000 + 900 * x[..., 0]).astype("uint16")
    Image.fromarray(values).save(path)
    return values[..., None]


def tiff_with_bands_last(path, x):
    values = (4000 * x).astype("uint16")
    tifffile.imwrite(path, values)
    return values


def tiff_with_scale(path, x):
    stored = (1000 + 4000 * x).astype("uint16")
    item = '<Item name="{}" sample="{}" role="{}">{}</Item>'
    declared = {"scale": 1e-4, "offset": -0.1}
    items = [item.format(role.upper(), band, role, value) for band in range(6) for role, value in declared.items()]
    tags = [(42112, "s", 0, f"<GDALMetadata>{''.join(items)}</GDALMetadata>")]
    tifffile.imwrite(path, stored, photometric="minisblack", planarconfig="contig", extratags=tags, metadata=None)
    return stored * 1e-4 - 0.1


def ct_slice(path, x):
    stored = (1400 * x[..., 0]).astype("uint16")
    data = pydicom.Dataset()
    data.SOPClassUID, data.Modality = pydicom.uid.CTImageStorage, "CT"
    data.set_pixel_data(stored, "MONOCHROME2", 12)
    data.RescaleSlope, data.RescaleIntercept = 1, -1024
    data.save_as(path, enforce_file_format=True)
    return stored[..., None] - 1024.0


def array(path, x):
    np.save(path, (20 * x - 30).astype("float32"))
    return np.load(path)


def folders(folder):
    return folder


def archive(folder):
    return Path(shutil.make_archive(str(folder), "zip", folder))


def table(folder):
    rows = [f"{file.relative_to(folder)},{file.parent.name}\n" for file in sorted(folder.glob("*/*"))]
    (folder / "list.csv").write_text("path,label\n" + "".join(rows))
    return folder / "list.csv"


# The name of the files, their writer, their container, and further settings.
KINDS = {
    "JPEG": ("{}.jpg", picture, folders, {}),
    "PNG in a list": ("{}.png", picture, table, {}),
    "16-bit PNG": ("{}.png", thermal_png, folders, {}),
    "TIFF of tifffile": ("{}.tif", tiff_with_bands_last, folders, {"bands": "all"}),
    "GeoTIFF with a scale": ("{}.tif", tiff_with_scale, folders, {"bands": "all"}),
    "DICOM": ("{}.dcm", ct_slice, folders, {}),
    "DICOM without an extension": ("IM{:04}", ct_slice, folders, {}),
    "DICOM per image": ("{}.dcm", ct_slice, table, {"intensity_range": "per-image"}),
    "arrays in a zip file": ("{}.npy", array, archive, {}),
}
REFUSED = {
    ("DICOM per image", "export_onnx"): "its own percentiles; use --raw",
    ("16-bit PNG", "export_html"): "cannot be exported as HTML",
    ("TIFF of tifffile", "export_html"): "cannot be exported as HTML",
    ("GeoTIFF with a scale", "export_html"): "cannot be exported as HTML",
    ("DICOM", "export_html"): "cannot be exported as HTML",
    ("DICOM without an extension", "export_html"): "cannot be exported as HTML",
    ("DICOM per image", "export_html"): "cannot be exported as HTML",
    ("arrays in a zip file", "export_html"): "cannot be exported as HTML",
}


class Refused(Exception):
    pass


def coordinator(*arguments):
    ended = subprocess.run(["coordinator", *map(str, arguments)], capture_output=True, text=True, check=False)
    if ended.returncode != 0:
        raise Refused(ended.stderr)
    return ended


@dataclass
class Case:
    kind: str
    data: Path
    flags: list
    run: Path
    # One image of the data set, the values that it holds, and its probabilities according to `predict`.
    file: Path
    values: np.ndarray
    probabilities: list


@pytest.fixture(scope="module", params=KINDS)
def case(request, tmp_path_factory):
    name, write, contain, settings = KINDS[request.param]
    root, generator = tmp_path_factory.mktemp("kind"), np.random.default_rng(0)
    for number in range(32):
        file = root / "data" / CLASSES[number % 2] / name.format(number)
        file.parent.mkdir(parents=True, exist_ok=True)
        values = write(file, 0.7 * generator.random((HEIGHT, WIDTH, 6)) + 0.3 * (number % 2))
    data = contain(root / "data")
    given = flags(SETTINGS | settings | {"data": data})
    coordinator(*given, "--run-dir", root / "run")
    row = json.loads(coordinator("predict", root / "run", file, "--json", "--uncalibrated").stdout)
    by_class = dict(zip(row["classes"], row["probabilities"], strict=True))
    return Case(request.param, data, given, root / "run", file, values, [by_class[name] for name in CLASSES])


def train(case):
    split = json.loads((case.run / "split.json").read_text())
    assert (len(split["train"]), len(split["validation"])) == (24, 8)
    assert ('bands = "all:6"' in (case.run / "config.toml").read_text()) == (case.values.shape[2] == 6)
    kinds = {record.kind for record in ft.Run(case.run).warning_records}
    assert kinds <= {"optimistic_result", "not_above_baseline", "unlearned_outputs"}


def resume(case):
    shutil.copytree(case.run, "resumed")
    coordinator("--resume", "resumed", "--epochs=5")
    coordinator(*[flag for flag in case.flags if not flag.startswith("--epochs")], "--epochs=5", "--run-dir=whole")
    resumed, whole = ([epoch["validation_loss"] for epoch in ft.Run(run).history] for run in ("resumed", "whole"))
    assert len(resumed) == 5 and resumed == whole


def sweep(case):
    coordinator("sweep", *case.flags, "--vary=label-smoothing=0,0.1", "--run-dir=sweep")
    first, second = (ft.Run(candidate.location).history[-1] for candidate in ft.Run("sweep").candidates)
    assert first["validation_loss"] == ft.Run(case.run).history[-1]["validation_loss"] != second["validation_loss"]


def evaluate(case):
    results = json.loads(coordinator("evaluate", case.run, "--json").stdout)
    best = min(epoch["validation_loss"] for epoch in ft.Run(case.run).history)
    assert (results["samples"], results["loss"]) == (8, pytest.approx(best, abs=1e-4))


def predict(case):
    ended = coordinator("predict", case.run, case.data, "--uncalibrated", "--output=rows.csv")
    with open("rows.csv") as file:
        rows = list(csv.DictReader(file))
    [own] = [row for row in rows if row["path"].endswith(f"/{case.file.name}")]
    assert float(own["probability"]) == pytest.approx(max(case.probabilities), abs=1e-3)
    assert len(rows) == 32 and "warning" not in ended.stderr


def embed(case):
    ended = coordinator("embed", case.run, case.data, "--output=features.npy")
    assert len(np.unique(np.load("features.npy"), axis=0)) == 32 and "warning" not in ended.stderr


def export_onnx(case):
    coordinator("export", case.run, "--output=model.onnx")
    session = onnxruntime.InferenceSession("model.onnx")
    images = case.values if "uint8" in session.get_inputs()[0].type else case.values.astype("float32")
    [[found]] = session.run(["probabilities"], {"images": images[None]})
    assert found == pytest.approx(case.probabilities, abs=5e-3)


def export_html(case):
    coordinator("export", case.run, "--output=model.html")
    assert all(name in Path("model.html").read_text() for name in CLASSES)


def python(case):
    with ft.Run(case.run) as run, warnings.catch_warnings():
        warnings.simplefilter("error")
        for image in case.file, case.file.read_bytes(), case.values:
            found = run.predict(image, uncalibrated=True).probabilities
            assert [found[name] for name in CLASSES] == pytest.approx(case.probabilities, abs=1e-3)


@pytest.mark.parametrize("entry", [train, resume, sweep, evaluate, predict, embed, export_onnx, export_html, python])
def test_each_cell_works_or_is_refused_with_its_cause(case, entry):
    if cause := REFUSED.get((case.kind, entry.__name__)):
        with pytest.raises(Refused, match=cause):
            entry(case)
    else:
        entry(case)
