"""A peer of `make recipes`: the script that a PyTorch user would write to fine-tune all layers of ResNet18 at 64 px,
on one thread in fp32. Prints the accuracy and the balanced accuracy on test/ as JSON.
"""

import argparse
import json
from collections import Counter
from itertools import chain, islice, repeat
from pathlib import Path

import timm  # type: ignore[import-not-found]
import torch  # type: ignore[import-not-found]
from scores import accuracies
from torchvision import datasets, transforms  # type: ignore[import-not-found]

SIZE, BATCH, EPOCHS, LR = 64, 32, 8, 1e-3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path, help="a folder with train/ and test/")
    parser.add_argument("model", help="timm's name of the backbone")
    parser.add_argument("weights", type=Path, help="its safetensors file")
    parser.add_argument("--no-flips", action="store_true", help="for images whose class a flip changes")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--steps", type=int, help=f"the length of the schedule, in place of {EPOCHS} epochs")
    parser.add_argument("--predictions", type=Path, help="a JSON file for the predicted class of each test image")
    given = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(given.seed)
    normalise = [transforms.ToTensor(), transforms.Normalize((0.485, 0.456, 0.406), (0.229, 0.224, 0.225))]
    augment = [
        transforms.RandomResizedCrop(SIZE, scale=(0.6, 1.0)),
        transforms.RandomHorizontalFlip(0.0 if given.no_flips else 0.5),
    ]
    train = datasets.ImageFolder(given.data / "train", transforms.Compose([*augment, *normalise]))
    test = datasets.ImageFolder(given.data / "test", transforms.Compose([transforms.Resize((SIZE, SIZE)), *normalise]))
    model = timm.create_model(
        given.model, pretrained=True, pretrained_cfg_overlay={"file": str(given.weights)},
        num_classes=len(train.classes),
    )  # fmt: skip
    loader = torch.utils.data.DataLoader(train, BATCH, shuffle=True, drop_last=True)
    optimizer = torch.optim.AdamW(model.parameters(), LR, weight_decay=0.05)
    steps = given.steps or EPOCHS * len(loader)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, LR, total_steps=steps)
    for images, labels in islice(chain.from_iterable(repeat(loader)), steps):
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(images), labels, label_smoothing=0.1).backward()
        optimizer.step()
        schedule.step()
    model.eval()
    with torch.inference_mode():
        predicted = torch.cat([model(images).argmax(1) for images, _ in torch.utils.data.DataLoader(test, BATCH)])
    if given.predictions:
        by_file = {path: train.classes[found] for (path, _), found in zip(test.samples, predicted)}
        given.predictions.write_text(json.dumps(by_file))
    pairs = ((test.classes[label], train.classes[found]) for label, found in zip(test.targets, predicted))
    print(json.dumps(accuracies(Counter(pairs))))


if __name__ == "__main__":
    main()
