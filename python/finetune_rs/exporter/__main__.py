"""The commands that the coordinator runs. The last line of standard error explains a failure.

The coordinator reads warnings from the model file, so that they also appear when it uses a cached one.

python -m finetune_rs.exporter model LIBRARY:NAME FILE [--image-size N|HxW] [--random]
python -m finetune_rs.exporter onnx WEIGHTS FILE
"""

import argparse
import sys
from typing import Any

from ..image_sizes import parse_size
from . import save
from .processor import follow_processor

# A module, and the keywords for `save`.
Created = tuple[Any, dict[str, Any]]


def from_timm(name: str, size: tuple[int, int] | None, pretrained: bool) -> Created:
    import timm

    module: Any = timm.create_model(name, pretrained=pretrained)
    if size and module.pretrained_cfg.get("fixed_input_size"):
        module = timm.create_model(name, pretrained=pretrained, img_size=size)
    return module, {"image_size": size}


def from_torchvision(name: str, size: tuple[int, int] | None, pretrained: bool) -> Created:
    from torchvision import models

    weights = models.get_model_weights(name).DEFAULT
    module, transform = models.get_model(name, weights=weights if pretrained else None), weights.transforms()
    if hasattr(module, "transform_input"):
        # torchvision turns this on only with its download, but a file of the same weights needs it too.
        module.transform_input = True
    return module, {"image_size": size or transform.crop_size[0], "mean": transform.mean, "std": transform.std}


def from_hub(name: str, size: tuple[int, int] | None, pretrained: bool) -> Created:
    if name.startswith("timm/"):
        return from_timm(f"hf-hub:{name}", size, pretrained)
    import transformers

    library: Any = transformers
    library.logging.set_verbosity_error()
    kind, safe = library.AutoModelForImageClassification, {"trust_remote_code": False}
    config = library.AutoConfig.from_pretrained(name, **safe)
    module = kind.from_pretrained(name, **safe) if pretrained else kind.from_config(config, **safe)
    processor = library.AutoImageProcessor.from_pretrained(name, **safe)
    sizes = dict(processor.crop_size if getattr(processor, "do_center_crop", False) else processor.size)
    mean, std = follow_processor(module, processor)
    return module, {"image_size": size or sizes.get("height") or sizes.get("shortest_edge"), "mean": mean, "std": std}


LIBRARIES = {"timm": from_timm, "torchvision": from_torchvision, "hf": from_hub}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["model", "onnx"])
    parser.add_argument("source")
    parser.add_argument("output")
    parser.add_argument("--image-size", type=parse_size)
    parser.add_argument("--random", action="store_true", help="do not download pretrained weights")
    given = parser.parse_args()
    try:
        if given.command == "onnx":
            from .onnx_backbone import insert_backbone

            return insert_backbone(given.source, given.output)
        library, _, name = given.source.partition(":")
        module, options = LIBRARIES[library](name, given.image_size, not given.random)
        save(module, given.output, pretrained=not given.random, name=name.rstrip("/").rpartition("/")[2], **options)
    except ModuleNotFoundError:
        # The coordinator says what to install.
        raise
    except Exception as error:  # noqa: BLE001 - each library has its own errors for unknown names and failed downloads
        sys.exit(str(error).strip().partition("\n")[0] or repr(error))


if __name__ == "__main__":
    main()
