"""Writes recorded.json: random predictions, and what scikit-learn 1.9.1 computes from them."""

import json
from pathlib import Path

import numpy as np
from numpy.typing import NDArray
from scipy import stats
from sklearn import metrics


def softmax(logits: NDArray[np.float64]) -> NDArray[np.float64]:
    weights = np.exp(logits - logits.max(1, keepdims=True))
    return weights / weights.sum(1, keepdims=True)


def case(random: np.random.Generator) -> dict[str, object]:
    classes, images = random.integers(2, 6), random.integers(12, 60)
    # Class 0 is the rarest. Each image occurs in several rows, with any labels, which gives ties.
    shares = np.arange(1, classes + 1) / np.arange(1, classes + 1).sum()
    labels = np.concatenate([np.arange(classes), random.choice(classes, images, p=shares)])
    logits = np.round(64 * (random.normal(size=(len(labels), classes)) + np.eye(classes)[labels])) / 64
    logits[-6:] = logits[:6]
    temperature, recall = random.choice([0.5, 1.0, 1.7]), random.choice([0.5, 0.8, 0.95, 1.0])
    plain, calibrated, positive = softmax(logits), softmax(logits / temperature)[:, 0], labels == 0
    _, recalls, thresholds = metrics.precision_recall_curve(positive, calibrated)
    needed = min(1, (stats.binom.ppf(0.95, positive.sum(), recall) + 1) / positive.sum())
    at = np.flatnonzero(recalls[:-1] >= needed - 1e-9)[-1]
    predicted = np.where(calibrated >= thresholds[at], 0, logits.argmax(1))
    return {
        "labels": labels.tolist(),
        "logits": logits.ravel().tolist(),
        "temperature": temperature,
        "recall": recall,
        "auroc": metrics.roc_auc_score(labels, plain[:, 1] if classes == 2 else plain, multi_class="ovr"),
        "average_precision": metrics.average_precision_score(np.eye(classes)[labels], plain, average=None).tolist(),
        "thresholds": [thresholds[at], thresholds[at - 1] if at else 0],
        "figures": [
            metrics.recall_score(positive, predicted == 0),
            metrics.precision_score(positive, predicted == 0),
            metrics.balanced_accuracy_score(labels, predicted),
            metrics.f1_score(labels, predicted, average="macro"),
        ],
    }


generator = np.random.default_rng(0)
cases = [case(generator) for _ in range(40)]
Path(__file__).with_name("recorded.json").write_text(json.dumps(cases, separators=(",", ":")) + "\n")
