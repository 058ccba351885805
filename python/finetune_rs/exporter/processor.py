"""Measures what an image processor of transformers does to colours, since its attributes do not say all of it."""

from typing import Any

import torch
from torch import Tensor, nn

from ..errors import ExportError

# Black, the three primary colours, and two colours that check the result.
COLOURS = [(0, 0, 0), (255, 0, 0), (0, 255, 0), (0, 0, 255), (255, 255, 255), (40, 120, 200)]


def follow_processor(module: nn.Module, processor: Any) -> tuple[list[float], list[float]]:
    """Returns the processor's mean and standard deviation in RGB order. If it converts to BGR, `module` now does too."""
    from PIL import Image

    batch = processor([Image.new("RGB", (256, 256), colour) for colour in COLOURS], return_tensors="pt")["pixel_values"]
    # The middle of the image is free of padding.
    measured, pixels = batch[:, :, batch.shape[2] // 2, batch.shape[3] // 2].double(), torch.tensor(COLOURS) / 255
    for is_bgr, values in ((False, measured), (True, measured.flip(1))):
        slope, intercept = (values[1:4] - values[0]).diagonal(), values[0]
        if len(slope) == 3 and slope.min() > 0 and ((values - intercept) / slope - pixels).abs().max() < 1e-3:
            if is_bgr:
                module.register_forward_pre_hook(lambda _, inputs: (inputs[0].flip(1), *inputs[1:]))
            return rounded(-intercept / slope), rounded(1 / slope)
    raise ExportError(
        "its image processor does more to colours than normalize them; wrap the model in a module that does the same, "
        "and pass that to export_model"
    )


def rounded(values: Tensor) -> list[float]:
    """Removes the errors of float32, so that 0.485 is stored as such."""
    return [float(f"{value:.6g}") + 0.0 for value in values.tolist()]
