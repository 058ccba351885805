"""Tests a student whose teacher, images and results are all in a bucket."""

from reviews import upload_photos_and_inbox
from scenarios import STORE, Data, Scenario, store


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
