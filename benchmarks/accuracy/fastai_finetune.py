"""A peer of `make recipes`: fastai's `vision_learner(dls, resnet18).fine_tune` with its defaults, on all of train/ and
on one thread in fp32. Prints the accuracy and the balanced accuracy on test/ as JSON.
"""

import argparse
import json
from collections import Counter
from pathlib import Path
from typing import Any

import torch  # type: ignore[import-not-found]
from fastai.vision import all as fastai  # type: ignore[import-not-found]
from safetensors.torch import load_file  # type: ignore[import-not-found]
from scores import accuracies

# fastai has no default for these. `fine_tune` trains the head alone for one epoch before.
SIZE, EPOCHS = 224, 4


def resnet18_from(weights: Path) -> Any:
    """Returns an architecture that fastai treats like its resnet18, but whose weights come from this file."""

    def architecture(pretrained: bool) -> Any:
        model = fastai.resnet18()
        model.load_state_dict(load_file(weights))
        return model

    original = fastai.model_meta[fastai.resnet18]
    fastai.model_meta[architecture] = {key: original[key] for key in ("cut", "split", "stats")}
    return architecture


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path, help="a folder with train/ and test/")
    parser.add_argument("weights", type=Path, help="the safetensors file of ResNet18")
    parser.add_argument("--seed", type=int, default=0)
    given = parser.parse_args()
    torch.set_num_threads(1)
    fastai.set_seed(given.seed)
    train, test = (sorted(fastai.get_image_files(given.data / part)) for part in ("train", "test"))
    # `fine_tune` selects nothing by the validation set, so that is left empty.
    block = fastai.DataBlock(
        (fastai.ImageBlock, fastai.CategoryBlock),
        get_y=fastai.parent_label, splitter=fastai.IndexSplitter([]), item_tfms=fastai.Resize(SIZE),
    )  # fmt: skip
    loaders = block.dataloaders(train, num_workers=0, device=torch.device("cpu"))
    learner = fastai.vision_learner(loaders, resnet18_from(given.weights))
    with learner.no_bar():
        learner.fine_tune(EPOCHS)
        probabilities, _ = learner.get_preds(dl=loaders.test_dl(test))
    predicted = (loaders.vocab[index] for index in probabilities.argmax(1).tolist())
    print(json.dumps(accuracies(Counter(zip(map(fastai.parent_label, test), predicted)))))


if __name__ == "__main__":
    main()
