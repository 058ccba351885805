"""`make bench-labelling`: measures how many labels `coordinator review` saves, and how many wrong ones it finds.

The true labels stand in for the person, and scikit-learn's logistic regression on ConvNeXt-T's features for the runs.
The worker's own code chooses the images, through its example `labelling`.
"""

import csv
import json
import subprocess
from pathlib import Path

import numpy as np  # type: ignore[import-not-found]
from cleanlab.rank import get_label_quality_scores  # type: ignore[import-not-found]
from pools import POOLS
from sklearn.linear_model import LogisticRegression  # type: ignore[import-not-found]
from sklearn.model_selection import cross_val_predict  # type: ignore[import-not-found]
from tools import ROOT, run
from tools.coordinator import arguments

SEEDS = 5
BATCH = 60
LABELS = 720
WRONG = LABELS * 10 // 100
REVIEWED = LABELS * 15 // 100


def probe() -> LogisticRegression:
    return LogisticRegression(C=0.02)


class Simulation:
    def __init__(self, file: Path, worker: "subprocess.Popen[str]") -> None:
        with file.with_suffix(".csv").open(newline="") as listing:
            parts, classes = np.array([Path(row["path"]).parts[-3:-1] for row in csv.DictReader(listing)]).T
        self.pool = np.flatnonzero(parts == "train")
        self.test = np.flatnonzero(parts == "test")
        self.truth = np.unique(classes, return_inverse=True)[1]
        self.features = np.load(file)
        self.features -= self.features[self.pool].mean(axis=0)
        self.features /= self.features[self.pool].std()
        self.worker = worker

    def ask(self, kind: str, **question: object) -> np.ndarray:
        assert self.worker.stdout
        print(json.dumps({kind: question}, default=lambda array: array.tolist()), file=self.worker.stdin, flush=True)
        return np.array(json.loads(self.worker.stdout.readline()))

    def fit(self, rows: np.ndarray, labels: np.ndarray) -> tuple[LogisticRegression, float]:
        """Returns a model and its test accuracy in per cent."""
        model = probe().fit(self.features[rows], labels[rows])
        return model, 100 * model.score(self.features[self.test], self.truth[self.test])

    def curve(self, order: np.ndarray) -> list[float]:
        """Returns the accuracy after each batch. The first batch is the start of the random `order`."""
        labelled = order[:BATCH]
        accuracies = []
        while len(labelled) <= LABELS:
            model, accuracy = self.fit(labelled, self.truth)
            accuracies.append(accuracy)
            pool = np.setdiff1d(order, labelled)
            logits = model.decision_function(self.features[pool])
            labelled = np.append(labelled, self.ask("choose", pool=pool, logits=logits, labelled=labelled, count=BATCH))
        return accuracies

    def first_batch(self, order: np.ndarray) -> float:
        """Returns the accuracy with one batch that is chosen without a model. Half of the pool varies the choice."""
        return self.fit(self.ask("choose", pool=order[: len(order) // 2], labelled=[], count=BATCH), self.truth)[1]

    def cleaning(self, rows: np.ndarray, random: np.random.Generator) -> dict[str, float]:
        """Gives some `rows` a random other class, and corrects those that each method ranks first."""
        classes = int(self.truth.max()) + 1
        wrong = random.choice(rows, WRONG, replace=False)
        noisy = self.truth.copy()
        noisy[wrong] = (noisy[wrong] + random.integers(1, classes, WRONG)) % classes
        probabilities = cross_val_predict(probe(), self.features[rows], noisy[rows], method="predict_proba")
        rankings = {
            "review": self.ask("audit", rows=rows, labels=noisy[rows], classes=classes),
            "cleanlab": rows[np.argsort(get_label_quality_scores(noisy[rows], probabilities))],
        }
        results = {"with wrong labels": self.fit(rows, noisy)[1]}
        for name, ranking in rankings.items():
            reviewed = ranking[:REVIEWED]
            corrected = noisy.copy()
            corrected[reviewed] = self.truth[reviewed]
            results[f"after {name}"] = self.fit(rows, corrected)[1]
            results[f"errors found by {name}"] = 100 * np.isin(wrong, reviewed).mean()
        return results

    def measure(self, seed: int) -> dict[str, float]:
        random = np.random.default_rng(seed)
        order = random.permutation(self.pool)
        results = {"first batch": self.first_batch(order), "random": self.fit(order[:LABELS], self.truth)[1]}
        results |= {f"{BATCH * batches} labels": value for batches, value in enumerate(self.curve(order), 1)}
        return results | self.cleaning(order[:LABELS], random)


def labels_needed(means: dict[str, float]) -> str:
    """Interpolates where the mean curve first reaches the accuracy of all random labels."""
    for labels in range(2 * BATCH, LABELS + 1, BATCH):
        ends = [means[f"{labels - BATCH} labels"], means[f"{labels} labels"]]
        if ends[1] >= means["random"]:
            return f"{np.interp(means['random'], ends, [labels - BATCH, labels]):.0f}"
    return f"more than {LABELS}"


def report(name: str, seeds: list[dict[str, float]]) -> None:
    columns = {key: np.array([results[key] for results in seeds]) for key in seeds[0]}
    means = {key: values.mean() for key, values in columns.items()}
    print(f"{name}: {labels_needed(means)} labels match {LABELS} random ones")
    for key, values in columns.items():
        print(f"  {key:26} {means[key]:.2f} ± {values.std(ddof=1) / SEEDS**0.5:.2f}")
    lost = means["random"] - means["with wrong labels"]
    for method in ("review", "cleanlab"):
        restored = means[f"after {method}"] - means["with wrong labels"]
        print(f"  {method} restores {restored:.2f} of {lost:.2f} points", flush=True)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--sources", type=Path, default="data", metavar="DIR", help="has the repositories of pools.py")
    parser.add_argument("--state", type=Path, default=ROOT / "target/recipes", metavar="DIR", help="receives the sets")
    parser.add_argument("--sets", nargs="+", choices=POOLS, default=[name for name in POOLS if not POOLS[name].held_out])
    given = parser.parse_args()
    for name in given.sets:
        POOLS[name].write(given.sources, given.state)
        folder = POOLS[name].path(given.state)
        file = folder.with_suffix(".npy")
        if not file.exists():
            run(given.programs / "coordinator", "embed", "--model=convnext_tiny", folder, f"--output={file}")
        command = [given.programs / "examples/labelling", file]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
            simulation = Simulation(file, worker)
            report(name, [simulation.measure(seed) for seed in range(SEEDS)])


if __name__ == "__main__":
    main()
