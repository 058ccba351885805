"""What the programs print becomes exceptions that name keywords, and warnings without lines of progress."""

import pytest

from finetune_rs.failures import failure
from finetune_rs.process import Command


@pytest.mark.parametrize(
    ("printed", "raised"),
    [
        ("model.onnx exists; use --force to overwrite it", "model.onnx exists; use force=True to overwrite it"),
        ("pass --precision fp32.", 'pass precision="fp32".'),
        ("try --image-size 64, or --lr 1e-4", "try image_size=64, or lr=1e-4"),
        ("pass --refit=false", "pass refit=False"),
        ("--group-column keeps groups whole", "`group_column` keeps groups whole"),
        ("such as --intensity-range 0:4095", "such as `intensity_range` 0:4095"),
        ("invalid value '-1' for '--max-workers <N>'", "invalid value '-1' for 'max_workers'"),
    ],
)
def test_a_flag_becomes_its_keyword(printed: str, raised: str) -> None:
    assert str(failure("coordinator", 2, f"error: {printed}")) == raised


@pytest.mark.parametrize(
    "printed",
    [
        "`coordinator fetch weights --model auto` downloads them",
        "continue with coordinator --resume runs/a --epochs 9",
        "runs/--force and a--seed are missing",
        "--nproc-per-node is too large",
    ],
)
def test_commands_paths_and_flags_without_a_keyword_stay(printed: str) -> None:
    assert str(failure("coordinator", 2, f"error: {printed}")) == printed


def test_lines_of_progress_are_no_notes() -> None:
    command = Command(["--version"])
    command.wait()
    command.stderr += ["steps 2/5  measuring full  0:12 so far", "2 images are left out", "images 7/9  about 0:03 left"]
    assert command.notes == "2 images are left out"
