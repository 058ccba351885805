"""Runs the shell and Python examples of getting started and the guides, as they are printed and in their order.

The examples find the files that they name: small generated data sets, random "pretrained" weights and finished runs.
Environment variables keep the runs short. A command that does not run here must be listed with its reason.
"""

import contextlib
import csv
import functools
import hashlib
import io
import json
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tarfile
import threading
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path

import numpy as np
import pytest
import safetensors.torch
import tifffile
import timm
import torch
import torchvision
from PIL import Image
from support import COLOURS, review_content, save_decisions, wait_until
from test_mlflow import Server
from tools.fake_gpu import fake_gpus

from tools import in_background

DOCS = Path(__file__).resolve().parents[2] / "docs"
README = DOCS.parent / "README.md"
BLOCK = re.compile(r"^```(sh|python)\n(.*?)^```", re.MULTILINE | re.DOTALL)
ANY_BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
# Code of several words in a sentence is a command, unless it only names a command, an option or an output.
NO_COMMAND = re.compile(
    r"coordinator \w+$|cargo install$|(worker|export|embed|photos) --[\w-]+( \w+)?$|test accuracy|interrupted |via "
)

MANUAL = {page.stem: page for name in ("getting-started", "guides") for page in sorted((DOCS / name).glob("*.md"))}
# Each command of these pages is in one of the two lists below.
TESTED_ELSEWHERE = {"installation", "docker", "kubernetes", "slurm", "spot-instances"}
PAGES = [page for name, page in MANUAL.items() if name not in TESTED_ELSEWHERE]
# These commands need a server, a fake GPU or a checkout, so each has a test of its own in this file.
OWN_TESTS = {
    "checkout": r"^make train$|^export PATH=",
    "download": r"^coordinator fetch (caltech101|weights)$",
    "fake GPU": r"^CUDA_VISIBLE_DEVICES=.* --device cuda$",
    "MLflow": r"--mlflow-uri http://HOST:5000$",
    "remote workers": r"--no-spawn|^worker --coordinator http://HOST:7000 ",
    "service": r"^(gunicorn|curl) ",
    "token": r"> deploy/k8s/base/join-token\)$",
}
# These commands do not run here. Each reason names the test that runs the command, or one like it, if there is one.
NOT_RUN_HERE = {
    r"^make test$": "It is a step of .ci/run.",
    r"^coordinator doctor$": "It takes long. tests/tests/gpu/doctor.rs runs it.",
    r"^(import wandb|mlflow server$|tensorboard |ssh )": "They need further programs: `make integrations-test`.",
    r"^(coordinator fetch cuda|rsync) ": "They download and copy gigabytes: `make integrations-test`.",
    r"s3://": "It needs a bucket: `make bucket-test`.",
    r"^(pip install|cargo install|export LIBTORCH=|sh install\.sh)": "It needs a build: `make install-test`.",
    r"(^| )docker ": "It needs Docker: `make engine-test`.",
    r"^(kubectl|kind|minikube) ": "It needs Kubernetes: `make k8s-test`.",
    r"^(sbatch|scontrol) ": "It needs Slurm: `make slurm-test`.",
    r"^onnx2tf ": "It needs Python 3.12: `make litert-test`.",
    r"^wsl ": "It needs Windows.",
    r"^torchrun ": "It is timm's command, for comparison.",
}
SET_APART = re.compile("|".join([*OWN_TESTS.values(), *NOT_RUN_HERE]))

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
        if language == "python":
            yield language, code
        else:
            lines = code.replace("\\\n", "").splitlines()
            yield from ((language, line) for line in lines if line.strip() and not line.startswith("#"))


def inline_commands(page):
    spans = re.findall(r"`([^`\n]+)`", ANY_BLOCK.sub("", page.read_text()))
    return [span for span in spans if re.match(r"[a-z][\w-]* \S", span) and not NO_COMMAND.match(span)]


def commands(page):
    """Returns the code of the page's examples and inline commands."""
    return [code for _, code in examples(page)] + inline_commands(page)


def commands_for(test, page):
    return [code for code in commands(MANUAL[page]) if re.search(OWN_TESTS[test], code)]


def shell(code):
    """Runs a command that must succeed, and returns its standard output."""
    ended = subprocess.run(["sh", "-e", "-c", code], check=False, stdout=subprocess.PIPE, text=True)
    assert ended.returncode == 0, f"{code}\n{ended.stdout}"
    return ended.stdout


@contextlib.contextmanager
def serving(server):
    """Yields the URL of an HTTP server on loopback."""
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def built_programs():
    return Path(shutil.which("coordinator")).parent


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
    # `fetch weights --sha256` leaves these files, with which other weights can stand in for the published ones.
    for file in files.values():
        Path(f"{file}.sha256").write_text(hashlib.sha256(file.read_bytes()).hexdigest())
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
    # A recall of 0.9 takes 29 validation images.
    for name, count, brightest in (("defect", 190, 256), ("good", 30, 128)):
        (folder / "parts" / name).mkdir(parents=True)
        for number in range(count):
            noise = np.random.default_rng([brightest, number]).integers(brightest, size=(40, 40, 3), dtype=np.uint8)
            Image.fromarray(noise).save(folder / f"parts/{name}/{number}.png")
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


@pytest.fixture
def inputs(workplace, working_directory, monkeypatch):
    """Fills the working directory with the inputs of all examples, and with a copy of the finished run."""
    for entry in workplace.iterdir():
        if entry.name != "runs":
            Path(entry.name).symlink_to(entry)
    shutil.copytree(workplace / "runs", "runs")
    monkeypatch.setenv("no_proxy", "127.0.0.1")


def test_every_command_runs_or_is_listed_with_its_reason():
    """tests/tests/project/quick_start.rs fails for a command in the README's blocks that it cannot run."""
    listed = inline_commands(README)
    for name, page in MANUAL.items():
        languages = [language for language, _ in ANY_BLOCK.findall(page.read_text())]
        assert set(languages) <= {"sh", "python", "text", "csv", "yaml"}, name
        assert sum(language in ("sh", "python") for language in languages) == len(BLOCK.findall(page.read_text()))
        listed += commands(page) if name in TESTED_ELSEWHERE else inline_commands(page)
    assert [code for code in listed if not SET_APART.search(code)] == []
    everything = listed + [code for page in PAGES for code in commands(page)]
    assert [pattern for pattern in NOT_RUN_HERE if not any(re.search(pattern, code) for code in everything)] == []
    # A test takes its commands from these pages only.
    pages = {test: [name for name in MANUAL if commands_for(test, name)] for test in OWN_TESTS}
    assert pages == {
        "checkout": ["installation"],
        "download": ["first-run", "slurm"],
        "fake GPU": ["distributed"],
        "MLflow": ["monitoring"],
        "remote workers": ["distributed"],
        "service": ["prediction"],
        "token": ["kubernetes"],
    }


@pytest.mark.filterwarnings("ignore::finetune_rs.ResultWarning")
def test_the_python_example_of_the_readme_runs(workplace, monkeypatch, capsys):
    """tests/tests/project/quick_start.rs runs its shell commands."""
    for name in ("photos", "photo.jpg", "data"):
        Path(name).symlink_to(workplace / name)
    monkeypatch.setenv("FINETUNE_LIMIT_PER_CLASS", "8")
    (code,) = (code for language, code in examples(README) if language == "python")
    exec(compile(code, str(README), "exec"), {})  # noqa: S102
    assert capsys.readouterr().out.splitlines()[-1] in COLOURS


@pytest.mark.filterwarnings("ignore::finetune_rs.ResultWarning")
@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_the_examples_of_a_page_run(page, inputs, monkeypatch):
    for name in "AB":
        shutil.copytree("runs/TIME", f"runs/{name}")
    for name, value in PAGE_VARIABLES.get(page.stem, {}).items():
        monkeypatch.setenv(name, value)
    runnable = [(language, code) for language, code in examples(page) if not SET_APART.search(code)]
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


def test_make_train_trains_and_the_exports_find_the_programs(inputs, monkeypatch):
    """The programs are built already, so make skips the installation and Cargo."""
    train, export, *mentions = commands_for("checkout", "installation")
    assert set(mentions) <= {train}
    for name in ("Makefile", "python", "worker"):
        Path(name).symlink_to(DOCS.parent / name)
    Path("target").mkdir()
    Path("target/release").symlink_to(built_programs())
    for name in ("CARGO_TARGET_DIR", "MAKEFLAGS", "ARGS", "FINETUNE_MODEL", "PYTHONPATH"):
        monkeypatch.delenv(name, raising=False)
    for name, value in (FEW_IMAGES | {"FINETUNE_RUN_DIR": "runs/demo"}).items():
        monkeypatch.setenv(name, value)
    shell(f"{train} --assume-old=setup BUILD=true")
    assert Path("runs/demo/report.html").is_file()
    package = f"{shlex.quote(sys.executable)} -c 'import finetune_rs; print(finetune_rs.__file__)'"
    program, module = map(Path, shell(f"{export}; command -v coordinator; {package}").splitlines())
    assert program == Path.cwd() / "target/release/coordinator"
    assert module.samefile("python/finetune_rs/__init__.py")


def test_the_downloads_arrive_from_a_mirror(photos, tmp_path, monkeypatch):
    mirror = tmp_path / "mirror"
    mirror.mkdir()
    with tarfile.open(mirror / "CALTECH101", "w:gz") as archive:
        archive.add(photos, "101_ObjectCategories")
    safetensors.torch.save_file({"fc.bias": torch.zeros(3)}, mirror / "WEIGHTS")
    for name in ("HF_HUB_CACHE", "TORCH_HOME", "XDG_CACHE_HOME"):
        monkeypatch.setenv(name, str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with serving(HTTPServer(("127.0.0.1", 0), functools.partial(SimpleHTTPRequestHandler, directory=mirror))) as url:
        for file in mirror.iterdir():
            monkeypatch.setenv(f"FINETUNE_FETCH_{file.name}_URL", f"{url}/{file.name}")
            monkeypatch.setenv(f"FINETUNE_FETCH_{file.name}_SHA256", hashlib.sha256(file.read_bytes()).hexdigest())
        for code in commands_for("download", "first-run") + commands_for("download", "slurm"):
            shell(code)
    assert len(list(Path("data/caltech101").rglob("*.png"))) == len(list(photos.rglob("*.png")))
    (weights,) = Path("cache/finetune/weights").glob("*.safetensors")
    assert weights.read_bytes() == (mirror / "WEIGHTS").read_bytes()


def test_the_command_for_chosen_gpus_trains_on_fake_ones(inputs, monkeypatch):
    (code,) = commands_for("fake GPU", "distributed")
    shell("coordinator train photos --model tiny --pretrained none --run-dir tiny")
    # Without their metadata, the weights pass for pretrained ones.
    safetensors.torch.save_file(safetensors.torch.load_file("tiny/best.safetensors"), "tiny.safetensors")
    for name, value in {"MODEL": "tiny", "PRETRAINED": "tiny.safetensors", "EPOCHS": "4", "PRECISION": "bf16"}.items():
        monkeypatch.setenv(f"FINETUNE_{name}", value)
    # `--head soft` factorizes a matrix with a row for each feature of the tiny model, and one for the bias.
    with fake_gpus(built_programs(), FAKEGPU_IDENTITY_ROWS="129"):
        assert "NCCL" in shell(f"{code} 2>&1")


def test_the_command_for_mlflow_logs_to_its_experiment(inputs, monkeypatch):
    class ServerWithExperiment(Server):
        def answer(self, method, body):
            if method == "experiments/get-by-name" and body["experiment_name"] == "photos":
                return {"experiment": {"experiment_id": "7"}}
            if method == "runs/create":
                experiments.append(body["experiment_id"])
            return super().answer(method, body)

    (code,) = commands_for("MLflow", "monitoring")
    for name in ("MLFLOW_EXPERIMENT_ID", "MLFLOW_TRACKING_USERNAME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("MLFLOW_TRACKING_TOKEN", "secret-token")
    server, experiments = ServerWithExperiment(), []
    with serving(server) as url:
        shell(code.replace("http://HOST:5000", url))
    assert experiments == ["7"]
    assert server.runs[0]["info"]["status"] == "FINISHED"


def test_a_launcher_joins_the_elastic_run(inputs):
    """One launcher on loopback starts the eight workers, on the CPU.

    tests/tests/training/auto_recipe.rs runs the guide's other coordinator, with workers on two hosts.
    """
    (token,) = (code for code in commands(MANUAL["distributed"]) if "umask" in code)
    _, launcher, elastic = commands_for("remote workers", "distributed")
    shell(token)
    log = Path("coordinator.log")
    arguments = shlex.split(elastic.replace("0.0.0.0:7000", "127.0.0.1:0"))
    assert "127.0.0.1:0" in arguments
    with log.open("w") as output, in_background(arguments, stdout=output, stderr=output) as coordinator:
        hint = re.compile(r"`worker --coordinator (http://127\.0\.0\.1:\d+) ")
        wait_until(lambda: hint.search(log.read_text()) or coordinator.poll() is not None)
        assert coordinator.poll() is None, log.read_text()
        launcher = launcher.replace("http://HOST:7000", hint.search(log.read_text())[1])
        with in_background(shlex.split(launcher.replace("--nproc-per-node gpu", "--nproc-per-node 8"))) as workers:
            assert workers.wait(900) == 0, log.read_text()
        assert coordinator.wait(900) == 0, log.read_text()


def test_curl_gets_a_prediction_from_the_service(inputs, monkeypatch):
    """test_serving.py checks the answers to concurrent requests."""
    (code,) = (code for _, code in examples(MANUAL["prediction"]) if code.startswith("# service.py"))
    Path("service.py").write_text(code)
    gunicorn, curl = commands_for("service", "prediction")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        descriptor, (_, port) = listener.fileno(), listener.getsockname()
        monkeypatch.setenv("GUNICORN_CMD_ARGS", f"--bind=fd://{descriptor} --timeout=300 --no-control-socket")
        assert curl.endswith(" localhost:8000")
        with in_background([sys.executable, "-m", *shlex.split(gunicorn)], pass_fds=[descriptor]):
            answer = shell(curl.replace("localhost:8000", f"--max-time 300 127.0.0.1:{port}"))
    assert json.loads(answer)["label"] in COLOURS


def test_the_token_for_kubernetes_is_private_and_long():
    (code,) = commands_for("token", "kubernetes")
    token = Path("deploy/k8s/base/join-token")
    token.parent.mkdir(parents=True)
    shell(code)
    assert token.stat().st_mode & 0o777 == 0o600
    assert len(token.read_text().strip()) >= 32
