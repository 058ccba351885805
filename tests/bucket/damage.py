"""Deletes, cuts and edits each file of a run in turn: in a local directory, in the bucket, and in the working copy.

Every command must then give the bits of an undisturbed run, or one line that names the file and a remedy. None may
destroy a sound copy, and a refused one must change nothing. A local run obeys edited settings, with such a line.
"""

import json
import re
import shutil
import signal
import unittest
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from machine import Machine
from scenarios import BEST, DEMO, STORE, Scenario, store, tensors
from store import Store
from tools import say

Files = dict[str, bytes]

INDEX = "mirror.json"
REMEDY = re.compile(r"\b(restore|delete|fix) (it|one|that line)\b")
# The files whose contents only describe other files.
BOOKKEEPING = (INDEX, "checksums.json", "lock")
only_once = unittest.skipUnless(STORE is Store, "uses no store, and runs with SeaweedFS")


def damaged(files: Files) -> Iterator[tuple[str, str, Files]]:
    """Yields the name of each file with each kind of damage, and all files after it."""
    for name, body in sorted(files.items()):
        yield name, "deleted", {other: files[other] for other in files if other != name}
        if body:
            yield name, "cut", {**files, name: body[: len(body) // 2]}
            # Another digit leaves a text well-formed, so that only a checksum can tell.
            digit = re.search(rb"\d", body[len(body) // 2 :])
            at = len(body) // 2 + (digit.start() if digit else 0)
            yield name, "edited", {**files, name: body[:at] + bytes([body[at] ^ 1]) + body[at + 1 :]}


def read(directory: Path) -> Files:
    return {str(file.relative_to(directory)): file.read_bytes() for file in directory.rglob("*") if file.is_file()}


def write(directory: Path, files: Files) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    for name, body in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(body)


def state(files: Files) -> dict[str, bytes]:
    """Returns the tensors of the best weights and of the last checkpoint."""
    last = tensors(files[max(name for name in files if name.endswith("state.safetensors"))])
    last.pop("counters")
    return tensors(files[BEST]) | last


def without(files: Files, *names: str) -> Files:
    return {name: body for name, body in files.items() if name not in names}


class Damage(Scenario):
    def setUp(self) -> None:
        super().setUp()
        self.trainer, self.other = self.machine(), self.machine()
        self.outcomes: Counter[str] = Counter()

    def train(self, run_dir: str, is_stopped: bool) -> None:
        """Leaves a run of two epochs that has finished, or one that was interrupted after its first checkpoint."""
        job = (*DEMO, "--lr-schedule=constant", "--test-fraction=0.2", f"--run-dir={run_dir}")
        if not is_stopped:
            self.trainer.run(*job, "--epochs=2")
            return
        self.trainer.start(*job, "--epochs=9999", "--patience=9999")
        self.trainer.reaches("a checkpoint", lambda: any(self.trainer.disk.glob("**/checkpoints/latest")))
        assert self.trainer.process is not None
        self.trainer.process.send_signal(signal.SIGINT)
        self.trainer.ends(130)

    def succeeds(self, machine: Machine, name: str, *command: str) -> bool:
        """Runs a command. If it fails, it must name the file and a remedy in one line."""
        machine.start(*command)
        assert machine.process is not None
        code = machine.process.wait(900)
        has_failed = code != 0
        self.outcomes[f"{command[0].lstrip('-')} {'refused' if has_failed else 'identical'}"] += 1
        if has_failed:
            output = machine.log.read_text()
            self.assertTrue(code > 0 and len(output.splitlines()) == 1, f"exit code {code}:\n{output}")
            self.assertIn(name, output)
            self.assertRegex(output, REMEDY)
        return not has_failed

    def exported(self, machine: Machine, name: str, run: str) -> bytes | None:
        succeeded = self.succeeds(machine, name, "export", run, "--output=model.onnx", "--force")
        return (machine.disk / "model.onnx").read_bytes() if succeeded else None

    def resume(self, files: Files) -> tuple[str, ...]:
        epochs = files["metrics.jsonl"].count(b"\n") + 2
        return (f"--epochs={epochs}", "--metrics-listen=127.0.0.1:0", "--metrics-linger=0")

    def put(self, files: Files) -> None:
        present = store().objects(self.key)
        for name in present.keys() - files.keys():
            store().request("DELETE", f"{self.key}/{name}")
        for name, body in files.items():
            if present.get(name) != body:
                store().request("PUT", f"{self.key}/{name}", body)

    def local(self, is_stopped: bool) -> None:
        self.train("run", is_stopped)
        directory = self.trainer.disk / "run"
        sound = read(directory)
        resume = ("--resume", "run", *self.resume(sound))
        model = self.exported(self.trainer, "", "run")
        self.trainer.run(*resume)
        expected = state(read(directory))
        self.outcomes.clear()
        for name, how, files in damaged(sound):
            with self.subTest(f"{name} {how}"):
                write(directory, files)
                self.assertIn(self.exported(self.trainer, name, "run"), (model, None))
                if not self.succeeds(self.trainer, name, *resume):
                    self.assertTrue(read(directory) == files)
                elif (name, how) == ("config.toml", "edited"):
                    self.assertRegex(self.trainer.log.read_text(), r"config.toml has been edited.*restore it")
                    self.outcomes.update({"resume identical": -1, "resume warned": 1})
                else:
                    self.assertTrue(state(read(directory)) == expected)

    def in_the_bucket(self, is_stopped: bool) -> None:
        self.train(self.url, is_stopped)
        (directory,) = self.trainer.disk.glob("data/buckets/*/work/*")
        objects, copy = store().objects(self.key), read(directory)
        resume = ("--resume", self.url, *self.resume(objects))
        model = self.exported(self.other, "", self.url)
        self.other.run(*resume)
        expected = state(store().objects(self.key))
        self.outcomes.clear()
        for name, how, files in damaged(objects):
            with self.subTest(f"the object {name} {how}"):
                self.put(files)
                shutil.rmtree(self.other.disk / "data/buckets", ignore_errors=True)
                self.assertIn(self.exported(self.other, name, self.url), (model, None))
                if self.succeeds(self.other, name, *resume):
                    self.assertTrue(state(store().objects(self.key)) == expected)
                else:
                    self.assertTrue(without(store().objects(self.key), INDEX) == without(files, INDEX))
                self.check_upload(directory, name, files, copy, sound=objects)
        for name, how, files in damaged(copy):
            with self.subTest(f"the local {name} {how}"):
                self.check_upload(directory, name, objects, files, sound=objects)
                # A copy that is whole again resumes as an undisturbed one does.
                if without(read(directory), "lock") != without(copy, "lock"):
                    self.assertTrue(self.succeeds(self.trainer, name, *resume))
                    self.assertTrue(state(store().objects(self.key)) == expected)

    def check_upload(self, directory: Path, name: str, objects: Files, copy: Files, sound: Files) -> None:
        """Uploads a working copy. Afterwards both sides are sound, unless a line says that one is left as it was."""
        self.put(objects)
        write(directory, copy)
        succeeded = self.succeeds(self.trainer, name, "upload", self.url)
        warning = re.search(rf"warning: .*{name}.*", self.trainer.log.read_text())
        if succeeded and warning:
            self.assertRegex(warning[0], REMEDY)
            self.outcomes.update({"upload identical": -1, "upload kept both": 1})
        for before, after in [(objects, store().objects(self.key)), (copy, read(directory))]:
            expected = sound if succeeded and not warning else before
            self.assertTrue(without(after, *BOOKKEEPING) == without(expected, *BOOKKEEPING))

    def tearDown(self) -> None:
        say(f"{self.name}: {', '.join(f'{count} {what}' for what, count in sorted(self.outcomes.items()))}")

    @only_once
    def test_a_finished_local_run(self) -> None:
        self.local(is_stopped=False)

    @only_once
    def test_a_stopped_local_run(self) -> None:
        self.local(is_stopped=True)

    def test_a_wrong_checksum_of_the_journal_in_the_index(self) -> None:
        self.train(self.url, is_stopped=False)
        (directory,) = self.trainer.disk.glob("data/buckets/*/work/*")
        objects, copy = store().objects(self.key), read(directory)
        index = json.loads(objects[INDEX])
        index["files"]["events.jsonl"] |= {"checksum": "0" * 16, "etag": None}
        for files in ({**objects, INDEX: json.dumps(index).encode()}, without(objects, INDEX)):
            self.check_upload(directory, INDEX, files, copy, sound=objects)
        self.assertEqual(self.outcomes, {"upload refused": 1, "upload identical": 1})

    def test_an_edited_journal_among_restored_objects_is_uploaded_again(self) -> None:
        """Azure gives each restored object a new ETag, whereas that of S3 depends only on the contents."""
        self.train(self.url, is_stopped=False)
        (directory,) = self.trainer.disk.glob("data/buckets/*/work/*")
        objects, copy = store().objects(self.key), read(directory)
        edited = objects["events.jsonl"].replace(b"started", b"stArted", 1)
        self.assertNotEqual(edited, objects["events.jsonl"])
        self.put({})  # Every object is then written again.
        self.check_upload(directory, "events.jsonl", {**objects, "events.jsonl": edited}, copy, sound=objects)
        self.assertEqual(self.outcomes, {"upload identical": 1})

    def test_a_finished_run_in_the_bucket(self) -> None:
        self.in_the_bucket(is_stopped=False)

    def test_a_stopped_run_in_the_bucket(self) -> None:
        self.in_the_bucket(is_stopped=True)
