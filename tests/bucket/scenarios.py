"""Tests runs and data in a bucket against a real store, behind a proxy that adds faults."""

import contextlib
import json
import os
import random
import re
import secrets
import shutil
import signal
import socket
import sys
import tarfile
import threading
import time
import unittest
import zipfile
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

from machine import Machine
from proxy import Faults, Proxy
from side_by_side import mostly_waits, once
from store import BUCKET, KEY, SECRET, STORES, WRONG_SECRET, Azurite, Store
from tools import ROOT, get, say, until
from tools.coordinator import RunTest, family, value

SEED = int(os.environ.get("SEED") or random.randrange(1 << 32))
KILLS = int(os.environ.get("KILLS") or 20)
OUTAGE = int(os.environ.get("OUTAGE") or 120)
STORE = STORES[os.environ.get("STORE") or "seaweedfs"]
only_for_s3 = unittest.skipIf(STORE is Azurite, "only for S3")

SMALL = ("--image-size=40", "--device=cpu", "--threads-per-worker=1", "--metrics-listen=127.0.0.1:0",
         "--metrics-linger=0", "--grace=600")
DEMO = (*SMALL, "--data=demo", "--limit-per-class=8", "--global-batch=16", "--patience=99")
JOB = (*DEMO, "--epochs=6", "--checkpoint-every=2")
PRETRAINED = ROOT / "data/weights/mobilenetv3_large_100.ra_in1k.safetensors"
AUTO = (*SMALL, "--data=demo", "--limit-per-class=8", "--recipe=auto", "--model=mobilenetv3_large_100",
        f"--pretrained={PRETRAINED}", "--epochs=4")
SWEEP = ("sweep", *DEMO, "--workers=2", "--epochs=4", "--vary=lr=1e-7,1e-3,1e-8")
BEST = "best.safetensors"


def tensors(weights: bytes) -> dict[str, bytes]:
    """Returns the bytes of each tensor of a safetensors file."""
    start = 8 + int.from_bytes(weights[:8], "little")
    ranges = {name: entry.get("data_offsets") for name, entry in json.loads(weights[8:start]).items()}
    return {name: weights[start + span[0] : start + span[1]] for name, span in ranges.items() if span}


def column(records: bytes, key: str) -> list[object]:
    """Returns one field of each line of a JSONL file."""
    return [json.loads(line)[key] for line in records.splitlines()]


def ended_without_training(journal: bytes) -> bool:
    """Returns whether a run that had trained was resumed, and then ended without forming a process group."""
    events = [event for event in column(journal, "event") if event in ("formed", "resumed")]
    return "formed" in events and events[-1] == "resumed"


@once
def store() -> Store:
    started = STORE(Path(os.environ[STORE.PROGRAM]), RunTest.folder / "store")
    unittest.addModuleCleanup(started.close)
    say(f"SEED={SEED}")
    return started


@once
def undisturbed(job: Sequence[str]) -> Path:
    """Returns the directory of the job, run without a bucket."""
    proxy = Proxy(store().port, SEED)
    machine = Machine(RunTest.programs, RunTest.folder / f"undisturbed-{abs(hash(job))}", proxy)
    machine.run(*job, *{"--run-dir=run"} - {*job})
    proxy.close()
    assert not proxy.answered
    return machine.disk / "run"


class Scenario(RunTest):
    generates_the_demo_set = False

    def setUp(self) -> None:
        self.name = self._testMethodName
        self.key = f"runs/{self.name}"
        self.machines = 0

    @property
    def url(self) -> str:
        return f"{STORE.URL}/{self.key}"

    def machine(self, faults: Faults | None = None) -> Machine:
        """Returns a machine with an empty disk and a proxy of its own."""
        self.machines += 1
        proxy = Proxy(store().port, SEED + self.machines, store().tls)
        proxy.faults = faults or Faults()
        disk = self.folder / f"{self.name}-{self.machines}"
        machine = Machine(self.programs, disk, proxy, store().variables(proxy.url))
        if not self.generates_the_demo_set:
            machine.demo = undisturbed(JOB).parent / "data/demo"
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

    def check_result(self, job: Sequence[str] = JOB, *, killed_at_random: bool = False) -> None:
        """Checks that the bucket has the weights of an undisturbed run, and nothing that does not belong there."""
        everything = store().objects(self.key)
        # Each candidate of a study is a run of its own.
        objects = {name: body for name, body in everything.items() if not name.startswith("candidates/")}
        for weights in undisturbed(job).glob(f"candidates/*/{BEST}"):
            name = str(weights.relative_to(undisturbed(job)))
            self.assertTrue(tensors(everything[name]) == tensors(weights.read_bytes()), name)
        states = [name for name in objects if name.endswith("state.safetensors")]
        self.assertIn(len(states), (1, 2), states)
        last = max(undisturbed(job).glob("checkpoints/*/state.safetensors"))
        compared = {BEST: undisturbed(job) / BEST, max(states): last}
        is_older = Path(max(states)).parent.name < last.parent.name
        if killed_at_random and is_older and ended_without_training(objects["events.jsonl"]):
            # The bucket had every epoch, but not the final checkpoint. A resume does not train for that alone.
            del compared[max(states)]
            metrics = (undisturbed(job) / "metrics.jsonl").read_bytes()
            self.assertEqual(column(objects["metrics.jsonl"], "validation_loss"), column(metrics, "validation_loss"))
        for name, file in compared.items():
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
    generates_the_demo_set = True

    def test_a_sweep_survives_the_loss_of_its_machine(self) -> None:
        first, second = self.machine(), self.machine()
        first.start(*self.command(SWEEP))
        first.printed("candidate 2 finished")
        first.lose()
        second.run(*self.command(SWEEP))
        self.check_result(SWEEP)
        self.assertIn("validation", second.run("evaluate", f"{self.url}/candidates/1"))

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
    def kill_at_random(self, job: Sequence[str], kills: int, failing: float = 0, local: Sequence[str] = ()) -> None:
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
            self.check_result(local or job, killed_at_random=True)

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

    @mostly_waits
    def test_kills(self) -> None:
        self.kill_at_random(JOB, KILLS // 2)

    @mostly_waits
    def test_kills_with_the_data_in_the_bucket(self) -> None:
        images = undisturbed(JOB).parent / "data/demo"
        store().upload(images, "demo")
        job = (*SMALL, *JOB[len(SMALL) + 1 :], "--model=tiny", "--pretrained=none", "--streaming=on")
        self.kill_at_random((*job, f"--data={STORE.URL}/demo"), KILLS // 5, 0.1, (*job, f"--data={images}"))

    @mostly_waits
    def test_kills_while_requests_fail(self) -> None:
        self.kill_at_random(JOB, KILLS // 4, failing=0.1)

    @unittest.skipUnless(PRETRAINED.exists(), "needs `coordinator fetch weights --model mobilenetv3_large_100 --data-dir data`")
    @mostly_waits
    def test_kills_under_the_auto_recipe(self) -> None:
        self.kill_at_random(AUTO, KILLS // 4)

    @mostly_waits
    def test_kills_during_a_sweep(self) -> None:
        self.kill_at_random(SWEEP, KILLS // 4)

    def test_failing_requests_and_lost_replies(self) -> None:
        machine = self.machine(Faults(failing=0.1, unanswered=0.2))
        machine.run(*self.command())
        self.assertGreater(machine.proxy.injected, 0)
        self.check_result()

    @mostly_waits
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

    def test_results_that_are_only_staged_are_no_success(self) -> None:
        machine = self.machine(Faults(fails_to_copy=True))
        self.assertIn("uploads them", machine.run(*self.command(), "--upload-timeout=0", code=11))
        self.assertNotIn(BEST, store().names(self.key))
        machine.proxy.faults = Faults()
        machine.run("upload", self.url)
        self.check_result()

    def test_weights_that_are_deleted_locally_come_back_from_the_bucket(self) -> None:
        machine = self.machine()
        machine.run(*self.command())
        (directory,) = machine.disk.glob("data/buckets/*/work/*")
        shutil.rmtree(directory / "checkpoints")
        (directory / BEST).unlink()
        machine.run("upload", self.url)
        self.check_result()
        shutil.rmtree(directory / "checkpoints")
        self.assertIn("resuming after 6 epochs", machine.run("--resume", self.url, "--epochs=7"))

    def test_a_damaged_run_is_not_restored(self) -> None:
        self.machine().run(*self.command())
        weights = store().request("GET", f"{self.key}/{BEST}")
        for method, body in [("PUT", weights[:-4] + b"oops"), ("DELETE", b"")]:
            store().request(method, f"{self.key}/{BEST}", body)
            for command in (["--resume", self.url, "--epochs=7"], ["export", self.url]):
                (line,) = self.machine().run(*command, code=6).splitlines()
                self.assertIn(f"{BEST} is missing or damaged", line)
        store().request("PUT", f"{self.key}/{BEST}", weights)
        self.check_result()

    def test_of_two_coordinators_one_is_refused(self) -> None:
        is_decided = threading.Event()

        def hold_weights(method: str, path: str) -> None:
            """Keeps the admitted coordinator from finishing, after which the other one would be admitted too."""
            if method == "PUT" and path.endswith(BEST):
                is_decided.wait(300)

        machines = [self.machine(Faults(delay=0.03, before=hold_weights)) for _ in range(2)]
        for machine in machines:
            machine.start(*self.command())
        until("a refusal", 300, lambda: not all(machine.is_running() for machine in machines))
        refused, admitted = sorted(machines, key=Machine.is_running)
        is_decided.set()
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
            (["runs", f"{STORE.URL}/commands"], f"{self.url}  ended", False),
            (["compare", self.url, undisturbed(JOB)], "validation", False),
            (["report", self.url], "report: report.html", False),
            (["check", "--resume", self.url, "--epochs=7"], "6 epochs trained", False),
            (["check", "--config", f"{self.url}/config.toml", f"--run-dir={self.url}-2"], "demo", False),
            (["export", self.url], "model.onnx: ", True),
            (["predict", self.url, image], image.name, True),
            (["embed", f"{self.url}/{BEST}", image, "--output=features.npy"], "features.npy", True),
            (["evaluate", self.url, "--data", image.parents[1], "--part=validation"], "16 evaluation images", True),
        ]
        for command, expected, needs_weights in cases:
            with self.subTest(command[0]):
                machine = self.machine()
                self.assertIn(expected, machine.run(*command))
                answered = machine.proxy.answered
                self.assertFalse([path for method, path, _ in answered if method == "PUT" or "checkpoints" in path])
                self.assertEqual(sum(size for _, path, size in answered if BEST in path) >= weights, needs_weights)

    def test_thresholds_and_verdicts_reach_other_machines(self) -> None:
        self.key = "judged/run"
        store().upload(undisturbed(JOB), self.key)
        images = undisturbed(JOB).parent / "data/demo"
        name = (undisturbed(JOB) / "labels.txt").read_text().splitlines()[0]
        self.machine().run("evaluate", self.url, f"--min-recall={name}=0.2", "--save")
        self.machine().run("evaluate", self.url, "--data", images, "--part=validation", "--required-score=1", code=13)
        objects = store().objects(self.key)
        self.assertEqual(column(objects["verdicts.jsonl"], "passed"), [False])
        self.assertIn(b"threshold", objects[BEST])
        self.assertNotIn(b"threshold", (undisturbed(JOB) / BEST).read_bytes())
        self.assertIn("failed", self.machine().run("runs", f"{STORE.URL}/judged"))

    @unittest.skipUnless(shutil.which("strace"), "needs strace")
    def test_a_download_is_on_disk_before_it_counts(self) -> None:
        store().upload(undisturbed(JOB), self.key)
        machine = self.machine()
        machine.run("-fy", "-otrace", "-etrace=fsync,rename,renameat,renameat2,write", self.programs / "coordinator",
                    "download", self.url, program=str(shutil.which("strace")))
        trace = (machine.disk / "trace").read_text()
        ((partial, folder),) = re.findall(rf'rename.*/(\.partial-\w+)", .*"(.*)/{BEST}"', trace)
        calls = [rf"fsync.*{partial}>", rf"rename.*{partial}", rf"fsync.*{folder}>", rf"write.*\.jsonl>.*{BEST}"]
        self.assertRegex(trace, r"(?s:.*)".join(calls))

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
        store().request("PUT", "website/config.toml", b"title = 'mine'")
        unanswered = socket.socket()
        self.addCleanup(unanswered.close)
        unanswered.bind(("127.0.0.1", 0))
        closed = store().variables(f"http://127.0.0.1:{unanswered.getsockname()[1]}")
        keys = [(WRONG_SECRET, "access is denied")] if STORE is Azurite else [
            (WRONG_SECRET, "the secret key is wrong"), ({"AWS_ACCESS_KEY_ID": "wrong"}, "does not know the access key"),
        ]
        for url, variables, code, cause in [
            *((self.url, wrong, 6, cause) for wrong, cause in keys),
            (self.url, closed, 11, "no reply from 127.0.0.1"),
            (self.url.replace(BUCKET, "absent"), {}, 6, "the bucket does not exist"),
            (f"{STORE.URL}/occupied", {}, 6, "already holds files"),
            (f"{STORE.URL}/a/../b", {}, 2, "must not contain"),
        ]:
            with self.subTest(cause):
                (line,) = self.machine().run(*JOB, f"--run-dir={url}", code=code, variables=variables).splitlines()
                self.assertIn(cause, line)
        self.assertIn("there is no run", self.machine().run("--resume", self.url, code=6))
        self.assertEqual((store().names(self.key), store().names("occupied")), ([], ["notes.txt"]))
        website = f"{STORE.URL}/website"
        self.assertIn("there is no run", self.machine().run("--resume", website, code=6))
        self.assertIn("holds files", self.machine().run(*JOB, f"--run-dir={website}", "--resume-if-exists", code=6))
        self.assertEqual(store().names("website"), ["config.toml"])
        careless = self.machine(Faults(ignores_conditions=True))
        self.assertIn("does not support conditional writes", careless.run(*self.command(), code=6))

    @only_for_s3
    def test_the_keys_of_an_instance_are_renewed_and_never_logged(self) -> None:
        machine = self.machine()
        variables = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "RUST_LOG": "trace"}
        machine.run(*self.command(), variables=variables)
        self.assertGreater(machine.proxy.credentials_issued, 1)
        self.check_result()

    @only_for_s3
    def test_a_web_identity_is_renewed_with_the_current_token(self) -> None:
        machine, token = self.machine(), self.folder / "token"
        token.write_text("token-one")
        rotated = token.with_suffix(".next")
        rotated.write_text("token-two")
        variables = {"AWS_ACCESS_KEY_ID": "", "AWS_SECRET_ACCESS_KEY": "", "RUST_LOG": "trace",
                     "AWS_WEB_IDENTITY_TOKEN_FILE": str(token), "AWS_ROLE_ARN": "arn:aws:iam::0:role/tests"}
        machine.start(*self.command(), variables=variables)
        machine.reaches("the first keys", lambda: machine.proxy.identity_tokens)
        rotated.replace(token)
        self.assertNotRegex(machine.ends(), "token-(one|two)")
        self.assertEqual(machine.proxy.identity_tokens, {"token-one", "token-two"})
        self.check_result()

    def test_the_exporter_gets_no_credentials(self) -> None:
        machine, python = self.machine(), self.folder / "python"
        python.write_text("#!/bin/sh\nenv >environment\nexit 1\n")
        python.chmod(0o755)
        machine.run(*DEMO, "--model=timm:regnety_004", "--pretrained=none", f"--run-dir={self.url}", code=4,
                    variables={"FINETUNE_PYTHON": str(python)})
        self.assertNotIn(SECRET, (machine.disk / "environment").read_text())

    def test_the_initial_weights_come_from_a_bucket(self) -> None:
        store().upload(undisturbed(JOB), self.key)
        weights = []
        for name in (undisturbed(JOB), self.url, f"{self.url}/{BEST}"):
            machine = self.machine()
            machine.run(*DEMO, "--recipe=default", "--epochs=1", f"--pretrained={name}", "--run-dir=run")
            weights.append(tensors((machine.disk / "run" / BEST).read_bytes()))
        self.assertTrue(weights[0] == weights[1] == weights[2])

    @only_for_s3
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
        store().request("PUT", f"data/{self.name}.tif/photo.JPG", image.read_bytes())
        store().request("PUT", f"data/{self.name}/photo.jfif", image.read_bytes())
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
one, several = (run.predict("{STORE.URL}/data/{self.name}.tif/" + name) for name in ("photo.JPG", ""))
assert several == [one], (one, several)
urls = [one.path, "{STORE.URL}/data/{self.name}/photo.jfif", one.path]
assert [prediction.path for prediction in run.predict(urls)] == urls
assert run.predict(urls[1]) == one
print(open(f"/proc/{{run._workers['predict'][0]._process.pid}}/environ").read())
"""
        # The output has the environment of the predictor, and every output is searched for the keys.
        variables = {"PYTHONPATH": str(ROOT / "python")}
        for action, expected in [("train", "[1, 2] 2 True"), ("resume", "[3] 3 True")]:
            output = self.machine().run("-Bc", script, action, program=sys.executable, variables=variables)
            self.assertIn(f"Run({self.url!r}) {expected}", output)


class Data(Scenario):
    JOB = (*SMALL, "--model=tiny", "--pretrained=none", "--epochs=1", "--global-batch=8")
    # The decoded images exceed their cache, so that each epoch reads files again.
    STREAMING = (*SMALL[1:], "--model=tiny", "--pretrained=none", "--epochs=2",
                 "--global-batch=8", "--image-size=160", "--cache-size=1", "--streaming=on", "--run-dir=run")

    def setUp(self) -> None:
        super().setUp()
        self.images, self.data = self.folder / f"{self.name}-images", f"{STORE.URL}/data/{self.name}"
        classes = sorted(path for path in (undisturbed(JOB).parent / "data/demo").glob("*/*") if path.is_dir())
        for source, name in zip(classes, ["a b", "c+d%20é"], strict=False):
            (self.images / name).mkdir(parents=True)
            for number, image in enumerate(sorted(source.iterdir())[:12]):
                shutil.copy(image, self.images / name / f"{number} +%2Fü{image.suffix}")
        store().upload(self.images, f"data/{self.name}")

    def image_requests(self, machine: Machine) -> list[str]:
        """Returns the requests for images of the data set, in order. A run's directory has a JPEG file of its own."""
        paths = (path for _, path, _ in machine.proxy.answered)
        return [path for path in paths if path.endswith(".jpg") and not path.endswith("/inputs.jpg")]

    def test_training_equals_that_on_local_files(self) -> None:
        machine = self.machine(Faults(failing=0.1))
        machine.run(*self.JOB, "--workers=2", f"--data={self.data}", f"--run-dir={self.url}")
        self.check_result((*self.JOB, "--workers=2", f"--data={self.images}"))
        self.assertEqual(sum(f"prefix=data/{self.name}" in path for _, path, _ in machine.proxy.answered), 1)
        machine.proxy.answered.clear()
        machine.run("evaluate", self.url)
        self.assertEqual(self.image_requests(machine), [])
        there, here = (self.machine().run("predict", self.url, data) for data in (self.data, self.images))
        self.assertEqual(there.replace(self.data, ""), here.replace(str(self.images), ""))

        # A JPEG file may have any bytes after its end, so the size stays the same.
        image = min(self.images.glob("a b/*"))
        store().request("PUT", f"data/{self.name}/a b/{image.name}", image.read_bytes()[:-3] + b"\0\xff\xd9")
        self.assertIn("changed", machine.run("--resume", self.url, "--epochs=2", code=3))

    def test_later_epochs_request_only_what_the_cache_has_no_room_for(self) -> None:
        # The first 13 images fit the cache of decoded images. A small disk cache keeps the last 5, which are smaller.
        for number, image in enumerate(sorted(self.images.glob("*/*"))):
            image.write_bytes(image.read_bytes().ljust(200_000 if number >= 19 else 300_000, b"\0"))
        store().upload(self.images, f"data/{self.name}")
        requests = []
        for limit in ("8", "1"):
            machine = self.machine()
            machine.run(*self.STREAMING, f"--data={self.data}", variables={"FINETUNE_DOWNLOAD_LIMIT": limit})
            self.check_weights(machine, *self.STREAMING)
            cached = machine.disk.glob("data/buckets/objects/*")
            self.assertLessEqual(sum(file.stat().st_blocks * 512 for file in cached), int(limit) << 20)
            requests.append(self.image_requests(machine))
        self.assertEqual(list(Counter(requests[0]).values()), [1] * 24)
        # After training, the run reads the files of its 5 validation images for inputs.jpg. The disk cache has 2.
        training = Counter(requests[1][: -(5 - 2)])
        # The input profile reads each file once more, and only the disk cache can serve that.
        # The search for duplicates, which follows the first epoch, also reads the files that neither cache has.
        self.assertEqual(Counter(training.values()), {1: 5, 2: 13, 4: 24 - 13 - 5})

    def check_weights(self, machine: Machine, *job: str) -> None:
        local = undisturbed((*job, f"--data={self.images}"))
        found, expected = (tensors((run / BEST).read_bytes()) for run in (machine.disk / "run", local))
        self.assertTrue(found == expected)
        self.assertFalse(any(file.read_text() for file in machine.disk.glob("run/bad-files.jsonl")))

    @mostly_waits
    def test_an_outage_marks_no_image_as_corrupt_and_evicts_no_worker(self) -> None:
        machine = self.machine()
        machine.proxy.faults.before = lambda _, path: path.endswith(".jpg") and machine.proxy.go_down()
        machine.start(*self.STREAMING, f"--data={self.data}", "--stall-timeout=10", "--collective-timeout=5")
        machine.printed("streaming")
        machine.reaches("the outage", lambda: "is retried" in (machine.disk / "run/logs/worker-0.log").read_text())
        time.sleep(OUTAGE)
        machine.proxy.faults = Faults()
        machine.ends()
        self.assertNotIn('"lost"', (machine.disk / "run/events.jsonl").read_text())
        self.check_weights(machine, *self.STREAMING)

    def test_an_object_that_changes_during_a_run_ends_it(self) -> None:
        key = f"data/{self.name}/a b/{min(self.images.glob('a b/*')).name}"
        sound = store().request("GET", key)
        for streaming, method, code in [("on", "PUT", 7), ("off", "PUT", 3), ("off", "DELETE", 3)]:
            store().request("PUT", key, sound)
            machine = self.machine()
            machine.proxy.faults.before = lambda _, path, method=method: (  # type: ignore[misc]
                path.endswith(key) and store().request(method, key, sound[::-1] if method == "PUT" else b"")
            )
            flags = (f"--data={self.data}", f"--streaming={streaming}", "--run-dir=run")
            output = machine.run(*self.JOB, *flags, code=code)
            self.assertIn(f"{key} has been changed or deleted since it was listed", output)
            self.assertFalse(any(file.read_text() for file in machine.disk.glob("run/bad-files.jsonl")))

    def test_workers_read_the_bucket_or_the_coordinator(self) -> None:
        coordinator, reader, served = self.machine(), self.machine(), self.machine()
        job = (*self.JOB, "--workers=2")
        token = self.folder / f"{self.name}.token"
        token.touch(0o600)
        token.write_text(secrets.token_urlsafe())
        shared = f"--token-file={token}"
        coordinator.start(*job, f"--data={self.data}", "--no-spawn", "--listen=127.0.0.1:0", "--run-dir=run", shared)
        address = coordinator.printed(r"worker --coordinator ([^\s`]+)")[1]
        reader.start(f"--coordinator={address}", shared, program="worker")
        served.start(f"--coordinator={address}", shared, "--data=coordinator", program="worker", variables=WRONG_SECRET)
        for machine in (coordinator, reader, served):
            machine.ends()
        self.assertEqual((len(self.image_requests(reader)), served.proxy.answered), (24, []))
        self.check_weights(coordinator, *job)

    def test_a_local_list_of_urls_and_a_folder_with_more_than_data(self) -> None:
        machine, files = self.machine(), sorted(path.relative_to(self.images) for path in self.images.glob("*/*"))
        listed = self.images / "urls.txt"
        listed.write_text("path,label\n" + "".join(f"{self.data}/{file},{file.parent}\n" for file in files))
        self.key = f"data/{self.name}/runs/a"
        machine.run(*self.JOB, f"--data={listed}", f"--run-dir={self.url}")
        self.assertEqual(len(set(self.image_requests(machine))), len(files))
        self.assertIn("of these 24", machine.run("evaluate", self.url, f"--data={listed}", "--part=all"))

        store().request("PUT", f"data/{self.name}/a b/Icon\r", b"stray")
        said = machine.run("check", f"--data={self.data}")
        for words in ("in 24 files", "a b/Icon\\r", f"caches, such as {self.data}/runs"):
            self.assertIn(words, said)

    def test_lists_shards_and_archives(self) -> None:
        files = sorted(path.relative_to(self.images) for path in self.images.glob("*/*"))
        (self.images / "list.csv").write_text("path,label\n" + "".join(f"{file},{file.parent}\n" for file in files))
        for shard in range(2):
            with tarfile.open(self.images / f"part-{shard}.tar", "w") as archive:
                for file in files[shard::2]:
                    archive.add(self.images / file, str(file))
        with zipfile.ZipFile(self.images / "all.zip", "w", zipfile.ZIP_DEFLATED) as packed:
            for file in files:
                packed.write(self.images / file, file)
        store().upload(self.images, f"data/{self.name}")
        for name in ("list.csv", "part-{0..1}.tar", "all.zip"):
            with self.subTest(name):
                machine = self.machine(Faults(failing=0.1))
                machine.run(*self.JOB, f"--data={self.data}/{name}", f"--run-dir={self.url}")
                self.check_result((*self.JOB, f"--data={self.images}/{name}"))
                self.key += "-next"
        self.assertIn("no objects", self.machine().run("check", f"--data={self.data}-absent", code=3))
