"""The two timm peers of `make recipes`, for a list with 0/1 or numeric columns. Prints the mAP or the MAE on the test
rows as JSON.
"""

import argparse
import csv
import json
from pathlib import Path
from typing import Any

import timm  # type: ignore[import-not-found]
import torch  # type: ignore[import-not-found]
from sklearn import linear_model, metrics, multiclass, pipeline, preprocessing  # type: ignore[import-not-found]
from timm_finetune import BATCH, EPOCHS, LR, SIZE
from torchvision import datasets, transforms  # type: ignore[import-not-found]

NORMALISE = [transforms.ToTensor(), transforms.Normalize((0.485, 0.456, 0.406), (0.229, 0.224, 0.225))]


def load(paths: list[str], *steps: Any) -> Any:
    transform = transforms.Compose([datasets.folder.default_loader, *steps, *NORMALISE])
    return torch.stack([transform(path) for path in paths])


def outputs(model: Any, paths: list[str], size: int) -> Any:
    with torch.inference_mode():
        batches = (load(paths[at : at + 16], transforms.Resize((size, size))) for at in range(0, len(paths), 16))
        return torch.cat([model.eval()(batch) for batch in batches])


def probe(model: Any, train: list[str], targets: Any, test: list[str], is_numeric: bool) -> Any:
    ridge = linear_model.RidgeCV(torch.logspace(0, 5, 11).tolist())
    logistic = multiclass.OneVsRestClassifier(linear_model.LogisticRegression(C=0.1, max_iter=1000))
    head = pipeline.make_pipeline(preprocessing.StandardScaler(), ridge if is_numeric else logistic)
    head.fit(outputs(model, train, 224).numpy(), targets.numpy())
    return (head.predict if is_numeric else head.decision_function)(outputs(model, test, 224).numpy())


def fine_tune(model: Any, train: list[str], targets: Any, test: list[str], is_numeric: bool) -> Any:
    model.reset_classifier(targets.shape[1])
    mean, std = (targets.mean(0), targets.std(0)) if is_numeric else (0.0, 1.0)
    criterion = torch.nn.MSELoss() if is_numeric else torch.nn.BCEWithLogitsLoss()
    loader = torch.utils.data.DataLoader(list(zip(train, (targets - mean) / std)), BATCH, shuffle=True, drop_last=True)
    optimizer = torch.optim.AdamW(model.parameters(), LR, weight_decay=0.05)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, LR, total_steps=EPOCHS * len(loader))
    for _ in range(EPOCHS):
        for paths, batch in loader:
            optimizer.zero_grad()
            # A random crop would cut off lesions and cells.
            images = load(paths, transforms.Resize((SIZE, SIZE)), transforms.RandomHorizontalFlip())
            criterion(model(images), batch).backward()
            optimizer.step()
            schedule.step()
    return (outputs(model, test, SIZE) * std + mean).numpy()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path, help="a CSV file with the columns path, split, and then the targets")
    parser.add_argument("task", choices=["multi-label", "regression"])
    parser.add_argument("weights", type=Path, help="NAME.safetensors, with timm's name of the backbone")
    parser.add_argument("--probe", action="store_true")
    parser.add_argument("--seed", type=int, default=0)
    given = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(given.seed)
    rows = list(csv.reader(given.data.read_text().splitlines()))
    parts = [[row for row in rows if row[1] == part] for part in ("train", "test")]
    train, test = ([str(given.data.parent / row[0]) for row in part] for part in parts)
    targets, truth = (torch.tensor([[float(cell) for cell in row[2:]] for row in part]) for part in parts)
    overlay, is_numeric = {"file": str(given.weights)}, given.task == "regression"
    model = timm.create_model(given.weights.stem, pretrained=True, pretrained_cfg_overlay=overlay, num_classes=0)
    predicted = (probe if given.probe else fine_tune)(model, train, targets, test, is_numeric)
    name, metric = ("mae", metrics.mean_absolute_error) if is_numeric else ("map", metrics.average_precision_score)
    print(json.dumps({name: float(metric(truth.numpy(), predicted))}))


if __name__ == "__main__":
    main()
