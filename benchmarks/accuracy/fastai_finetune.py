"""A peer of `make recipes`: fastai's `vision_learner(dls, model).fine_tune` with its defaults, on all of train/ and on
one thread in fp32. Prints the accuracy and the balanced accuracy on test/ as JSON.
"""

import json
from collections import Counter

import framework_arguments
import torch  # type: ignore[import-not-found]
from fastai.vision import all as fastai  # type: ignore[import-not-found]
from scores import accuracies


def main() -> None:
    given = framework_arguments.parse(__doc__)
    torch.set_num_threads(1)
    fastai.set_seed(given.seed)
    train, test = (sorted(fastai.get_image_files(given.data / part)) for part in ("train", "test"))
    # `fine_tune` selects nothing by the validation set, so that is left empty.
    block = fastai.DataBlock(
        (fastai.ImageBlock, fastai.CategoryBlock),
        get_y=fastai.parent_label, splitter=fastai.IndexSplitter([]),
        item_tfms=fastai.Resize(given.size, method="squish"),
    )  # fmt: skip
    loaders = block.dataloaders(train, bs=given.batch, num_workers=0, device=torch.device("cpu"))
    learner = fastai.vision_learner(loaders, given.model)
    with learner.no_bar():
        # It adds a first epoch that trains the head alone.
        learner.fine_tune(given.epochs - 1)
        probabilities, _ = learner.get_preds(dl=loaders.test_dl(test))
    predicted = (loaders.vocab[index] for index in probabilities.argmax(1).tolist())
    print(json.dumps(accuracies(Counter(zip(map(fastai.parent_label, test), predicted)))))


if __name__ == "__main__":
    main()
