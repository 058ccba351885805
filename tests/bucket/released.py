"""Tests the objects that the release b5617620 has left in a bucket, for a run that was killed in its third epoch."""

import json

from scenarios import Scenario, column, store
from tools import ROOT

RELEASED = ROOT / "tests/tests/project/released/b5617620"


class ShortStoredRun(Scenario):
    def test_a_run_of_a_release_resumes_with_the_same_losses(self) -> None:
        store().upload(RELEASED / "bucket", self.key)
        self.assertIn("from the checkpoint at step 3 of epoch 3", self.machine().run("--resume", self.url))
        objects, recorded = store().objects(self.key), (RELEASED / "bucket.resumed.jsonl").read_bytes()
        for key in "train_loss", "validation_loss":
            for found, expected in zip(column(objects["metrics.jsonl"], key), column(recorded, key), strict=True):
                self.assertAlmostEqual(found, expected, delta=1e-3)
        self.assertIn("report.html", json.loads(objects["mirror.json"])["files"])
