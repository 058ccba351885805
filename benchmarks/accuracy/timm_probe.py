"""A peer of `make recipes`: a frozen timm backbone and scikit-learn's logistic regression, fitted to all of
train/ on one thread in fp32. Prints the accuracy and the balanced accuracy on test/ as JSON.
"""

import argparse
import json
from collections import Counter
from pathlib import Path
from typing import Any

import timm  # type: ignore[import-not-found]
import torch  # type: ignore[import-not-found]
from scores import accuracies
from sklearn import linear_model, pipeline, preprocessing  # type: ignore[import-not-found]
from torchvision import datasets, transforms  # type: ignore[import-not-found]

BATCH = 16


def features(model: Any, folder: Path, size: int) -> tuple[Any, list[str]]:
    """The pre-logits features and the class of each image; of a ViT, the class token and the mean patch token."""
    transform = transforms.Compose([
        transforms.Resize((size, size)),
        transforms.ToTensor(),
        transforms.Normalize(model.pretrained_cfg["mean"], model.pretrained_cfg["std"]),
    ])  # fmt: skip
    images = datasets.ImageFolder(folder, transform)
    found = []
    with torch.inference_mode():
        for batch, _ in torch.utils.data.DataLoader(images, BATCH):
            if isinstance(model, timm.models.VisionTransformer):
                tokens = model.forward_features(batch)
                found.append(torch.cat([tokens[:, 0], tokens[:, model.num_prefix_tokens :].mean(1)], 1))
            else:
                found.append(model(batch))
    return torch.cat(found).numpy(), [images.classes[target] for target in images.targets]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path, help="a folder with train/ and test/")
    parser.add_argument("model", help="timm's name of the backbone")
    parser.add_argument("weights", type=Path, help="its safetensors file")
    parser.add_argument("--size", type=int, default=224)
    given = parser.parse_args()
    torch.set_num_threads(1)
    # Only a ViT depends on the image size: timm resamples its position embedding.
    sized = {"img_size": given.size} if given.model.startswith("vit_") else {}
    model = timm.create_model(
        given.model, pretrained=True, pretrained_cfg_overlay={"file": str(given.weights)}, num_classes=0, **sized
    ).eval()
    probe = pipeline.make_pipeline(preprocessing.StandardScaler(), linear_model.LogisticRegression(C=0.1, max_iter=1000))
    probe.fit(*features(model, given.data / "train", given.size))
    test, truth = features(model, given.data / "test", given.size)
    print(json.dumps(accuracies(Counter(zip(truth, probe.predict(test))))))


if __name__ == "__main__":
    main()
