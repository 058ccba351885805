"""Tests runs and data in a bucket against a real S3 server, behind a proxy that adds faults."""

import contextlib
import json
import os
import random
import shutil
import signal
import sys
import tarfile
import threading
import time
import unittest
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path

from machine import Machine
from proxy import Faults, Proxy
from store import BUCKET, KEY, SECRET, Store
from tools import ROOT, free_port, get, say, until
from tools.coordinator import RunTest, family, value

SEED = int(os.environ.get("SEED") or random.randrange(1 << 32))
KILLS = int(os.environ.get("KILLS") or 20)
OUTAGE = int(os.environ.get("OUTAGE") or 120)

SMALL = ("--image-size=40", "--device=cpu", "--threads-per-worker=1", "--metrics-listen=127.0.0.1:0",
         "--metrics-linger=0", "--grace=600")
DEMO = (*SMALL, "--data=demo", "--limit-per-class=8", "--global-batch=16", "--patience=99")
JOB = (*DEMO, "--epochs=6", "--checkpoint-every=2")
PRETRAINED = ROOT / "data/weights/mobilenetv3_large_100.ra_in1k.safetensors"
AUTO = (*SMALL, "--data=demo", "--limit-per-class=8", "--recipe=auto", "--model=mobilenetv3_large_100",
        f"--pretrained={PRETRAINED}", "--epochs=4")
BEST = "best.safetensors"


def tensors(weights: bytes) -> dict[str, bytes]:
    """Returns the bytes of each tensor of a safetensors file."""
    start = 8 + int.from_bytes(weights[:8], "little")
    ranges = {name: entry.get("data_offsets") for name, entry in json.loads(weights[8:start]).items()}
    return {name: weights[start + span[0] : start + span[1]] for name, span in ranges.items() if span}


@cache
def store() -> Store:
    started = Store(Path(os.environ["WEED"]), RunTest.folder / "store")
    unittest.addModuleCleanup(started.close)
    say(f"SEED={SEED}")
    return started


@cache
def undisturbed(job: Sequence[str]) -> Path:
    """Returns the directory of the job, run without a bucket."""
    proxy = Proxy(store().port, SEED)
    machine = Machine(RunTest.programs, RunTest.folder / f"undisturbed-{abs(hash(job))}", proxy)
    machine.run(*job, "--run-dir=run")
    proxy.close()
    assert not proxy.answered
    return machine.disk / "run"


class Scenario(RunTest):
    def setUp(self) -> None:
        self.name = self._testMethodName
        self.key = f"runs/{self.name}"
        self.machines = 0

    @property
    def url(self) -> str:
        return f"s3://{BUCKET}/{self.key}"

    def machine(self, faults: Faults | None = None) -> Machine:
        """Returns a machine with an empty disk and a proxy of its own."""
        self.machines += 1
        proxy = Proxy(store().port, SEED + self.machines)
        proxy.faults = faults or Faults()
        machine = Machine(self.programs, self.folder / f"{self.name}-{self.machines}", proxy)
        self.addCleanup(proxy.close)
        self.addCleanup(machine.lose)
        return machine

    def command(self, job: Sequence[str] = JOB) -> tuple[str, ...]:
        return (*job, f"--run-dir={self.url}", "--resume-if-exists")

    def cut_off_after_checkpoint(self, machine: Machine, request: Callable[[], object]) -> None:
        """Starts the job. From the moment at which the bucket has a checkpoint, each request waits for `request`."""
        is_committed = threading.Event()

        def gate(method: str, path: str) -> None:
            if path.endswith("/manifest.json"):
                is_committed.set()
            if is_committed.is_set():
                request()

        machine.proxy.faults.before = gate
        machine.start(*self.command())
        assert machine.process is not None
        machine.reaches("a checkpoint", lambda: any(machine.disk.glob("data/buckets/*/work/*/checkpoints/latest")))
        worker = family(machine.process.pid)[1]
        self.assertNotIn(SECRET.encode(), Path(f"/proc/{worker}/environ").read_bytes())
        # The run must not end before that checkpoint is uploaded. It replaces a worker that is stopped for too long.
        os.kill(worker, signal.SIGSTOP)
        machine.reaches("its upload", is_committed.is_set)
        with contextlib.suppress(ProcessLookupError):
            os.kill(worker, signal.SIGCONT)

    def check_result(self, job: Sequence[str] = JOB) -> None:
        """Checks that the bucket has the weights of an undisturbed run, and nothing that does not belong there."""
        objects = store().objects(self.key)
        states = [name for name in objects if name.endswith("state.safetensors")]
        self.assertIn(len(states), (1, 2), states)
        last = max(undisturbed(job).glob("checkpoints/*/state.safetensors"))
        for name, file in [(BEST, undisturbed(job) / BEST), (max(states), last)]:
            found, expected = tensors(objects[name]), tensors(file.read_bytes())
            expected.pop("counters", None)  # The end of an epoch and the start of the next are the same state.
            self.assertEqual([key for key in expected if found[key] != expected[key]], [], f"{name} and {file}")
        index = json.loads(objects.pop("mirror.json"))
        staged = [entry["staged"] for entry in index["files"].values() if "staged" in entry]
        self.assertEqual((sorted(objects), index["held"]), (sorted([*index["files"], *staged]), False))
        self.assertLessEqual(len(staged), len(index.get("contested", [])))
        self.assertFalse([name for name, body in objects.items() if SECRET.encode() in body or KEY.encode() in body])
        self.assertEqual(store().request("GET", "bystander"), b"untouched")


class Short(Scenario):
    def test_a_run_survives_the_loss_of_its_machine(self) -> None:
        self.key = "runs/a b+c%20é"
        first, second = self.machine(Faults(failing=0.1, unanswered=0.1)), self.machine()
        self.cut_off_after_checkpoint(first, first.proxy.go_down)
        first.lose()
        self.assertIn("from the checkpoint at", second.run(*self.command()))
        self.check_result()
        for method, path, _ in first.proxy.answered + second.proxy.answered:
            self.assertTrue(method == "GET" or path.startswith(f"/{BUCKET}/{self.key}/"), path)


class Faulty(Scenario):
    def kill_at_random(self, job: Sequence[str], kills: int, failing: float = 0) -> None:
        """Repeats the command on new machines. Each is lost during a random write, or a random time after it."""
        generator, done, jobs = random.Random(SEED), 0, 0
        while done < kills:
            jobs += 1
            self.key = f"runs/{self.name}-{jobs}"
            while True:
                machine = self.machine(Faults(delay=0.03, failing=failing, unanswered=failing))
                is_due, moment = self.start_with_fuse(machine, job, generator)
                while machine.is_running() and not (done < kills and is_due.wait(0.01)):
                    time.sleep(0.01)
                if not machine.is_running():
                    break
                machine.lose()
                done += 1
                say(f"kill {done}: {moment}, after {machine.log.read_text().splitlines()[-1:]}")
            machine.ends()
            self.check_result(job)

    def start_with_fuse(
        self, machine: Machine, job: Sequence[str], generator: random.Random
    ) -> tuple[threading.Event, str]:
        is_due, writes = threading.Event(), []
        last, seconds = generator.randint(1, 100), generator.choice([0, generator.uniform(0, 2)])

        def count(method: str, path: str) -> None:
            if method != "GET":
                writes.append(path)
                if len(writes) == last:
                    threading.Timer(seconds, is_due.set).start()

        machine.proxy.faults.before = count
        machine.start(*self.command(job))
        return is_due, f"{seconds:.1f} s after write {last}"

    def test_kills(self) -> None:
        self.kill_at_random(JOB, KILLS // 2)

    def test_kills_while_requests_fail(self) -> None:
        self.kill_at_random(JOB, KILLS // 4, failing=0.1)

    @unittest.skipUnless(PRETRAINED.exists(), "needs `coordinator fetch weights --model mobilenetv3_large_100`")
    def test_kills_under_the_auto_recipe(self) -> None:
        self.kill_at_random(AUTO, KILLS // 4)

    def test_failing_requests_and_lost_replies(self) -> None:
        machine = self.machine(Faults(failing=0.1, unanswered=0.2))
        machine.run(*self.command())
        self.assertGreater(machine.proxy.injected, 0)
        self.check_result()

    def test_an_outage_does_not_stop_training(self) -> None:
        machine = self.machine()
        self.cut_off_after_checkpoint(machine, machine.proxy.go_down)
        began = time.monotonic()
        machine.printed("the upload of the results is retried")
        time.sleep(max(3, OUTAGE - (time.monotonic() - began)))
        metrics = get(machine.printed(r"metrics: (\S+)")[1])
        self.assertGreater(value(metrics, "finetune_bucket_lag_seconds"), 0)
        durable = value(metrics, "finetune_bucket_checkpoint_timestamp_seconds")
        self.assertTrue(0 < durable < value(metrics, "finetune_checkpoint_last_success_timestamp_seconds"), durable)
        machine.proxy.faults = Faults()
        machine.ends()
        self.check_result()

    def test_results_that_are_not_uploaded_can_be_uploaded_later(self) -> None:
        machine = self.machine()
        machine.start(*self.command(), "--upload-timeout=0")
        machine.printed("metrics: ")
        machine.proxy.go_down()
        self.assertIn(f"`coordinator upload {self.url}` uploads them", machine.ends(11))
        self.assertIn("nothing to upload", self.machine().run("upload", self.url, code=6))
        machine.proxy.faults.is_down = False
        machine.run("upload", self.url)
        self.check_result()

    def test_of_two_coordinators_one_is_refused(self) -> None:
        machines = [self.machine(Faults(delay=0.03)) for _ in range(2)]
        for machine in machines:
            machine.start(*self.command())
        until("a refusal", 300, lambda: not all(machine.is_running() for machine in machines))
        refused, admitted = sorted(machines, key=Machine.is_running)
        self.assertIn("another coordinator is using it", refused.ends(6))
        admitted.ends()
        self.check_result()

    def test_a_coordinator_that_wakes_up_overwrites_nothing(self) -> None:
        paused, awake = self.machine(), threading.Event()
        self.cut_off_after_checkpoint(paused, awake.wait)
        self.machine().run(*self.command())
        self.check_result()
        before = store().objects(self.key)
        awake.set()
        self.assertIn("has taken over", paused.ends(6))
        after = store().objects(self.key)
        self.assertTrue({name: after.get(name) for name in before} == before)


class Commands(Scenario):
    def test_commands_download_only_what_they_need(self) -> None:
        self.key = "commands/run"
        self.machine().run(*self.command())
        image = next((undisturbed(JOB).parent / "data/demo").rglob("*.jpg"))
        weights = (undisturbed(JOB) / BEST).stat().st_size
        cases: list[tuple[list[object], str, bool]] = [
            (["runs", f"s3://{BUCKET}/commands"], f"{self.url}  ended", False),
            (["compare", self.url, undisturbed(JOB)], "validation", False),
            (["report", self.url], "report: report.html", False),
            (["check", "--resume", self.url, "--epochs=7"], "6 epochs trained", False),
            (["check", "--config", f"{self.url}/config.toml", f"--run-dir={self.url}-2"], "demo", False),
            (["export", self.url], "model.onnx: ", True),
            (["predict", self.url, image], image.name, True),
            (["embed", f"{self.url}/{BEST}", image, "--output=features.npy"], "features.npy", True),
            (["evaluate", self.url, "--data", image.parents[1], "--part=validation"], "macro average", True),
        ]
        for command, expected, needs_weights in cases:
            with self.subTest(command[0]):
                machine = self.machine()
                self.assertIn(expected, machine.run(*command))
                answered = machine.proxy.answered
                self.assertFalse([path for method, path, _ in answered if method == "PUT" or "checkpoints" in path])
                self.assertEqual(sum(size for _, path, size in answered if BEST in path) >= weights, needs_weights)

    def test_other_clients_copy_runs_in_both_directions(self) -> None:
        store().upload(undisturbed(JOB), self.key)
        machine = self.machine()
        self.assertIn("resuming after 6 epochs", machine.run("--resume", self.url, "--epochs=7"))
        for name, body in store().objects(self.key).items():
            (machine.disk / "copy" / name).parent.mkdir(parents=True, exist_ok=True)
            (machine.disk / "copy" / name).write_bytes(body)
        self.assertIn("resuming after 7 epochs, from surviving", machine.run("--resume", "copy", "--epochs=8"))

    def test_mistakes_get_one_line(self) -> None:
        store().request("PUT", "occupied/notes.txt", b"mine")
        closed = f"http://127.0.0.1:{free_port()}"
        for url, variables, code, cause in [
            (self.url, {"AWS_SECRET_ACCESS_KEY": "wrong"}, 6, "the secret key is wrong"),
            (self.url, {"AWS_ACCESS_KEY_ID": "wrong"}, 6, "does not know the access key"),
            (self.url, {"AWS_ENDPOINT_URL": closed}, 11, "no reply from 127.0.0.1"),
            ("s3://absent/a", {}, 6, "the bucket does not exist"),
            (f"s3://{BUCKET}/occupied", {}, 6, "already holds files"),
            (f"s3://{BUCKET}/a/../b", {}, 2, "must not contain"),
        ]:
            with self.subTest(cause):
                (line,) = self.machine().run(*JOB, f"--run-dir={url}", code=code, variables=variables).splitlines()
                self.assertIn(cause, line)
        self.assertIn("there is no run", self.machine().run("--resume", self.url, code=6))
        self.assertEqual((store().names(self.key), store().names("occupied")), ([], ["notes.txt"]))
        careless = self.machine(Faults(ignores_conditions=True))
        self.assertIn("does not support conditional writes", careless.run(*self.command(), code=6))

    def test_the_keys_of_an_instance_are_renewed_and_never_logged(self) -> None:
        machine = self.machine()
        variables = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "RUST_LOG": "trace"}
        machine.run(*self.command(), variables=variables)
        self.assertGreater(machine.proxy.credentials_issued, 1)
        self.check_result()

    def test_keys_come_from_a_profile(self) -> None:
        machine = self.machine()
        (machine.disk / ".aws").mkdir(parents=True)
        profile = f"[work]\naws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n"
        (machine.disk / ".aws/credentials").write_text(profile)
        variables = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "AWS_PROFILE": "work"}
        self.assertIn(f"no runs in {self.url}", machine.run("runs", self.url, variables=variables))
        self.assertEqual(machine.proxy.credentials_issued, 0)

    def test_python(self) -> None:
        image = next((undisturbed(JOB).parent / "data/demo").rglob("*.jpg"))
        script = f"""
import sys
import finetune_rs as ft
epochs = []
follow = lambda metrics: epochs.append(metrics["epoch"])
if sys.argv[1] == "train":
    run = ft.train("demo", run_dir={self.url!r}, epochs=2, workers=1, limit_per_class=8, image_size=40,
                   metrics_listen="127.0.0.1:0", metrics_linger=0, on_epoch=follow)
else:
    run = ft.Run({self.url!r}).resume(epochs=3, on_epoch=follow)
print(run, epochs, len(run.history), run.predict({str(image)!r}).label in run.classes)
"""
        variables = {"PYTHONPATH": str(ROOT / "python")}
        for action, expected in [("train", "[1, 2] 2 True"), ("resume", "[3] 3 True")]:
            output = self.machine().run("-Bc", script, action, program=sys.executable, variables=variables)
            self.assertIn(f"Run({self.url!r}) {expected}", output)


class Data(Scenario):
    JOB = (*SMALL, "--model=mobilenetv3_large_100", "--pretrained=none", "--epochs=1", "--global-batch=8")

    def setUp(self) -> None:
        super().setUp()
        self.images, self.data = self.folder / f"{self.name}-images", f"s3://{BUCKET}/data/{self.name}"
        classes = sorted(path for path in (undisturbed(JOB).parent / "data/demo").glob("*/*") if path.is_dir())
        for source, name in zip(classes, ["a b", "c+d%20é"], strict=False):
            (self.images / name).mkdir(parents=True)
            for number, image in enumerate(sorted(source.iterdir())[:12]):
                shutil.copy(image, self.images / name / f"{number} +%2Fü{image.suffix}")
        store().upload(self.images, f"data/{self.name}")

    def test_training_equals_that_on_local_files(self) -> None:
        machine = self.machine(Faults(failing=0.1))
        machine.run(*self.JOB, f"--data={self.data}", f"--run-dir={self.url}")
        self.check_result((*self.JOB, f"--data={self.images}"))
        machine.proxy.answered.clear()
        machine.run("evaluate", self.url)
        self.assertFalse([path for _, path, _ in machine.proxy.answered if path.endswith(".jpg")])

        one, other = sorted(self.images.glob("a b/*"))[:2]
        store().request("PUT", f"data/{self.name}/a b/{one.name}", other.read_bytes())
        self.assertIn("changed", machine.run("--resume", self.url, "--epochs=2", code=3))

    def test_workers_read_the_bucket_or_the_coordinator(self) -> None:
        coordinator, reader, served = self.machine(), self.machine(), self.machine()
        coordinator.start(*self.JOB, f"--data={self.data}", "--workers=2", "--no-spawn", "--listen=127.0.0.1:0")
        address = coordinator.printed(r"worker --coordinator ([^\s`]+)")[1]
        reader.start(f"--coordinator={address}", f"--data={self.data}", program="worker")
        served.start(f"--coordinator={address}", program="worker", variables={"AWS_SECRET_ACCESS_KEY": "wrong"})
        for machine in (coordinator, reader, served):
            machine.ends()
        self.assertEqual((bool(reader.proxy.answered), served.proxy.answered), (True, []))

    def test_lists_and_shards(self) -> None:
        files = sorted(path.relative_to(self.images) for path in self.images.glob("*/*"))
        rows = "".join(f"{file},{file.parent}\n" for file in files)
        store().request("PUT", f"data/{self.name}/list.csv", f"path,label\n{rows}".encode())
        for shard in range(2):
            with tarfile.open(self.folder / "shard.tar", "w") as archive:
                for file in files[shard::2]:
                    archive.add(self.images / file, str(file))
            store().request("PUT", f"data/{self.name}/part-{shard}.tar", (self.folder / "shard.tar").read_bytes())
        for name in ("list.csv", "part-{0..1}.tar"):
            self.assertRegex(self.machine().run("check", *self.JOB, f"--data={self.data}/{name}"), r"c\+d%20é +10 +2")
        self.assertIn("no objects", self.machine().run("check", f"--data={self.data}-absent", code=3))


if __name__ == "__main__":
    RunTest.main(__doc__)
