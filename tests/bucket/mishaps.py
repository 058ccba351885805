"""Tests what ordinary mishaps and refused commands do to a run in a bucket."""

import json
import re
import shutil
import signal
import threading

from scenarios import BEST, DEMO, JOB, Scenario, store, undisturbed


class Mishaps(Scenario):
    def test_a_file_that_is_deleted_during_training_stays_in_the_bucket(self) -> None:
        machine, is_committed = self.machine(), threading.Event()
        self.cut_off_after_checkpoint(machine, is_committed.set)
        (settings,) = machine.disk.glob("data/buckets/*/work/*/config.toml")
        settings.unlink()
        machine.ends()
        self.assertIn("has ended", self.machine().run(*self.command()))
        self.check_result()

    def test_no_new_run_starts_over_one_whose_index_lacks_the_settings(self) -> None:
        self.machine().run(*self.command())
        index = json.loads(store().request("GET", f"{self.key}/mirror.json"))
        del index["files"]["config.toml"]
        store().request("PUT", f"{self.key}/mirror.json", json.dumps(index).encode())
        weights = store().request("GET", f"{self.key}/{BEST}")
        self.assertIn("config.toml is missing or damaged", self.machine().run(*self.command(), code=6))
        self.assertTrue(store().request("GET", f"{self.key}/{BEST}") == weights)

    def test_a_refused_command_does_not_strand_results(self) -> None:
        first, second = self.machine(), self.machine()
        first.run(*self.command())
        first.start("--resume", self.url, "--epochs=7", "--metrics-listen=127.0.0.1:0", "--upload-timeout=0")
        first.printed("metrics: ")
        first.proxy.go_down()
        first.ends(11)
        self.assertIn("seed", second.run("--resume", self.url, "--epochs=8", "--seed=1", code=2))
        first.proxy.faults.is_down = False
        self.assertIn("is up to date", first.run("upload", self.url))
        self.assertEqual(store().request("GET", f"{self.key}/metrics.jsonl").count(b"\n"), 7)

    def test_a_resume_that_the_workers_refuse_changes_no_object(self) -> None:
        images = self.folder / f"{self.name}-images"
        for source in sorted(path for path in (undisturbed(JOB).parent / "data/demo").glob("*/*") if path.is_dir())[:2]:
            shutil.copytree(source, images / source.name)
        job = [flag for flag in DEMO if flag != "--data=demo"]
        self.machine().run(*self.command((*job, f"--data={images}", "--model=tiny", "--pretrained=none", "--epochs=1")))
        before = store().objects(self.key)
        # Other images are an error of the data. With a single class, the worker gives up.
        for name, code in [("renamed", 3), (".hidden", 7)]:
            max(images.iterdir()).rename(images / name)
            self.machine().run("--resume", self.url, "--epochs=2", "--metrics-listen=127.0.0.1:0", code=code)
            self.assertTrue({**store().objects(self.key), "mirror.json": b""} == {**before, "mirror.json": b""})

    def test_a_damaged_run_hides_no_other(self) -> None:
        folder = self.key
        for name in ("edited", "broken"):
            self.key = f"{folder}/{name}"
            self.machine().run(*self.command((*DEMO, "--epochs=1")))
        store().request("PUT", f"{folder}/edited/model-card.md", b"My notes")
        store().request("DELETE", f"{folder}/broken/metrics.jsonl")
        machine = self.machine()
        listing = machine.run("runs", self.url.removesuffix("/broken"))
        self.assertRegex(listing, r"/edited +ended")
        self.assertRegex(listing, r"/broken +unreadable\s+.*metrics.jsonl is missing")
        copy = machine.run("download", self.url.replace("/broken", "/edited")).strip()
        self.assertEqual((machine.disk / copy / "model-card.md").read_text(), "My notes")

    def test_a_run_that_is_copied_over_another_replaces_it(self) -> None:
        machine = self.machine()
        machine.run(*self.command((*DEMO, "--epochs=1", "--seed=1")))
        cached = machine.disk / machine.run("download", self.url, "--files=results").strip() / BEST
        old = cached.read_bytes()
        store().upload(undisturbed(JOB), self.key)
        machine.run("export", self.url)
        self.assertTrue(old != cached.read_bytes() == (undisturbed(JOB) / BEST).read_bytes())
        self.assertIn("resuming after 6 epochs", machine.run("--resume", self.url, "--epochs=7"))

    def test_a_run_that_is_continued_elsewhere_and_copied_back_is_not_overwritten(self) -> None:
        machine = self.machine()
        machine.run(*self.command((*DEMO, "--epochs=1")))
        shutil.copytree(machine.disk / machine.run("download", self.url).strip(), machine.disk / "copy")
        machine.run("--resume", "copy", "--epochs=2", "--metrics-listen=127.0.0.1:0")
        store().upload(machine.disk / "copy", self.key)
        self.assertIn("nothing to upload", machine.run("upload", self.url, code=6))
        self.assertIn("it has trained 2 epochs", machine.run(*self.command((*DEMO, "--epochs=2"))))

    def test_a_run_that_is_copied_to_the_url_of_a_refused_command_is_found(self) -> None:
        self.machine().run(*self.command(), "--label-smoothing=7", code=2)
        store().upload(undisturbed(JOB), self.key)
        self.assertIn("has ended", self.machine().run(*self.command()))

    def test_sigterm_does_not_wait_for_an_earlier_upload(self) -> None:
        machine, is_held, is_over = self.machine(), threading.Event(), threading.Event()
        self.addCleanup(is_over.set)

        def hold_one_file(method: str, path: str) -> None:
            if method == "PUT" and "/.staged/" in path and not is_held.is_set():
                is_held.set()
                is_over.wait()

        machine.start(*self.command((*DEMO, "--epochs=9999", "--patience=9999")))
        machine.reaches("a checkpoint", lambda: any(machine.disk.glob("data/buckets/*/work/*/checkpoints/latest")))
        machine.proxy.faults.before = hold_one_file
        machine.reaches("an upload", is_held.is_set)
        assert machine.process is not None
        machine.process.send_signal(signal.SIGTERM)
        machine.ends(130)
        (latest,) = machine.disk.glob("data/buckets/*/work/*/checkpoints/latest")
        self.assertIn(f"checkpoints/{latest.read_text()}/state.safetensors", store().names(self.key))
        # A request that had timed out would have been repeated.
        staged = [path for method, path, _ in machine.proxy.answered if method == "PUT" and "/.staged/" in path]
        serials = {int(re.findall(r"\d+", path)[-1]) for path in staged}
        self.assertLess(len(serials), max(serials))
