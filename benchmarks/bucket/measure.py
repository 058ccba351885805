"""Compares runs and data in a bucket with local directories. The store is SeaweedFS, behind a proxy that delays each
request. Both run on this machine, so the job gets one core."""

import os
import re
import resource
import statistics
import tempfile
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

from machine import Machine
from proxy import Proxy
from store import BUCKET, Store
from tools import ROOT, get, say, until
from tools.coordinator import arguments, family, lines, value

DELAY = 0.03
COMMON = ("--device=cpu", "--metrics-listen=127.0.0.1:0", "--metrics-linger=0", "--patience=99", "--model=resnet18",
          "--image-size=64", "--global-batch=32", "--recipe=finetune")


class Bench:
    def __init__(self, given: Namespace, folder: Path, store: Store) -> None:
        self.given, self.folder, self.store = given, folder, store
        self.proxy = Proxy(store.port, seed=0)
        self.proxy.faults.delay = DELAY
        self.flags = (*COMMON, f"--pretrained={given.weights}", f"--threads-per-worker={given.threads}")

    def machine(self) -> Machine:
        machine = Machine(self.given.programs, self.folder / "machine", self.proxy)
        machine.lose()
        self.proxy.answered.clear()
        return machine

    def photos(self) -> Path:
        """Returns a folder with 30 images of each class."""
        folder = self.folder / "photos"
        for source in [] if folder.exists() else filter(Path.is_dir, self.given.data.iterdir()):
            (folder / source.name).mkdir(parents=True)
            for image in sorted(source.iterdir())[:30]:
                (folder / source.name / image.name).write_bytes(image.read_bytes())
        return folder

    def upload(self, directory: Path) -> str:
        def put(file: Path) -> None:
            key = str(file.relative_to(self.folder))
            until(key, 60, lambda: self.store.request("PUT", key, file.read_bytes()) is not None)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(put, filter(Path.is_file, directory.rglob("*"))))
        return f"s3://{BUCKET}/{directory.name}"

    def job(self) -> None:
        flags, ratios = (*self.flags, f"--data={self.photos()}", f"--epochs={self.given.epochs}"), []
        for turn in range(self.given.rounds):
            seconds = []
            for run in ("run", f"s3://{BUCKET}/runs/{turn}"):
                machine, began, used = self.machine(), time.monotonic(), processor_seconds()
                machine.start(*flags, f"--run-dir={run}")
                machine.printed("metrics: ")
                started = time.monotonic() - began
                machine.ends()
                seconds.append(time.monotonic() - began)
                ending = time.time() - next(machine.disk.rglob("report.html")).stat().st_mtime
                say(f"{run}: {seconds[-1]:.1f} s, of which {started:.1f} s to start and {ending:.1f} s after the "
                    f"report; {processor_seconds() - used:.1f} CPU s, {len(self.proxy.answered)} requests")
            ratios.append(seconds[1] / seconds[0])
        say(f"job: {statistics.median(ratios):.3f} times the time")

    def epoch(self) -> None:
        # Without room for decoded images, the second epoch reads every file again.
        flags = (*self.flags, "--epochs=2", "--streaming=on", "--head=random", "--cache-size=1", "--run-dir=run")
        places, ratios = (self.photos(), self.upload(self.photos())), []
        for _ in range(self.given.rounds):
            speeds = []
            for data in places:
                machine = self.machine()
                machine.run(*flags, f"--data={data}")
                speeds.append(lines(machine.disk / "run/metrics.jsonl")[0]["images_per_second"])
                images = [path for _, path, _ in self.proxy.answered if "?" not in path]
                say(f"{data}: {speeds[-1]:.1f} images/s; {len(images)} requests for {len(set(images))} images")
            ratios.append(speeds[1] / speeds[0])
        say(f"first epoch: {statistics.median(ratios):.3f} times the speed")

    def scale(self) -> None:
        image = min(self.photos().glob("*/*"), key=lambda file: file.stat().st_size).read_bytes()
        for number in range(100_000):
            file = self.folder / f"many/part-{number % 10}/class-{number // 10 % 10}/{number}.jpg"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(image + b"%d" % number)
        url = self.upload(self.folder / "many")
        for _ in range(self.given.rounds):
            for data in (f"{self.folder}/many/part-0", f"{self.folder}/many", f"{url}/part-0", url):
                say(f"{data}: {self.first_step(data)}")

    def first_step(self, data: str) -> str:
        machine, pages = self.machine(), []
        self.proxy.faults.before = lambda _, path: pages.append(time.monotonic()) if "list-type" in path else None
        began = time.monotonic()
        machine.start(*self.flags, f"--data={data}", "--streaming=on", "--head=random", "--run-dir=run")
        address = machine.printed(r"metrics: (\S+)")[1]
        machine.reaches("a step", lambda: value(get(address), "finetune_steps_total"))
        seconds = time.monotonic() - began
        assert machine.process is not None
        coordinator, worker = map(peak_mebibytes, family(machine.process.pid))
        machine.lose()
        listing = (pages[-1] - pages[0]) * len(pages) / (len(pages) - 1) if pages else 0
        return (f"first step after {seconds:.1f} s, of which {listing:.1f} s for {len(pages)} pages of the listing; "
                f"{coordinator} MiB in the coordinator and {worker} MiB in the worker")


def processor_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def peak_mebibytes(pid: int) -> int:
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) // 1024


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("parts", nargs="+", choices=["job", "epoch", "scale"])
    parser.add_argument("--data", type=Path, default=ROOT / "data/caltech101/101_ObjectCategories")
    parser.add_argument("--weights", type=Path, default=ROOT / "data/weights/resnet18.tv_in1k.safetensors")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--epochs", type=int, default=3, help="of the job")
    parser.add_argument("--threads", type=int, default=1, help="of the worker")
    given = parser.parse_args()
    given.weights = given.weights.resolve()
    with tempfile.TemporaryDirectory() as name, closing(Store(Path(os.environ["WEED"]), Path(name, "store"))) as store:
        bench = Bench(given, Path(name), store)
        for part in given.parts:
            getattr(bench, part)()


if __name__ == "__main__":
    main()
