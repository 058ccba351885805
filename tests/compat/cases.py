"""The training runs that `make compat` compares."""

from dataclasses import dataclass
from itertools import product


@dataclass(frozen=True)
class Case:
    name: str
    # Flags of the coordinator, separated by spaces.
    flags: str
    workers: int = 1
    model: str = "tiny"
    precision: str = "fp32"
    # Start from weights of `tiny` for ten classes. The data has four, so the head is replaced.
    pretrained: bool = True
    # The released binaries start the run and are interrupted; the binaries under test resume it.
    resumed: bool = False

    @property
    def lr_finder(self) -> bool:
        return "--lr-finder" in self.flags.split()


# Recipes keep their own hyperparameters, except that those with 15 epochs are shortened.
RECIPES = {"transfer": "", "notebook": "--epochs=2", "strong": "--epochs=2", "quick": ""}
BATCH_NORM_MODES = ("per-rank", "sync", "frozen")
SHORT = "--epochs=2 --limit-per-class=5 --global-batch=8"
TWO_STEPS = "--epochs=1 --limit-per-class=3 --global-batch=5"

CASES = [
    *(
        Case(f"{recipe}-{mode}-{workers}w", f"--recipe={recipe} --batch-norm={mode} {RECIPES[recipe]}", workers)
        for recipe, mode, workers in product(RECIPES, BATCH_NORM_MODES, (1, 2))
    ),
    Case("bf16-transfer", f"--recipe=transfer --batch-norm=sync {SHORT}", precision="bf16"),
    Case("bf16-strong", f"--recipe=strong {TWO_STEPS}", workers=2, precision="bf16"),
    # Without pretrained weights, these two also compare the random initialisation.
    Case("resnet18", TWO_STEPS, model="resnet18", pretrained=False),
    Case("resnet50", TWO_STEPS, model="resnet50", pretrained=False),
    Case("ema-weight-decay", f"{SHORT} --ema=0.9 --optimizer=adamw --weight-decay=0.05"),
    Case("unfreeze", f"{SHORT} --freeze=stem,layer1,layer3 --freeze-batch-norm --unfreeze-epoch=2", workers=2),
    Case("head-only", f"{SHORT} --head=fitted --freeze=stem,layer1,layer2,layer3,layer4 --freeze-batch-norm"),
    Case("lr-finder", "--lr-finder --global-batch=4"),
    # The default recipe, with enough epochs that the interrupt arrives before the end.
    Case("resume", "--epochs=12 --global-batch=16", resumed=True),
]
