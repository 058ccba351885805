"""Runs the shell and Python examples of getting started and the guides, as they are printed and in their order.

The examples find the files that they name: small generated data sets, random "pretrained" weights and finished runs.
Environment variables keep the runs short.
"""

import csv
import io
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import numpy as np
import pytest
import safetensors.torch
import tifffile
import timm
import torch
import torchvision
from PIL import Image
from support import COLOURS, review_content, save_decisions

DOCS = Path(__file__).resolve().parents[2] / "docs"
BLOCK = re.compile(r"^```(sh|python)\n(.*?)^```", re.MULTILINE | re.DOTALL)

# `make install-test`, `engine-test`, `k8s-test`, `slurm-test` and `bucket-test` cover these pages.
TESTED_ELSEWHERE = {"installation", "docker", "kubernetes", "slurm", "spot-instances"}
PAGES = [
    page
    for section in ("getting-started", "guides")
    for page in sorted((DOCS / section).glob("*.md"))
    if page.stem not in TESTED_ELSEWHERE
]
# An example with one of these needs GPUs, other machines, a bucket or another project's program.
CANNOT_RUN = re.compile(
    r"--device cuda|no.spawn|http://HOST|s3://|^(onnx2tf|torchrun|tensorboard|wandb|mlflow|import mlflow|import wandb)"
)

SHORT_RUNS = {
    "FINETUNE_DEVICE": "cpu",
    "FINETUNE_EPOCHS": "1",
    "FINETUNE_IMAGE_SIZE": "42",
    "FINETUNE_MODEL": "mobilenetv3_large_100",
    "FINETUNE_PRECISION": "fp32",
    "FINETUNE_THREADS_PER_WORKER": "1",
    "FINETUNE_GRACE": "300",
    "FINETUNE_METRICS_LINGER": "0",
}
FEW_IMAGES = {"FINETUNE_LIMIT_PER_CLASS": "8"}
PAGE_VARIABLES = {
    # These train on the demo set or on a thousand shards.
    "first-run": FEW_IMAGES,
    "monitoring": FEW_IMAGES,
    "large-data": FEW_IMAGES,
    # One epoch would otherwise fit only a linear probe, on which a varied learning rate has no effect.
    "sweeps": {"FINETUNE_EPOCHS": "2"},
    # The teacher of a limit would ignore the short settings. tests/tests/training/students.rs covers it.
    "small-models": {"FINETUNE_RECIPE": "transfer"},
    # The finished runs then have an epoch left, like interrupted ones.
    "resuming": {"FINETUNE_EPOCHS": "2", "FINETUNE_PATIENCE": "100"},
}
BUILT_IN_WEIGHTS = (
    "mobilenetv3_large_100.ra_in1k",
    "resnet50.tv_in1k",
    "convnext_tiny.fb_in22k",
    "vit_base_patch14_dinov2.lvd142m",
)
HUB_MODEL = "mobilenetv4_conv_small.e2400_r224_in1k"


def examples(page):
    """Yields the language and the code of each command and of each Python block."""
    for language, code in BLOCK.findall(page.read_text()):
        parts = [code] if language == "python" else code.replace("\\\n", "").splitlines()
        yield from ((language, part) for part in parts if part.strip() and not part.startswith("#"))


def seemingly_trained(model):
    """Returns the model's state dict, with biases and normalization layers that no longer look initialised."""
    torch.manual_seed(0)
    for parameter in model.parameters():
        if parameter.ndim == 1:
            parameter.data += 0.05 * torch.randn_like(parameter)
    if any(isinstance(module, torch.nn.BatchNorm2d) for module in model.modules()):
        model.train()(torch.randn(8, 3, 64, 64))
    return model.state_dict()


def write_weights(folder):
    """Puts weights where finetune, timm and torchvision look before they download."""
    snapshot = folder / f"hub/models--timm--{HUB_MODEL}/snapshots/{'0' * 40}"
    references = snapshot.parent.parent / "refs"
    checkpoints = folder / "torch/hub/checkpoints"
    for directory in (folder / "weights", snapshot, references, checkpoints):
        directory.mkdir(parents=True)
    files = {name: folder / f"weights/{name}.safetensors" for name in BUILT_IN_WEIGHTS}
    for name, file in (files | {HUB_MODEL: snapshot / "model.safetensors"}).items():
        safetensors.torch.save_file(seemingly_trained(timm.create_model(name)), file)
    (references / "main").write_text(snapshot.name)
    url = torchvision.models.RegNet_Y_400MF_Weights.DEFAULT.url
    torch.save(seemingly_trained(torchvision.models.regnet_y_400mf()), checkpoints / Path(url).name)


def write_list(file, header, rows):
    file.parent.mkdir(exist_ok=True)
    with file.open("w", newline="") as opened:
        csv.writer(opened).writerows([header, *rows])


def write_shard(file, key, label, image):
    with tarfile.open(file, "w") as shard:
        for name, content in ((f"{key}.png", image.read_bytes()), (f"{key}.cls", str(label).encode())):
            member = tarfile.TarInfo(name)
            member.size = len(content)
            shard.addfile(member, io.BytesIO(content))


def save_named_bands(path, bands):
    item = '<Item name="DESCRIPTION" sample="{}" role="description">B{}</Item>'
    items = "".join(item.format(band, band + 1) for band in range(len(bands)))
    tags = [(42112, "s", 0, f"<GDALMetadata>{items}</GDALMetadata>")]
    layout = {"photometric": "minisblack", "planarconfig": "separate", "metadata": None}
    tifffile.imwrite(path.with_suffix(".tif"), bands.astype("float32"), extratags=tags, **layout)


def write_data(folder, photos):
    """Writes the data sets that the examples name."""
    for name in ("photos", "imagenet", "lines", "grains"):
        shutil.copytree(photos, folder / name)
    images = [(COLOURS.index(image.parent.name), int(image.stem), image) for image in sorted(photos.glob("*/*"))]
    for label, number, image in images:
        for name in ("frames/{}/video{}_1.png", "defects/{}/{}.png", "defects/{}/{}_mask.png"):
            copy = folder / name.format(COLOURS[label], f"{label}{number}")
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(image, copy)
        # `evaluate --data` leaves out files with the bytes of a training image.
        other = folder / "more-photos" / COLOURS[label] / image.name
        other.parent.mkdir(parents=True, exist_ok=True)
        other.write_bytes(image.read_bytes() + b"\0")
        for name, shape in (("sentinel", (13, 20, 20)), ("ct", (20, 20)), ("mri", (20, 20))):
            (folder / name / COLOURS[label]).mkdir(parents=True, exist_ok=True)
            values = np.random.default_rng([label, number]).normal(50 * label, 100, shape)
            save = save_named_bands if name == "sentinel" else np.save
            save(folder / name / COLOURS[label] / str(number), values)
    (folder / "inbox").mkdir()
    for number in range(4):
        noise = np.random.default_rng(number).integers(256, size=(40, 40, 3), dtype=np.uint8)
        Image.fromarray(noise).save(folder / f"inbox/{number}.png")
    shutil.copyfile(images[0][2], folder / "photo.jpg")
    for name, header, cells in (
        ("labels.csv", ["label"], lambda label, number: [COLOURS[label]]),
        ("metadata.csv", ["dx", "lesion_id"], lambda label, number: [COLOURS[label], f"{label}-{number // 2}"]),
        ("leaves.csv", ["miner", "rust", "phoma"], lambda label, number: [int(label == 0), label % 2, number % 2]),
        ("train.csv", ["Edema", "Fracture"], lambda label, number: [(1, "", -1)[label], (1, 0)[number % 2]]),
        ("cells.csv", ["red", "white"], lambda label, number: [5 * label + number % 3, number]),
    ):
        write_list(folder / name, ["path", *header], [[image, *cells(*place)] for *place, image in images])
    (folder / "shards").mkdir()
    for name, count in (("train-{:04}", 1024), ("val-{:02}", 64)):
        for shard in range(count):
            label, _, image = images[shard % len(images)]
            write_shard(folder / f"shards/{name.format(shard)}.tar", name.format(shard), label, image)


@pytest.fixture(scope="module")
def workplace(photos, tmp_path_factory):
    """A folder with the inputs of all examples, and the environment in which they run."""
    folder = tmp_path_factory.mktemp("manual")
    write_weights(folder / "data")
    write_data(folder, photos)
    with pytest.MonkeyPatch.context() as patch:
        places = {"HF_HUB_CACHE": "data/hub", "TORCH_HOME": "data/torch", "XDG_CACHE_HOME": "data/cache"}
        for name, value in (SHORT_RUNS | {name: folder / place for name, place in places.items()}).items():
            patch.setenv(name, str(value))
        patch.setenv("FINETUNE_PYTHON", sys.executable)
        train = "coordinator --data photos --recipe finetune --test-fraction 0.2 --run-dir runs/TIME"
        subprocess.run(train.split(), cwd=folder, check=True)
        yield folder


@pytest.mark.filterwarnings("ignore::finetune_rs.ResultWarning")
def test_the_python_example_of_the_readme_runs(workplace, monkeypatch, capsys):
    """tests/tests/project/quick_start.rs runs its shell commands."""
    for name in ("photos", "photo.jpg", "data"):
        Path(name).symlink_to(workplace / name)
    monkeypatch.setenv("FINETUNE_LIMIT_PER_CLASS", "8")
    readme = DOCS.parent / "README.md"
    (code,) = (code for language, code in examples(readme) if language == "python")
    exec(compile(code, str(readme), "exec"), {})  # noqa: S102
    assert capsys.readouterr().out.splitlines()[-1] in COLOURS


@pytest.mark.filterwarnings("ignore::finetune_rs.ResultWarning")
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_the_examples_of_a_page_run(page, workplace, monkeypatch):
    for entry in workplace.iterdir():
        if entry.name != "runs":
            Path(entry.name).symlink_to(entry)
    shutil.copytree(workplace / "runs", "runs")
    for name in "AB":
        shutil.copytree("runs/TIME", f"runs/{name}")
    for name, value in PAGE_VARIABLES.get(page.stem, {}).items():
        monkeypatch.setenv(name, value)
    runnable = [(language, code) for language, code in examples(page) if not CANNOT_RUN.search(code)]
    assert runnable
    variables = {}
    for language, code in runnable:
        print(code)
        if language == "sh":
            # A model with random "pretrained" weights may miss a required score.
            allowed = (0, 13) if "--required-score" in code else (0,)
            assert subprocess.run(["sh", "-e", "-c", code], check=False).returncode in allowed, code
            if code.startswith("coordinator review runs/TIME"):
                content = review_content("runs/TIME/review.html")
                save_decisions("decisions-2643ae24.csv", content, content["unlabelled"], COLOURS)
        else:
            exec(compile(code, str(page), "exec"), variables)  # noqa: S102
