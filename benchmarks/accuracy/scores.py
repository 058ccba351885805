"""The metrics that the peers and the runs share."""

from collections import Counter
from statistics import mean
from typing import TypeVar

Label = TypeVar("Label")


def accuracies(confusion: Counter[tuple[Label, Label]]) -> dict[str, float]:
    """scikit-learn's accuracy and balanced accuracy, from the count of each pair of true and predicted class."""
    support = Counter(truth for truth, _ in confusion.elements())
    return {
        "accuracy": sum(confusion[label, label] for label in support) / support.total(),
        "balanced_accuracy": mean(confusion[label, label] / count for label, count in support.items()),
    }


def constant_mae(train: dict[str, list[float]], test: dict[str, list[float]]) -> float:
    """The test MAE of predicting the mean of each training column."""
    means = {column: mean(values) for column, values in train.items()}
    return mean(abs(value - means[column]) for column, values in test.items() for value in values)
