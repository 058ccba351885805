"""A peer of `make recipes`: AutoGluon's `MultiModalPredictor.fit` on train/, on one thread in fp32. The optimizer, the
augmentation, the validation split and the model soup are its defaults. Prints the accuracy and the balanced accuracy on
test/ as JSON.
"""

import json
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

import framework_arguments
import pandas  # type: ignore[import-untyped]
import torch  # type: ignore[import-not-found]
from autogluon.multimodal import MultiModalPredictor  # type: ignore[import-not-found]
from scores import accuracies


def listing(folder: Path, classes: list[str]) -> Any:
    files = sorted(folder.resolve().glob("*/*"))
    return pandas.DataFrame({"image": list(map(str, files)), "label": [classes.index(f.parent.name) for f in files]})


def main() -> None:
    given = framework_arguments.parse(__doc__)
    torch.set_num_threads(1)
    classes = sorted(folder.name for folder in (given.data / "train").iterdir())
    hyperparameters = {
        "model.timm_image.checkpoint_name": given.model,
        "model.timm_image.image_size": given.size,
        "model.timm_image.train_transforms": ["resize_to_square", "trivial_augment"],
        "model.timm_image.val_transforms": ["resize_to_square"],
        "optim.max_epochs": given.epochs,
        # Each validation writes a checkpoint, which takes a noticeable share of a short epoch on one core.
        "optim.val_check_interval": 1.0,
        "env.batch_size": given.batch,
        "env.per_gpu_batch_size": given.batch,
        "env.accelerator": "cpu",
        "env.num_gpus": 0,
        "env.precision": 32,
        "env.num_workers": 0,
        "env.num_workers_inference": 0,
    }
    test = listing(given.data / "test", classes)
    with tempfile.TemporaryDirectory() as folder:
        problem = "binary" if len(classes) == 2 else "multiclass"
        # With two classes, it would select by ROC AUC, and stop as soon as that is perfect.
        predictor = MultiModalPredictor("label", problem, eval_metric="accuracy", path=folder, enable_progress_bar=False)
        predictor.fit(listing(given.data / "train", classes), hyperparameters=hyperparameters, seed=given.seed)
        predicted = predictor.predict(test.drop(columns="label"))
    print(json.dumps(accuracies(Counter(zip(test["label"], predicted)))))


if __name__ == "__main__":
    main()
