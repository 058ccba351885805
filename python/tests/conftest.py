"""Shared fixtures. `make python-test` puts the package on PYTHONPATH and the programs on PATH."""

import os
import random

import pytest
from PIL import Image
from support import COLOURS, TINY

import finetune_rs as ft

for name in [name for name in os.environ if name.startswith("FINETUNE_")]:
    del os.environ[name]
os.environ.update(HF_HUB_OFFLINE="1", ORT_DISABLE_TELEMETRY="1", FINETUNE_METRICS_LISTEN="127.0.0.1:0")
# Tests look for details, and for sentences that the default console would wrap.
os.environ["FINETUNE_VERBOSE"] = "true"


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="session")
def photos(tmp_path_factory):
    """A folder with 12 noisy images of each of three colours."""
    folder, generator = tmp_path_factory.mktemp("photos"), random.Random(0)
    for colour in COLOURS:
        (folder / colour).mkdir()
        for number in range(12):
            noise = Image.frombytes("RGB", (48, 40), generator.randbytes(48 * 40 * 3))
            Image.blend(Image.new("RGB", noise.size, colour), noise, 0.3).save(folder / colour / f"{number}.png")
    return folder


@pytest.fixture(scope="session")
def finished_run(photos, tmp_path_factory):
    """The directory of a run that tests must not change."""
    return ft.train(photos, **TINY | {"epochs": 6, "run_dir": tmp_path_factory.mktemp("runs") / "finished"}).path


@pytest.fixture
def run(finished_run):
    with ft.Run(finished_run) as opened:
        yield opened
