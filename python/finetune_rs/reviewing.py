"""Writes the page of `coordinator review`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from . import paths
from .keywords import FirstReviewOptions
from .process import Command
from .programs import StrPath, switches
from .signatures import with_keywords

if TYPE_CHECKING:
    from typing_extensions import Unpack

PAGE = "review.html"


@with_keywords(FirstReviewOptions)
def review(unlabelled: StrPath, output: StrPath = PAGE, **options: Unpack[FirstReviewOptions]) -> Path:
    """Is like `Run.review`, but needs no run. The page offers a diverse first batch of the `unlabelled` images."""
    return write_page([], unlabelled, output, options)


def write_page(run: Sequence[str], unlabelled: StrPath | None, output: StrPath, options: Mapping[str, Any]) -> Path:
    """Prints the command's summary, and returns the path of the page. `run` holds the run's name, if there is one."""
    if not isinstance(paths.named(unlabelled), str | os.PathLike | None):
        kind = type(unlabelled).__name__
        raise TypeError(f"unlabelled must be a path, where the next run finds the images again, and not {kind}")
    Command(["review", *run, *switches({"unlabelled": unlabelled, "output": output, **options})], verbose=True).wait()
    return Path(output)
