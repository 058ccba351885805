#!/usr/bin/env python3
"""Tests the judge with a real run: it passes as it is, and faults that are planted in copies of its
files are found by name. Then faults are planted in a running system, by a change of the run directory
between the death of a run and its resume: either the program or the judge has to notice. `make
judge-test` runs it.
"""

import json
import pathlib
import re
import shutil
import struct
import subprocess
import sys

from files import BEST, CONFIG, EVENTS, METRICS
from tools import until
from tools.coordinator import Run, RunTest, lines

JUDGE = pathlib.Path(__file__).with_name("judge.py")
# An epoch has 60 steps and a checkpoint is small, so that one is written within an epoch even on a slow disk.
# No loss is better than the first by so much: the run ends by its patience, after four epochs.
FLAGS = (
    "--workers=2", "--data=demo", "--model=tiny", "--limit-per-class=60", "--image-size=48", "--global-batch=8",
    "--precision=fp32", "--batch-norm=sync", "--device=cpu", "--threads-per-worker=1", "--layer-lr=uniform=1e-5",
    "--metrics-linger=0", "--pretrained=none", "--seed=11", "--epochs=9", "--patience=3", "--min-delta=9", "--grace=60",
)
# After at least one step of the third epoch, or of the fourth where a slow disk left none in the third: a run that
# is killed there cannot go on from an older checkpoint without repeating steps.
CHECKPOINT = re.compile('"checkpoint","epoch":[34],"completed":[1-9]')


def judge(run, *arguments):
    """Exit code and lines."""
    done = subprocess.run([sys.executable, "-B", JUDGE, run, *arguments], capture_output=True, text=True)
    return done.returncode, (done.stdout + done.stderr).splitlines()


def change(path, how):
    """Changes the list of the records in a file."""
    rows = lines(path)
    how(rows)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def two_groups_made_the_same_step(epochs):
    row = epochs[1]["ledger"][-1]
    epochs[1]["ledger"][-1:] = [row | {"end": row["end"] - 1}, row | {"first": row["end"] - 2}]


def a_step_was_left_out(epochs):
    epochs[1]["ledger"][-1]["end"] -= 1


def some_samples_were_not_validated(epochs):
    # No number of right samples is this share of all.
    epochs[1]["validation_accuracy"] = 0.123


def a_learning_rate_is_another(epochs):
    epochs[-1]["learning_rates"]["fc"] *= 2


def a_generation_came_again(events):
    at = next(at for at, event in enumerate(events) if event["event"] == "formed")
    events.insert(at + 1, events[at])


# The file that is changed, how, and what the judge says.
FAULTS = (
    (METRICS, two_groups_made_the_same_step, METRICS, "step-twice"),
    (METRICS, a_step_was_left_out, METRICS, "step-missing"),
    (METRICS, some_samples_were_not_validated, METRICS, "validation-samples"),
    (METRICS, lambda epochs: epochs[1].update(validation_mae=0.5), METRICS, "metric"),
    (METRICS, lambda epochs: epochs[1].update(validation_top5_accuracy=1.5), METRICS, "metric"),
    (METRICS, lambda epochs: epochs.insert(1, epochs[1]), METRICS, "epoch-twice"),
    (METRICS, lambda epochs: epochs.pop(1), METRICS, "epoch-missing"),
    # Patience that fell back lets a run go on.
    (METRICS, lambda epochs: epochs.append(epochs[-1] | {"epoch": 5}), METRICS, "patience"),
    (METRICS, lambda epochs: epochs.pop(), EVENTS, "stop"),
    (METRICS, a_learning_rate_is_another, METRICS, "learning-rate"),
    (EVENTS, a_generation_came_again, EVENTS, "generation-back"),
    (EVENTS, lambda events: events.append(events[-1]), EVENTS, "after-the-end"),
)


class Judged(RunTest):
    """Has a run without faults, and one that was killed."""

    @classmethod
    def setUpClass(cls):
        cls.twin, cls.killed = cls.folder / "twin", cls.folder / "killed"
        with Run(cls.programs, cls.twin, *FLAGS) as run:
            run.ends()
        # The judge does not read them.
        shutil.rmtree(cls.twin / "checkpoints")
        cls.kill(cls.killed)

    @classmethod
    def kill(cls, directory, *flags):
        with Run(cls.programs, directory, *FLAGS, *flags, "--checkpoint-every=30") as run:

            def checkpointed():
                assert run.process.poll() is None, run.log.read_text()
                return CHECKPOINT.search((directory / EVENTS).read_text())

            until("a checkpoint", 600, checkpointed, pause=0.02)

    def copy(self, run):
        """A copy for this test."""
        return shutil.copytree(run, self.folder / self._testMethodName, ignore=shutil.ignore_patterns("*.sock"))

    def found(self, file, rule, run, *arguments):
        """The judge names the rule, and the file."""
        code, said = judge(run, *arguments)
        self.assertEqual(code, 1, said)
        self.assertTrue(any(line.startswith(file) and f": {rule}: " in line for line in said), said)

    def resumed(self, run, code=0):
        with Run(self.programs, run, resume=True) as resumed:
            return resumed.ends(code)

    def accept_edited_metrics(self, run):
        """The program refuses the edited file until the checksums are deleted, as its message advises."""
        self.assertIn("metrics.jsonl is damaged or has been edited", self.resumed(run, code=6))
        (run / "checksums.json").unlink()

    def test_faults_in_the_files(self):
        run = self.copy(self.twin)
        self.assertEqual(judge(run, "--twin", self.twin), (0, []))
        for changed, how, file, rule in FAULTS:
            with self.subTest(rule):
                change(run / changed, how)
                self.found(file, rule, run)
            shutil.copy(self.twin / changed, run)

    def test_patience_that_does_not_wait_for_a_phase(self):
        run = self.copy(self.twin)
        settings = (run / CONFIG).read_text()
        for now, scheduled in (
            ("unfreeze-epoch = 0", "unfreeze-epoch = 3"),
            ("warmup-epochs = 0", "warmup-epochs = 2"),
            ('image-size-schedule = "none"', 'image-size-schedule = "40:2,48"'),
            ('lr-schedule = "cosine"', 'lr-schedule = "step"'),
        ):
            with self.subTest(scheduled):
                self.assertIn(now, settings)
                (run / CONFIG).write_text(settings.replace(now, scheduled))
                self.found(EVENTS, "stop", run)

    def test_faults_in_the_weights(self):
        content = (self.twin / BEST).read_bytes()
        (length,) = struct.unpack("<Q", content[:8])
        header = json.loads(content[8 : 8 + length])
        weight = 8 + length + header["layer3.0.conv1.weight"]["data_offsets"][0] + 4000
        run = self.copy(self.twin)
        # One bit of one weight: only the twin tells.
        (run / BEST).write_bytes(content[: weight + 3] + bytes([content[weight + 3] ^ 1]) + content[weight + 4 :])
        self.assertEqual(judge(run), (0, []))
        self.found(BEST, "twin", run, "--twin", self.twin)
        (run / BEST).write_bytes(content[:weight] + struct.pack("<f", float("nan")) + content[weight + 4 :])
        self.found(BEST, "weights", run)
        # Those of an epoch that is not the best.
        header["__metadata__"]["epoch"] = "2"
        text = json.dumps(header).encode()
        (run / BEST).write_bytes(struct.pack("<Q", len(text)) + text + content[8 + length :])
        self.found(BEST, "best", run)
        self.found(BEST, "steps-of-the-weights", run)

    def test_files_that_cannot_be_read(self):
        run = self.copy(self.twin)
        (run / METRICS).write_text("{}\n")
        self.assertEqual(judge(run)[0], 2)
        (run / CONFIG).unlink()
        self.assertEqual(judge(run)[0], 2)

    def test_a_run_that_was_killed(self):
        run = self.copy(self.killed)
        self.assertEqual(judge(run), (0, []))
        self.resumed(run)
        self.assertEqual(judge(run, "--twin", self.twin), (0, []))

    def test_an_older_metrics_file(self):
        """The program notices, and goes back to a checkpoint that fits."""
        run = self.copy(self.killed)
        change(run / METRICS, lambda epochs: epochs.__delitem__(slice(1, None)))
        self.accept_edited_metrics(run)
        self.assertIn("metrics.jsonl records only 1 epoch;", self.resumed(run))
        self.assertEqual(judge(run, "--twin", self.twin), (0, []))

    def test_a_line_of_the_metrics_that_is_gone(self):
        """The program refuses the directory, and names the line."""
        run = self.copy(self.killed)
        change(run / METRICS, lambda epochs: epochs.pop(0))
        self.found(METRICS, "epoch-missing", run)
        self.accept_edited_metrics(run)
        self.assertRegex(self.resumed(run, code=6), "metrics.jsonl.*the first epoch is 2")

    def test_an_older_checkpoint(self):
        """The newer ones are gone, and so is the pointer to them: only the journal knows of them, and the
        program, which does not compare it, goes back without a word."""
        run = self.copy(self.killed)
        for folder in sorted((run / "checkpoints").glob("epoch-*"))[1:]:
            shutil.rmtree(folder)
        (run / "checkpoints/latest").unlink()
        self.resumed(run)
        self.found(EVENTS, "went-back", run)

    def test_a_checkpoint_of_another_run(self):
        """It is a sound one of the same network. Only the twin tells that the result is another."""
        run, other = self.copy(self.killed), self.folder / "other"
        self.kill(other, "--seed=12")
        shutil.rmtree(run / "checkpoints")
        shutil.copytree(other / "checkpoints", run / "checkpoints")
        self.resumed(run)
        self.found(METRICS, "twin", run, "--twin", self.twin)


if __name__ == "__main__":
    RunTest.main(__doc__)
