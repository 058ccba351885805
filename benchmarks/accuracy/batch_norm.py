"""`make bench-batch-norm`: trains models with BatchNorm in short runs at 64 px, with the running statistics, with precise
BN and with frozen BatchNorm, and prints what the last two gain. A measurement that is in the file of results is not
repeated.
"""

import argparse
import math
import statistics
import sys
from collections.abc import Iterator
from itertools import product
from pathlib import Path

from recipes import absolute, measure
from results import Job, Result, load
from runs import checkout_revision
from sets import SELECTIONS
from tools import ROOT, Failed, stop_once
from tools.coordinator import arguments

SETS = ("spoken", "solar", "clothing", "objects")
# The models, each with the learning rate of the auto recipe.
MODELS = {"mobilenetv3_large_100": 2e-3, "efficientnet_b0": 2e-3, "resnet18": 1e-3}
# These flags leave the auto recipe no trials to run, and give it its shortest schedule.
AUTO = "--recipe auto --freeze none --hflip 0 --vflip 0 --epochs 6 --early-stopping-start 5"
# The flags that leave each set about 120 training images.
FEW_IMAGES = {"spoken": 15, "solar": 75, "clothing": 15, "objects": 8}
REMEDIES = {"precise BN": "--precise-batch-norm 256", "frozen": "--batch-norm frozen"}
NO_REMEDY = "--precise-batch-norm 0"
HEADINGS = ("Recipe", "Model", "Remedy", "Test without", "Validation gain", "Test gain", "Worst set", "CPU time")


def flags(recipe: str, model: str, name: str, remedy: str) -> str:
    few = f"--recipe {recipe} --limit-per-class {FEW_IMAGES[name]}"
    own = f"{AUTO} --lr {MODELS[model]}" if recipe == "auto" else few
    return f"{own} --model {model} --image-size 64 {remedy}"


def rows() -> Iterator[tuple[str, str, str]]:
    """The recipe, the model and the remedy of each row."""
    yield from product(["auto"], MODELS, ["precise BN"])
    yield from product(["strong"], MODELS, REMEDIES)


def mean_and_error(values: list[float]) -> str:
    return f"{statistics.mean(values):+.1f} ± {statistics.stdev(values) / math.sqrt(len(values)):.1f}"


def cells(pairs: dict[str, list[tuple[Result, Result]]]) -> list[str]:
    """`pairs` has the runs of each set without and with the remedy. The seeds of a set are averaged first."""
    before, validation, test, time = {}, {}, {}, {}
    for name, runs in pairs.items():
        before[name] = statistics.mean(plain.points for plain, _ in runs)
        validation[name] = 100 * statistics.mean(
            mended.outcome.validation["accuracy"] - plain.outcome.validation["accuracy"] for plain, mended in runs
        )
        test[name] = statistics.mean(mended.points - plain.points for plain, mended in runs)
        time[name] = statistics.mean(mended.outcome.cpu_seconds / plain.outcome.cpu_seconds for plain, mended in runs)
    worst = min(test, key=lambda name: test[name])
    return [
        f"{statistics.mean(before.values()):.1f}",
        mean_and_error(list(validation.values())),
        mean_and_error(list(test.values())),
        f"{test[worst]:+.1f}, {worst}",
        f"{statistics.mean(time.values()):.2f}",
    ]


def table(results: list[Result], revision: str) -> str:
    """Has a row wherever all sets are measured."""
    stored = {result.job: result for result in results}
    seeds = sorted({job.seed for job in stored if job.seed is not None})
    lines = [f"| {' | '.join(HEADINGS)} |", f"{'|---' * len(HEADINGS)}|"]
    for recipe, model, remedy in rows():
        pairs: dict[str, list[tuple[Result, Result]]] = {name: [] for name in SETS}
        for name, seed in product(SETS, seeds):
            plain, mended = (
                stored.get(Job(name, flags(recipe, model, name, each), seed, revision))
                for each in (NO_REMEDY, REMEDIES[remedy])
            )
            if plain and mended:
                pairs[name].append((plain, mended))
        if all(pairs.values()):
            lines.append(f"| {' | '.join([recipe, model, remedy, *cells(pairs)])} |")
    return "\n".join(lines)


def parse(description: str | None, results: Path) -> argparse.Namespace:
    parser = arguments(description)
    add = parser.add_argument
    add("--sources", type=absolute, default="data", metavar="DIR", help="has the repositories of sets.py")
    add("--weights", type=absolute, default="data/weights", metavar="DIR", help="has the files NAME.safetensors")
    add("--state", type=absolute, default=ROOT / "target/recipes", metavar="DIR", help="receives the sets and logs")
    add("--results", type=absolute, default=results, metavar="FILE")
    add("--seeds", nargs="*", type=int, default=[42], metavar="SEED", help="without a value, nothing is trained")
    add("--revision", help="the revision of --programs or of the stored results (default: that of this checkout)")
    parser.set_defaults(workers=1, threads=1)
    return parser.parse_args()


def main() -> None:
    given = parse(__doc__, Path(__file__).with_suffix(".jsonl"))
    stop_once()
    revision = given.revision or checkout_revision()
    (given.state / "logs").mkdir(parents=True, exist_ok=True)
    for seed, (recipe, model, remedy), name in product(given.seeds, rows(), SETS):
        [data] = SELECTIONS[name]
        data.write(given.sources, given.state)
        for each in (NO_REMEDY, REMEDIES[remedy]):
            measure(Job(name, flags(recipe, model, name, each), seed, revision), data, given)
    print(table(load(given.results), revision))


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))
