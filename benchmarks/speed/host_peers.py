"""What a PyTorch program spends on the host: a DataLoader with the auto recipe's transforms, and `torch.save`."""

import os
import time
from pathlib import Path

import timm  # type: ignore[import-not-found, unused-ignore]
import torch  # type: ignore[import-not-found, unused-ignore]
from torchvision import datasets, transforms  # type: ignore[import-not-found, import-untyped, unused-ignore]

# The DataLoader reads about this many images, which are spread over the classes.
SAMPLE = 2000


def loader_seconds_per_image(data: Path) -> float:
    """Returns the CPU seconds in which a DataLoader turns a file into augmented bytes.

    Both choices favour PyTorch: no worker process passes the batches on, and normalization is left to the GPU.
    """
    torch.set_num_threads(1)
    bilinear = transforms.InterpolationMode.BILINEAR
    steps = [
        transforms.RandomResizedCrop(224, scale=(0.6, 1.0)),
        transforms.RandomHorizontalFlip(),
        transforms.RandomAffine(15, translate=(0.05, 0.05), shear=10.5, interpolation=bilinear),
        transforms.PILToTensor(),
    ]
    images = datasets.ImageFolder(data, transforms.Compose(steps))
    sample = torch.utils.data.Subset(images, range(0, len(images), max(1, len(images) // SAMPLE)))
    began = time.process_time()
    count = sum(len(labels) for _, labels in torch.utils.data.DataLoader(sample, 128))
    return (time.process_time() - began) / count


def save_seconds(model: str, classes: int, folder: Path, count: int) -> list[float]:
    """Saves a model and its state of AdamW `count` times, and returns the seconds until each file was durable."""
    network = timm.create_model(model, num_classes=classes)
    optimizer = torch.optim.AdamW(network.parameters())
    for parameter in network.parameters():
        parameter.grad = torch.ones_like(parameter)
    optimizer.step()
    seconds = []
    for number in range(count):
        began = time.perf_counter()
        with (folder / f"checkpoint-{number}.pt").open("wb") as file:
            torch.save({"model": network.state_dict(), "optimizer": optimizer.state_dict()}, file)
            file.flush()
            os.fsync(file.fileno())
        seconds.append(time.perf_counter() - began)
    return seconds
