"""What all parts of the kit share: environments, processes, the time limit, and the files of results."""

import argparse
import importlib.metadata
import importlib.util
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import threading
import time
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

import summary
from tools import Failed, say
from tools.fake_gpu import fake_gpus

HERE = Path(__file__).resolve().parent


class Process:
    """A program in a Unix session and a working directory of its own, with its output in a file."""

    def __init__(self, command: Sequence[object], environment: Mapping[str, str], folder: Path, log: Path) -> None:
        self.folder, self.log = folder, log
        with log.open("w") as output:
            self.began = time.time()
            self.child = subprocess.Popen(
                list(map(str, command)), env=environment, cwd=folder, stdin=subprocess.PIPE, stdout=output,
                stderr=output, start_new_session=True, bufsize=0,
            )

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def has_exited(self) -> bool:
        """Does not reap the process, so that no other one can take its ID before `kill`."""
        options = os.WEXITED | os.WNOHANG | os.WNOWAIT
        return self.child.returncode is not None or os.waitid(os.P_PID, self.child.pid, options) is not None

    def wait(self, limit: float) -> float:
        """Returns the seconds from the start to the exit, which must come within `limit` and have the code 0."""
        deadline = time.time() + limit
        while not self.has_exited():
            if time.time() > deadline:
                self.kill()
                raise self.failure(f"no end within {limit:.0f} s")
            time.sleep(0.002)
        seconds = time.time() - self.began
        self.kill()
        if self.child.returncode != 0:
            raise self.failure(f"exit code {self.child.returncode}")
        return seconds

    def kill(self) -> None:
        """Kills what is left of the Unix session. Each worker has its own process group."""
        if self.child.returncode is None:
            for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
                with suppress(ProcessLookupError, PermissionError):
                    if os.getsid(pid) == self.child.pid:
                        os.kill(pid, signal.SIGKILL)
            self.child.wait()

    def failure(self, what: str) -> Failed:
        return Failed("\n  ".join([what, *self.output().splitlines()[-15:]]))


class Session:
    def __init__(self, args: argparse.Namespace, work: Path) -> None:
        self.args, self.work, self.logs = args, work, work / "logs"
        self.deadline = time.time() + args.seconds
        self.ours = "-".join(filter(None, ["ours", args.label]))
        self.has_failed = self.has_run = self.is_warm = False
        self.cleanup, self.saving = ExitStack(), threading.Lock()
        self.data = sample(args.data, work / "images") if args.dry and args.data else args.data

        args.out.mkdir(parents=True, exist_ok=True)
        self.logs.mkdir()
        stored = args.out / "results.json"
        self.results: dict[str, Any] = json.loads(stored.read_text()) if stored.exists() else {"cases": {}}
        if (archive := args.out / "logs.tar.gz").exists():
            with tarfile.open(archive) as logs:
                logs.extractall(work, filter="data")
        self.results["machine"] = machine(args.dry)

        spec = importlib.util.find_spec("torch")
        if spec is None or spec.origin is None:
            sys.exit(f"{sys.executable} has no torch; PYTHON= names another Python")
        torch = Path(spec.origin).parent
        own = {name: value for name, value in os.environ.items() if not name.startswith("FINETUNE_")}
        self.of_peers = dict(own)
        if not (torch / "__pycache__").exists():
            self.of_peers["PYTHONPYCACHEPREFIX"] = str(Path(tempfile.gettempdir(), f"bytecode-{os.getuid()}"))
        # A dry run uses the libtorch that the programs were built with.
        libraries = [] if args.dry else [torch / "lib", *sorted(torch.parent.glob("nvidia/*/lib"))]
        search = ":".join(filter(None, [*map(str, libraries), os.getenv("LD_LIBRARY_PATH")]))
        kernels = {"C10D_CUDA_KERNELS": "1"}
        self.of_checks = own | kernels | {"LD_LIBRARY_PATH": search, "BINARIES": str(args.programs)}
        # The toolkit's compute-sanitizer is often not on the path.
        self.of_checks["PATH"] += ":/usr/local/cuda/bin"
        self.of_runs = self.of_checks
        if args.dry:
            with ExitStack() as stack:
                stack.enter_context(fake_gpus(args.programs, FAKEGPU_KERNELS=str(args.programs / "libfakekernels.so")))
                # A CUDA graph relies on the caching allocator to reserve its addresses.
                del os.environ["PYTORCH_NO_CUDA_MEMORY_CACHING"]
                self.of_runs = os.environ | kernels
                self.cleanup = stack.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.deadline = 0
        self.cleanup.close()
        self.save()

    def wants(self, name: str) -> bool:
        return self.args.only.search(name) is not None

    def limit(self, seconds: float) -> float:
        """Returns the time that a process may take. A dry run has only the limit of the whole session."""
        left = self.deadline - time.time()
        return left if self.args.dry else min(seconds, left)

    def start(self, name: str, command: Sequence[object], environment: Mapping[str, str]) -> Process:
        if time.time() > self.deadline:
            raise Failed("no time was left")
        stem = self.logs / name.replace("/", "-")
        logs = Path(f"{stem}.{len(list(self.logs.glob(f'{stem.name}.[0-9]*'))) + 1}")
        logs.mkdir()
        process = Process(command, environment, Path(tempfile.mkdtemp(dir=self.work)), logs / "output.log")
        self.cleanup.callback(process.kill)
        return process

    def add(self, name: str, record: Mapping[str, Any]) -> None:
        with self.saving:
            self.has_run = True
            self.has_failed |= "error" in record
            self.results["cases"].setdefault(name, []).append(record)
        say(f"{name}: {record.get('error') or summary.line(record)}")

    @contextmanager
    def case(self, name: str) -> Iterator[None]:
        """Records an error in the block as a failure of this case, and saves the results."""
        try:
            yield
        except Failed as failure:
            self.add(name, {"error": str(failure)})
        except Exception as error:  # noqa: BLE001
            self.add(name, {"error": f"{error!r}\n{traceback.format_exc()}"})
        self.save()

    def save(self) -> None:
        with self.saving:
            partial = self.args.out / "partial"
            partial.write_text(json.dumps(self.results, indent=1) + "\n")
            partial.replace(self.args.out / "results.json")
            with tarfile.open(partial, "w:gz", compresslevel=1) as archive:
                archive.add(self.logs, "logs")
            partial.replace(self.args.out / "logs.tar.gz")
            (self.args.out / "results.md").write_text(summary.page(self.results))


def sample(data: Path, folder: Path) -> Path:
    """Copies 20 images of each of two classes."""
    for source in sorted(path for path in data.iterdir() if path.is_dir())[:2]:
        (folder / source.name).mkdir(parents=True)
        for image in sorted(source.iterdir())[:20]:
            shutil.copyfile(image, folder / source.name / image.name)
    return folder


def machine(is_dry: bool) -> dict[str, Any]:
    def answer(*command: str) -> str:
        with suppress(OSError, subprocess.SubprocessError):
            return subprocess.run(command, capture_output=True, text=True, timeout=20, check=True).stdout.strip()
        return ""

    gpus = answer("nvidia-smi", "--query-gpu=name,driver_version", "--format=csv,noheader")
    gpu, _, driver = gpus.split("\n")[0].partition(", ")
    packed = HERE / "revision"
    described = ["git", "-C", str(HERE), "describe", "--always", "--dirty"]
    names = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    return {
        "gpu": "the fake GPU" if is_dry else gpu,
        "driver": driver,
        "cpu": names[0].partition(": ")[2] if names else "",
        "cores": len(os.sched_getaffinity(0)),
        "torch": importlib.metadata.version("torch"),
        "revision": packed.read_text().strip() if packed.exists() else answer(*described),
        "date": time.strftime("%Y-%m-%d"),
    }
