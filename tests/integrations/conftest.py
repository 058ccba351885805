"""Tests against the real MLflow, Weights & Biases, timm and transformers. Nothing is sent to their services."""

import os
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

for name in [name for name in os.environ if name.startswith(("FINETUNE_", "MLFLOW_", "WANDB_"))]:
    del os.environ[name]
os.environ.update(
    DO_NOT_TRACK="true",
    FINETUNE_DEVICE="cpu",
    FINETUNE_METRICS_LISTEN="127.0.0.1:0",
    FINETUNE_THREADS_PER_WORKER="1",
    HF_HUB_DISABLE_TELEMETRY="1",
    HF_HUB_OFFLINE="1",
    MLFLOW_DISABLE_TELEMETRY="true",
    WANDB_BASE_URL="http://127.0.0.1:9",
    WANDB_ERROR_REPORTING="false",
    WANDB_MODE="offline",
    no_proxy="127.0.0.1",
)


@pytest.fixture(autouse=True)
def photos(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Path]:
    """Fills `photos` in an empty working directory with three classes whose colours overlap."""
    monkeypatch.chdir(tmp_path)
    random = np.random.default_rng(0)
    for label, name in enumerate(["blue", "green", "red"]):
        Path("photos", name).mkdir(parents=True)
        for number in range(40):
            pixels = 100 + 50 * np.eye(3)[2 - label] + random.normal(0, 20, 3) + random.normal(0, 30, (50, 60, 3))
            Image.fromarray(pixels.clip(0, 255).astype("uint8")).save(f"photos/{name}/{number}.png")
    return sorted(Path("photos").glob("*/*"))
