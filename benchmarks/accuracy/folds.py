"""`make bench-folds`: compares five folds as an ensemble with one run of the same configuration on the usual validation
split, and the folds' pooled out-of-fold accuracy with their test accuracy. A measurement that is in the file of results
is not repeated.
"""

import statistics
import sys
from itertools import product
from pathlib import Path

from batch_norm import AUTO, MODELS, mean_and_error, parse
from recipes import measure
from results import Job, Result, load
from runs import checkout_revision
from sets import SELECTIONS
from tools import Failed, stop_once

SETS = ("clothing", "solar", "spoken", "signs")
MODEL = "mobilenetv3_large_100"
ONE_RUN = f"{AUTO} --lr {MODELS[MODEL]} --model {MODEL} --image-size 64"
FOLDS = f"{ONE_RUN} --folds 5 --ensemble 5"
HEADINGS = ("Set", "One run", "Ensemble", "Gain", "One fold", "Gain over it", "Out-of-fold", "CPU time")


def figures(one: Result, folds: Result) -> list[float]:
    """Returns the numbers of a row. All accuracies but the out-of-fold one are those of the test set."""
    ensemble = 100 * folds.outcome.ensemble["accuracy"]
    fold = 100 * statistics.mean(each["test"]["accuracy"] for each in folds.outcome.candidates)
    pooled = 100 * folds.outcome.out_of_fold["accuracy"]
    cost = folds.outcome.cpu_seconds / one.outcome.cpu_seconds
    return [one.points, ensemble, ensemble - one.points, fold, ensemble - fold, pooled, cost]


def line(name: str, rows: list[list[float]]) -> str:
    """Averages the `rows`. The gains get the standard error between them."""
    cells = [name]
    for heading, column in zip(HEADINGS[1:], zip(*rows)):
        if heading.startswith("Gain"):
            cells.append(mean_and_error(list(column)) if len(column) > 1 else f"{column[0]:+.1f}")
        else:
            cells.append(f"{statistics.mean(column):.1f}")
    return f"| {' | '.join(cells)} |"


def table(results: list[Result], revision: str) -> str:
    """Has a row for each measured set, and one for their mean, for which the seeds of a set are averaged first."""
    stored = {result.job: result for result in results}
    seeds = sorted({job.seed for job in stored if job.seed is not None})
    lines, means = [f"| {' | '.join(HEADINGS)} |", f"{'|---' * len(HEADINGS)}|"], []
    for name in SETS:
        pairs = ([stored.get(Job(name, flags, seed, revision)) for flags in (ONE_RUN, FOLDS)] for seed in seeds)
        if rows := [figures(one, folds) for one, folds in pairs if one and folds]:
            lines.append(line(name, rows))
            means.append([statistics.mean(column) for column in zip(*rows)])
    return "\n".join([*lines, line("mean", means)] if means else lines)


def main() -> None:
    given = parse(__doc__, Path(__file__).with_suffix(".jsonl"))
    stop_once()
    revision = given.revision or checkout_revision()
    (given.state / "logs").mkdir(parents=True, exist_ok=True)
    for seed, name in product(given.seeds, SETS):
        [data] = SELECTIONS[name]
        data.write(given.sources, given.state)
        for flags in (ONE_RUN, FOLDS):
            measure(Job(name, flags, seed, revision), data, given)
    print(table(load(given.results), revision))


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))
