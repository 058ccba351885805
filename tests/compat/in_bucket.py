"""The cases of `make compat` in which the baseline revision leaves a run in a bucket, and in its working copy."""

import os
import signal
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

import digests
import moments
from digests import Digests
from machine import Machine
from proxy import Proxy
from store import BUCKET, Store
from tools import Failed

ANY_PORT = "--metrics-listen=127.0.0.1:0"
FREE = (ANY_PORT, "--metrics-linger=0", "--grace=300")
JOB = ("--data=demo", "--limit-per-class=8", "--global-batch=16", "--image-size=40", "--epochs=12", "--patience=99",
       "--device=cpu", "--threads-per-worker=1", "--precision=fp32", *FREE)
INTERRUPTED, NOT_UPLOADED = 130, 11


def interrupt(old: Machine, url: str) -> None:
    old.start(*JOB, f"--run-dir={url}")
    old.reaches("a checkpoint", lambda: any(old.disk.glob("data/buckets/*/work/*/checkpoints/latest")))
    assert old.process is not None
    old.process.send_signal(signal.SIGINT)
    old.ends(INTERRUPTED)


def resume_in_place(old: Machine, new: Machine, url: str) -> None:
    interrupt(old, url)
    new.run("--resume", url, *FREE)


def resume_elsewhere(old: Machine, new: Machine, url: str) -> None:
    interrupt(old, url)
    old.lose()
    new.run("--resume", url, *FREE)


def upload_later(old: Machine, new: Machine, url: str) -> None:
    old.start(*JOB, f"--run-dir={url}", "--upload-timeout=0")
    old.reaches("an upload", lambda: any(path.endswith("/config.toml") for _, path, _ in old.proxy.answered))
    old.proxy.go_down()
    old.ends(NOT_UPLOADED)
    old.proxy.faults.is_down = False
    new.run("upload", url)


def read_finished(old: Machine, new: Machine, url: str) -> None:
    old.run(*JOB, f"--run-dir={url}")
    new.run(*JOB, f"--run-dir={url}", "--resume-if-exists")


def kill_and_lose(old: Machine, store: Store, name: str, job: Sequence[str]) -> Path:
    """Leaves a killed job in the bucket alone, and returns a folder with its objects."""
    url = f"{store.URL}/{name}"
    old.lose()
    for key in store.names(name):
        store.request("DELETE", f"{name}/{key}")
    old.start(*job, f"--run-dir={url}")
    assert old.process is not None
    journals = "data/buckets/*/work/*/events.jsonl"
    moments.kill_at(KILLED[name], old.process, lambda: (file.parent for file in old.disk.glob(journals)))
    # The uploads of a job are seconds apart, and would skip most moments.
    old.run("upload", url)
    old.lose()
    for key, content in store.objects(name).items():
        file = old.disk / key
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)
    return old.disk


def resume_killed(old: Machine, new: Machine, store: Store, name: str, job: Sequence[str]) -> None:
    moments.reach(KILLED[name], lambda: kill_and_lose(old, store, name, job))
    old.lose()
    new.run("--resume", f"{store.URL}/{name}", *FREE)


# Both machines have the same disk.
CASES: dict[str, Callable[[Machine, Machine, str], None]] = {
    "bucket-resume-in-place": resume_in_place,
    "bucket-resume-elsewhere": resume_elsewhere,
    "bucket-upload-later": upload_later,
    "bucket-finished": read_finished,
}
KILLED = {f"bucket-auto-recipe-{moment}": moment for moment in moments.MOMENTS}
NAMES = [*CASES, *KILLED]


def results(run: Path) -> Digests:
    return {
        "metrics.jsonl": digests.of_metrics(run),
        "checkpoint": digests.of_final_checkpoint(run),
        "best.safetensors": digests.of_safetensors(run / "best.safetensors"),
        "study": digests.of_study(run) if (run / "study.json").exists() else {},
    }


def differences(released: Path, programs: Path, names: list[str], auto: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yields each case with what differs from an undisturbed local run of the `released` programs. `auto` has the
    flags of the job that is killed."""
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(Store(Path(os.environ["WEED"]), Path(folder) / "store")) as store,
        closing(Proxy(store.port, 0)) as proxy,
    ):
        local = Machine(released, Path(folder) / "local", proxy)
        for name in names:
            job = (*auto, ANY_PORT) if name in KILLED else JOB
            undisturbed = local.disk / ("auto" if name in KILLED else "plain")
            old, new = (Machine(each, Path(folder) / name, proxy) for each in (released, programs))
            url = f"s3://{BUCKET}/{name}"
            proxy.answered.clear()
            try:
                if not undisturbed.exists():
                    local.run(*job, f"--run-dir={undisturbed}")
                if name in KILLED:
                    resume_killed(old, new, store, name, job)
                else:
                    CASES[name](old, new, url)
                run = new.disk / new.run("download", url).strip()
                yield name, digests.differences(results(undisturbed), results(run))
            except (Failed, OSError, RuntimeError) as error:
                yield name, [f"FAILED: {error}"]
            finally:
                old.lose()
                new.lose()
