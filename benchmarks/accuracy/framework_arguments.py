"""The command line with which frameworks.py starts the scripts of fastai and AutoGluon."""

import argparse
from pathlib import Path


def parse(description: str | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("data", type=Path, help="a folder with train/ and test/")
    parser.add_argument("model", help="timm's name of the backbone and its weights")
    for name in ("size", "epochs", "batch", "seed"):
        parser.add_argument(f"--{name}", type=int, required=True)
    return parser.parse_args()
