"""Tests students and ensembles whose runs are in a bucket."""

import json

from reviews import upload_photos_and_inbox
from scenarios import BEST, DEMO, SMALL, STORE, Data, Scenario, store

# Enough images to learn from. Between models that only guess, rounding would decide.
LEARNING = (*SMALL, "--data=demo", "--limit-per-class=100", "--global-batch=16", "--patience=99", "--model=tiny",
            "--pretrained=none", "--test-fraction=0.2", "--validation-fraction=0.3")


class Students(Scenario):
    def test_a_student_trains_and_resumes_on_new_machines(self) -> None:
        data, student = f"{STORE.URL}/{upload_photos_and_inbox(self)}", f"{self.url}-student"
        self.machine().run(*Data.JOB, f"--data={data}/photos", f"--run-dir={self.url}")
        taught = (f"--teacher={self.url}", f"--unlabelled={data}/inbox", "--max-model-size=3")
        output = self.machine().run(*Data.JOB, *taught, f"--run-dir={student}")
        self.assertIn("and 8 unlabelled", output)
        self.assertLessEqual({"model.onnx", "trade-off.json"}, set(store().objects(f"{self.key}-student")))
        self.assertIn("teacher: tiny", self.machine().run("--resume", student, "--epochs=2"))
        self.assertEqual(len(store().request("GET", f"{self.key}-student/metrics.jsonl").splitlines()), 2)

    def test_a_better_teacher_that_fits_is_delivered_and_outlives_its_run(self) -> None:
        teacher = self.machine()
        teacher.run(*LEARNING, "--epochs=6", "--run-dir=run")
        flags = (*SMALL, "--model=tiny", "--pretrained=none", "--epochs=1", "--max-model-size=3",
                 "--layer-lr=uniform=1e-9")
        settings = dict(flag.removeprefix("--").split("=", 1) for flag in flags)
        (teacher.disk / "run/student.json").write_text(json.dumps({"settings": settings, "side": 64}))
        store().upload(teacher.disk / "run", f"{self.key}-teacher")
        self.assertIn("delivers a candidate", teacher.run("--resume", f"{self.url}-teacher"))
        for key in store().keys(f"{self.key}-teacher/"):
            store().request("DELETE", key)

        objects = store().objects(self.key)
        self.assertEqual(objects[f"delivered/{BEST}"], (teacher.disk / "run" / BEST).read_bytes())
        self.assertEqual(json.loads(objects["test.json"])["model"], f"delivered/{BEST}")
        reader = self.machine()
        self.assertIn("teacher's candidate", reader.run("compare", self.url))
        reader.run("export", self.url)
        self.assertEqual((reader.disk / "model.onnx").read_bytes(), objects["model.onnx"])

    def test_the_test_figures_follow_an_ensemble(self) -> None:
        machine = self.machine()
        machine.run("sweep", *LEARNING, "--epochs=4", "--vary=seed=1,2,3", f"--run-dir={self.url}")
        own = store().request("GET", f"{self.key}/test.json")
        self.assertIn("ensemble: test accuracy", machine.run("ensemble", self.url))
        self.assertIn("ensemble of ", self.machine().run("compare", self.url))
        self.machine().run("ensemble", self.url, "--size=1")
        self.assertEqual(store().request("GET", f"{self.key}/test.json"), own)

    def test_folds_are_pooled_and_another_machine_joins_them(self) -> None:
        flags = ("--model=tiny", "--pretrained=none", "--epochs=2", "--test-fraction=0.2", "--folds=2")
        self.machine().run("sweep", *DEMO, *flags, f"--run-dir={self.url}")
        pooled = json.loads(store().request("GET", f"{self.key}/cross-validation.json"))
        self.assertEqual(len(store().request("GET", f"{self.key}/out-of-fold.csv").splitlines()), pooled["images"] + 1)
        other = self.machine()
        other.run(*DEMO, "--model=tiny", "--pretrained=none", "--epochs=1")
        self.assertIn("ensemble of 2 folds", other.run("ensemble", self.url))
        test = json.loads(store().request("GET", f"{self.key}/test.json"))
        self.assertEqual(json.loads(other.run("evaluate", self.url, "--json").splitlines()[-1])["loss"], test["test_loss"])
