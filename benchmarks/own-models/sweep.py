"""`make model-sweep`: exports the smallest model of each of timm's architecture modules, and compares a training step
with eager PyTorch. What is in results.jsonl, or with `--bf16` in results-bf16.jsonl, is not compared again.
"""

import argparse
import contextlib
import json
import re
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

import timm
import torch
from finetune_rs import exporter
from finetune_rs.errors import ExportError
from finetune_rs.models import metadata
from parity import compare
from torch import nn

# Counting the parameters of these would only take time.
LARGE = re.compile(r"large|huge|giant|gigantic|enormous|so\d+m|_xl|384|448|512|101|152|200|_[bf][3-8]")
SMALL_SIZES = (64, 128)


class Uninitialized(torch.overrides.TorchFunctionMode):
    """Skips in-place functions such as `normal_`, which take most of the time of creating a model."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func.__name__.endswith("_") and not func.__name__.endswith("__"):
            return args[0] if args else kwargs["tensor"]
        return func(*args, **(kwargs or {}))


def smallest(family: str) -> str:
    def parameters(name: str) -> int:
        with contextlib.suppress(RuntimeError), torch.device("meta"), Uninitialized():
            return sum(parameter.numel() for parameter in timm.create_model(name).parameters())
        return sys.maxsize

    names = timm.list_models(module=family, exclude_filters="test_*")
    return str(min([name for name in names if not LARGE.search(name)] or names, key=parameters))


def create(name: str) -> tuple[nn.Module, int]:
    """Returns the model without dropout, whose masks differ from PyTorch's, and a small image size if it takes one."""
    config: Any = timm.get_pretrained_cfg(name)
    for size in SMALL_SIZES:
        with contextlib.suppress(AssertionError, RuntimeError, TypeError, ValueError):
            options: dict[str, Any] = {"img_size": size} if config and config.fixed_input_size else {}
            model = timm.create_model(name, **options)
            model.eval()(torch.zeros(1, 3, size, size))
            break
    else:
        model, size = timm.create_model(name), config.input_size[-1] if config else 224
    for layer in model.modules():
        for rate in ("p", "drop_prob", "drop_rate"):
            if isinstance(getattr(layer, rate, None), float):
                setattr(layer, rate, 0.0)
    for parameter in model.parameters():
        # A factor that is initialized to zero would hide its branch.
        if parameter.norm() < 1e-3:
            parameter.data.normal_(0, 0.05)
    return model, size


def study(name: str, programs: Path, bf16: bool) -> dict[str, Any]:
    torch.manual_seed(0)
    model, size = create(name)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "model.safetensors")
        try:
            exporter.save(model, file, image_size=size)
            if bf16 and (cause := json.loads(metadata(file)["architecture"]).get("autocast_error")):
                return {"result": "needs fp32", "cause": cause}
            is_equal, errors = compare(model, file, size, programs, bf16)
        except ExportError as error:
            return {"result": "refused", "cause": str(error)}
        except Exception as error:  # noqa: BLE001 - the other models are still worth comparing
            return {"result": "failed", "cause": repr(error)}
    return {"result": "equal" if is_equal else "differs", "size": size, **{of: float(f"{errors[of]:.1e}") for of in errors}}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, required=True)
    parser.add_argument("--state", type=Path, required=True)
    parser.add_argument("--bf16", action="store_true", help="compute the step in mixed precision")
    parser.add_argument("families", nargs="*", help="modules of timm.models to compare again")
    given = parser.parse_args()
    given.state.mkdir(parents=True, exist_ok=True)
    with (given.state / ("results-bf16.jsonl" if given.bf16 else "results.jsonl")).open("a+") as file:
        file.seek(0)
        results = {row["family"]: row for row in map(json.loads, file)}
        for family in given.families or [family for family in timm.list_modules() if family not in results]:
            name = results[family]["model"] if family in results else smallest(family)
            results[family] = {"family": family, "model": name, **study(name, given.programs, given.bf16)}
            for stream in (file, sys.stdout):
                print(json.dumps(results[family]), file=stream, flush=True)
    counts = Counter(row["result"] for row in results.values())
    print(", ".join(f"{count} {result}" for result, count in counts.most_common()))
    sys.exit(counts["differs"] + counts["failed"] > 0 or counts["equal"] < 0.9 * len(results))


if __name__ == "__main__":
    main()
