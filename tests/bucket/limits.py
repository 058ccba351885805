"""Kills a job with a teacher, a student and an int8 export in and between all its stages."""

import json
import os
import shutil
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from machine import Machine
from scenarios import Scenario, store
from side_by_side import once
from tools import ROOT
from tools.coordinator import RunTest, kill
from tools.limited_job import JOB, MOMENTS, Directories, write_inputs

STAGES = ["teacher-trials", "teacher-comparison", "teacher-training", "teaching", "training", "export"]
VARIABLES = {"HF_HUB_OFFLINE": "1", "FINETUNE_PYTHON": os.environ["PACKAGE_PYTHON"], "PYTHONPATH": str(ROOT / "python")}
RESULT = "model-int8.onnx"


@once
def inputs() -> Path:
    write_inputs(RunTest.programs, RunTest.folder / "limited-job")
    return RunTest.folder / "limited-job"


def start(machine: Machine, run: str) -> None:
    if not machine.disk.exists():
        shutil.copytree(inputs(), machine.disk)
    machine.start(*JOB, f"--run-dir={run}", "--resume-if-exists", variables=VARIABLES)


def followed_stages(machine: Machine) -> list[dict[str, str]]:
    """Asks the job's first address until it refuses, and returns the running stage of each answer."""
    address, seen = machine.printed(r"http://([\d.:]+)/")[1], []

    def is_gone() -> bool:
        try:
            with build_opener(ProxyHandler({})).open(f"http://{address}/status") as response:
                seen.extend(stage for stage in json.load(response)["stages"] if stage["state"] == "running")
        except OSError:
            return True
        return False

    machine.reaches("the end of its server", is_gone)
    return seen


class ShortLimits(Scenario):
    def kill_at_each_moment(self, machine: Machine, run: str, folders: str, lost_at: tuple[str, ...] = ()) -> None:
        def directories() -> Directories:
            return Directories.among(machine.disk.glob(folders))

        killed_in = set()
        for moment, holds in MOMENTS.items():
            start(machine, run)
            machine.printed("http://")
            machine.reaches(moment, lambda holds=holds: holds(directories()))
            assert machine.process is not None
            kill(machine.process)
            killed_in.add(directories().stage())
            if moment in lost_at:
                machine.lose()
            if moment == "after the teaching" and run == self.url:
                self.take_back_uploads()
        self.assertLessEqual(set(STAGES), killed_in)
        start(machine, run)
        machine.ends()

    def take_back_uploads(self) -> None:
        """Leaves the bucket as a kill does that comes between the student's lease and its first upload."""
        index = json.loads(store().request("GET", f"{self.key}/mirror.json"))
        for name in store().names(self.key):
            store().request("DELETE", f"{self.key}/{name}")
        store().request("PUT", f"{self.key}/mirror.json", json.dumps(index | {"files": {}}).encode())

    def test_kills_change_no_bit_and_one_address_shows_every_stage(self) -> None:
        reference = self.machine()
        start(reference, "run")
        stages = followed_stages(reference)
        reference.ends()
        expected = (reference.disk / "run" / RESULT).read_bytes()
        names = list(dict.fromkeys(stage["name"] for stage in stages))
        self.assertEqual([name for name in names if name in STAGES], STAGES)

        with self.subTest("on disk"):
            machine = self.machine()
            self.kill_at_each_moment(machine, "run", "run*")
            self.assertTrue((machine.disk / "run" / RESULT).read_bytes() == expected)
        with self.subTest("in a bucket"):
            self.kill_at_each_moment(self.machine(), self.url, "data/buckets/*/work/*", lost_at=("in the teaching",))
            self.assertTrue(store().request("GET", f"{self.key}/{RESULT}") == expected)
