"""The training runs that `make compat` compares."""

from dataclasses import dataclass, field
from itertools import product

from moments import MOMENTS


@dataclass(frozen=True)
class Case:
    name: str
    # Flags of the coordinator, separated by spaces.
    flags: str
    workers: int = 1
    model: str = "tiny"
    precision: str = "fp32"
    # Start from weights for the demo's ten classes. The data has four others, so the head is replaced.
    pretrained: bool = True
    # The released binaries start the run and are interrupted; the binaries under test resume it.
    resumed: bool = False
    # The released binaries complete the run; the binaries under test predict with it and export it.
    stored: bool = False
    # `photos`, `uneven`, or an extension of `measurements.FORMATS`.
    data: str = "photos"
    # One of `MOMENTS`, at which a resumed run is killed instead. The result must be that of `AUTO`.
    killed: str = field(default="", repr=False)
    # A finished run of the released binaries. The case is its student, or trains with the decisions of its review.
    teacher: "Case | None" = None
    reviewed: "Case | None" = None
    # Flags with which a new job of the binaries under test declines what `--recipe auto` has gained since the release.
    # It must then give the released bits. A resumed job never gets them, and must keep those bits by itself.
    as_released: str = field(default="", repr=False)

    @property
    def is_sweep(self) -> bool:
        return "--vary" in self.flags

    @property
    def is_auto_study(self) -> bool:
        return "--recipe=auto" in self.flags.split() and not self.teacher

    @property
    def lr_finder(self) -> bool:
        return "--lr-finder" in self.flags.split()


# Recipes keep their own hyperparameters, except that those with 15 epochs are shortened.
RECIPES = {"transfer": "", "notebook": "--epochs=2", "strong": "--epochs=2", "quick": ""}
BATCH_NORM_MODES = ("per-rank", "ghost", "sync", "frozen")
# The candidates of `--model auto`, with the names of their weights. They cover every family except the ResNets.
CANDIDATES = {
    "mobilenetv3_large_100": "mobilenetv3_large_100.ra_in1k",
    "efficientnet_b0": "efficientnet_b0.ra_in1k",
    "convnext_tiny": "convnext_tiny.fb_in22k",
    "vit_small_patch14_dinov2": "vit_small_patch14_dinov2.lvd142m",
}
SHORT = "--epochs=2 --limit-per-class=5 --global-batch=8"
FEW = "--limit-per-class=6"
# Each class has a validation image. Otherwise the seed chooses the classes that do, whereas the release took the first.
TWO_STEPS = "--epochs=1 --limit-per-class=3 --validation-fraction=0.34 --global-batch=4"
# These candidates differ enough for an ensemble to beat the winner.
SWEEP = "--vary=seed=1,2,3,4 --ensemble=3 --lr=3e-3 --batch-norm=per-rank --global-batch=6 --validation-fraction=0.5"
# The estimate of a range may improve, so a new run gets one. A stored run must keep its own.
GIVEN_RANGE = "--bands=all --intensity-range=1000:2400"
# One worker trains three candidates in turn: two ways of fine-tuning, and a linear probe.
AUTO_AS_RELEASED = "--precise-batch-norm=0"
AUTO = Case("auto-recipe", "--recipe=auto --epochs=3 --test-fraction=0.2", as_released=AUTO_AS_RELEASED)
FIRST_ROUND = Case("first-round", "--epochs=2 --global-batch=8 --test-fraction=0.25")
# Its students inherit the class weights, which only unequal classes show.
BALANCED = Case("balanced", "--epochs=2 --global-batch=8 --class-weights=balanced", data="uneven")
STUDENT = "--recipe=auto --global-batch=8"

CASES = [
    *(
        Case(f"{recipe}-{mode}-{workers}w", f"--recipe={recipe} --batch-norm={mode} {RECIPES[recipe]}", workers)
        for recipe, mode, workers in product(RECIPES, BATCH_NORM_MODES, (1, 2))
    ),
    # The default recipe of each family, and training all of its layers.
    *(Case(f"default-{model}", FEW, 2, model) for model in ("resnet18", *CANDIDATES, "auto")),
    *(Case(f"all-layers-{model}", f"--recipe=strong {TWO_STEPS}", model=model) for model in CANDIDATES),
    Case("probe", "--recipe=probe --class-weights=balanced", workers=2),
    Case("direct", f"{SHORT} --convolution=direct", workers=2),
    Case("augment", f"{SHORT} --augment=randaugment --random-erasing=0.3 --mixup=0.2 --cutmix=1"),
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
    Case("stored", SHORT, stored=True),
    Case("sweep", f"{SWEEP} --epochs=2"),
    Case("sweep-resume", f"{SWEEP} --epochs=8", resumed=True),
    Case("sweep-stored", f"{SWEEP} --epochs=2", stored=True),
    AUTO,
    # On these files, unlike on the photographs, the trials choose a flip and rotations.
    Case("auto-recipe-flips", f"{AUTO.flags} {GIVEN_RANGE}", data="npy", as_released=AUTO_AS_RELEASED),
    *(Case(f"auto-recipe-{moment}", AUTO.flags, resumed=True, killed=moment) for moment in MOMENTS),
    Case("bands", f"{SHORT} {GIVEN_RANGE}", workers=2, data="npy"),
    Case("bands-resume", "--bands=all --epochs=12 --global-batch=16", resumed=True, data="tif"),
    Case("bands-stored", f"{SHORT} --bands=4,2,1,5", stored=True, data="tif"),
    Case("letterbox", f"{SHORT} --resize=letterbox"),
    Case("corrected-round", "", reviewed=FIRST_ROUND),
    Case("corrected-round-resume", "--epochs=12 --patience=12", reviewed=FIRST_ROUND, resumed=True),
    # A new student balances its classes differently from the release, so only the resumed one has class weights.
    Case("student", f"{STUDENT} --epochs=2", teacher=FIRST_ROUND, as_released=AUTO_AS_RELEASED),
    Case("student-resume", f"{STUDENT} --epochs=12", teacher=BALANCED, resumed=True, data="uneven"),
]
