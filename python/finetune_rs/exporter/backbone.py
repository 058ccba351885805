"""Separates the backbone of a module from its classifier."""

import copy

from torch import Tensor, nn

from .cut import Cut, examine, remove_classifier


class Backbone(nn.Module):
    """A copy of a module that returns the features at `cut`. Without one, `images` serve to find them."""

    # A pickle that has no cut is that of a module whose output is the features.
    cut = Cut()

    def __init__(self, module: nn.Module, images: Tensor, cut: Cut | None = None) -> None:
        super().__init__()
        self.module = plain_copy(module)
        self.cut = cut or examine(self.module, images, None, None).cut
        self.has_autocast = False  # Tracing sets this.
        if self.cut.layer is None:
            remove_classifier(self.module)
        for layer in self.module.modules():
            if isinstance(layer, nn.modules.batchnorm._BatchNorm) and layer.momentum is None:
                # A cumulative average reads the batch counter, which cannot be traced.
                layer.momentum = 0.1

    def forward(self, images: Tensor) -> Tensor:
        return self.cut.features(self.module, images)

    def classifier_name(self) -> str:
        """Returns the name of the new classifier: that of the old one, or one that the module does not use."""
        if self.cut.layer is not None and self.cut.is_replaced:
            return self.cut.layer
        return "finetune_head" if hasattr(self.module, "head") else "head"

    def tensors(self) -> dict[str, Tensor]:
        """Returns the state dict without the classifier. Tied weights appear under their first name only."""
        unique: dict[int, tuple[str, Tensor]] = {}
        for name, tensor in self.module.state_dict(keep_vars=True).items():
            if isinstance(tensor, Tensor) and not name.startswith(f"{self.classifier_name()}."):
                unique.setdefault(id(tensor), (name, tensor))
        return dict(unique.values())


def plain_copy(module: nn.Module) -> nn.Module:
    """Returns a float32 copy on the CPU in eval mode."""
    # Only leaves of the autograd graph can be copied, and `weight_norm` stores another tensor.
    attributes = (value for layer in module.modules() for value in vars(layer).values())
    detached = {id(value): value.detach() for value in attributes if isinstance(value, Tensor) and not value.is_leaf}
    copied = copy.deepcopy(module, detached).cpu().float().eval()
    for layer in copied.modules():
        if isinstance(layer, nn.DataParallel):
            # On a machine with GPUs, it would refuse weights on the CPU.
            layer.device_ids = []
    return copied


def pooled(features: Tensor) -> Tensor:
    """Applies global average pooling to a feature map, and leaves a batch of vectors as it is."""
    return nn.functional.adaptive_avg_pool2d(features, 1).flatten(1) if features.dim() == 4 else features
