"""Tests a round of labelling whose runs, images and decisions are all in a bucket."""

import json
import shutil

from scenarios import JOB, STORE, Data, Scenario, store, undisturbed


def upload_photos_and_inbox(test: Scenario) -> str:
    """Returns the key of a folder with 24 labelled images and 8 further ones."""
    images, key = test.folder / f"{test.name}-images", f"data/{test.name}"
    classes = sorted(path for path in (undisturbed(JOB).parent / "data/demo").glob("*/*") if path.is_dir())
    for source in classes[:2]:
        for number, image in enumerate(sorted(source.iterdir())[:16]):
            folder = images / ("photos" if number < 12 else "inbox") / source.name
            folder.mkdir(parents=True, exist_ok=True)
            shutil.copy(image, folder)
    store().upload(images, key)
    return key


class Reviews(Scenario):
    def test_each_step_of_a_round_runs_on_a_new_machine(self) -> None:
        key = upload_photos_and_inbox(self)
        data, second = f"{STORE.URL}/{key}", f"{self.url}-second"
        self.machine().run(*Data.JOB, f"--data={data}/photos", f"--run-dir={self.url}")

        reviewer = self.machine()
        reviewer.run("review", self.url, f"--unlabelled={data}/inbox", "--count=3")
        page = (reviewer.disk / "review.html").read_text()
        content = json.loads(page.split('application/json">')[1].split("</script>")[0])
        rows = ["image,decision,class,id,source,run"]
        for item in content["unlabelled"]:
            label = item["image"].split("/")[0]
            rows.append(",".join([item["image"], "labelled", label, item["id"], content["source"], content["run"]]))
        store().request("PUT", f"{key}/decisions.csv", "\n".join(rows).encode())

        corrected = (f"--config={self.url}/config.toml", f"--corrections={data}/decisions.csv")
        output = self.machine().run(*corrected, f"--run-dir={second}", "--metrics-listen=127.0.0.1:0")
        self.assertIn("3 images added", output)
        self.assertIn("comparison.json", store().objects(f"{self.key}-second"), output)
        store().request("DELETE", f"{key}/decisions.csv")
        self.assertIn("on the same", self.machine().run("--resume", second, "--epochs=2"))
        self.assertEqual(len(store().request("GET", f"{self.key}-second/files.jsonl").splitlines()), 24 + 3)
