"""The head goes on a module's real features: behind what is pretrained, and before what predicts."""

import json

import pytest
import timm
import torch
import wrappers
from torch import nn
from wrappers import FEATURES, Net, Wrapper
from zoo import Apply

import finetune_rs as ft
from finetune_rs.exporter.backbone import pooled
from finetune_rs.exporter.cut import Cut, examine
from finetune_rs.exporter.untrained import is_untrained
from finetune_rs.models import metadata


@pytest.fixture
def images():
    torch.manual_seed(0)
    return torch.randn(2, 3, 32, 32)


class Heads(nn.ModuleList):
    def forward(self, features):
        return torch.cat([head(features) for head in self], 1)


class Residual(nn.Module):
    def __init__(self, width):
        super().__init__()
        self.branch = nn.Linear(width, width, bias=False)

    def forward(self, features):
        return features + self.branch(features)


class Scale(nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = nn.Parameter(torch.tensor(1.0))

    def forward(self, features):
        return features * self.weight


def channels_last(x):
    return x.permute(0, 2, 3, 1)


def assert_finds(module, images, expected):
    findings = examine(module.eval(), images, None, None)
    stored = Cut.stored({"classifier": findings.cut.layer or "head"} | findings.cut.entries(), module)
    torch.testing.assert_close(pooled(stored.features(module, images)), expected)
    return findings


@pytest.mark.parametrize(
    "create",
    [
        lambda: [nn.Identity()],
        lambda: [Apply(channels_last)],
        lambda: [Apply(lambda x: [x[:, :5], x])],
        lambda: [Apply(lambda x: {"map": channels_last(x)})],
        lambda: [Apply(lambda x: channels_last(x).flatten(1, 2))],
        lambda: [nn.Flatten(2)],
        lambda: [nn.Flatten(2), Scale()],
        lambda: [Apply(pooled), Scale(), nn.Linear(FEATURES, 2)],
        lambda: [nn.Conv2d(FEATURES, 2, 1), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Softmax(1)],
        lambda: [Apply(channels_last), nn.Linear(FEATURES, 2), Apply(lambda x: x.mean((1, 2)))],
        lambda: [Apply(pooled), Heads([nn.Linear(FEATURES, 1), nn.Linear(FEATURES, 2)])],
    ],
)
def test_the_features_are_the_channels_in_any_layout_and_below_any_classifier(images, create):
    convolution = nn.Conv2d(3, FEATURES, 8, 8)
    findings = assert_finds(nn.Sequential(convolution, *create()), images, pooled(convolution(images)))
    assert not findings.warnings


def test_the_format_of_timm_decides_if_all_sides_are_equal(images):
    module = nn.Sequential(nn.Conv2d(3, 8, 4, 4), Apply(channels_last))
    module.output_fmt = "NHWC"
    assert_finds(module, images, pooled(module[0](images)))


@pytest.mark.parametrize("ending", [nn.ReLU(), nn.Tanh(), Apply(nn.functional.normalize)])
def test_an_embedding_layer_stays(images, ending):
    module = nn.Sequential(nn.Conv2d(3, 256, 32), nn.Flatten(), nn.Linear(256, 64), ending)
    assert_finds(module, images, module(images))


def test_the_convolutional_classifier_of_timm_is_found_in_a_wrapper(images):
    net = timm.create_model("dla46x_c").eval()
    assert_finds(Wrapper(net), images, net.forward_head(net.forward_features(images), pre_logits=True))


def test_a_timm_model_without_its_head_gives_its_feature_map(images):
    net = timm.create_model("test_convnext").eval()
    net.head = nn.Identity()
    assert_finds(Wrapper(net), images, pooled(net(images)))


def test_a_head_on_predictions_gets_a_warning_that_names_the_remedy(images):
    net = Net(1, nn.Identity())
    net.fc = Heads(nn.Sequential(nn.Linear(FEATURES, 12), nn.Tanh(), nn.Linear(12, 1)) for _ in range(2))
    with pytest.warns(UserWarning, match=r"only 2 of up to 24 features.*classifier="):
        ft.export_model(net, "model.safetensors", image_size=8)
    ft.export_model(net, "model.safetensors", image_size=8, classifier="fc")
    architecture = json.loads(metadata("model.safetensors")["architecture"])
    assert (architecture["classifier"], architecture["features"]) == ("fc.0.0", FEATURES)
    with pytest.raises(ft.ExportError, match="^classifier `fcc` names no"):
        ft.export_model(net, "model.safetensors", image_size=8, classifier="fcc")


def initialized(initializer, bias=True):
    layer = nn.Linear(FEATURES, 32, bias=bias)
    initializer(layer.weight)
    return layer


NEW_LAYERS = {
    "default": lambda: [nn.Dropout(), nn.Linear(FEATURES, 32), nn.ReLU()],
    "deep": lambda: [nn.Linear(FEATURES, 64), nn.LayerNorm(64), nn.GELU(), nn.Linear(64, 32), nn.GELU()],
    "kaiming": lambda: [initialized(nn.init.kaiming_normal_, bias=False), nn.BatchNorm1d(32), nn.ReLU()],
    "xavier": lambda: [initialized(nn.init.xavier_uniform_), nn.ReLU()],
    "orthogonal": lambda: [initialized(nn.init.orthogonal_), nn.Tanh()],
}


@pytest.mark.parametrize("has_classifier", [True, False])
@pytest.mark.parametrize("layers", NEW_LAYERS)
def test_new_layers_above_a_pretrained_backbone_are_replaced(images, layers, has_classifier):
    body = wrappers.pretrained(wrappers.body()).eval()
    module = nn.Sequential(body, *NEW_LAYERS[layers](), *[nn.Linear(32, 3)] * has_classifier)
    findings = assert_finds(module, images, body(images))
    assert findings.is_pretrained
    assert findings.warnings[0].startswith(f"the layers from `{findings.cut.layer}` on look untrained")


def test_a_new_convolution_above_a_pretrained_backbone_is_replaced(images):
    body = wrappers.pretrained(wrappers.body())[:3].eval()
    new = nn.Conv2d(FEATURES, 16, 3), nn.BatchNorm2d(16), nn.ReLU(), Apply(pooled), nn.Linear(16, 3)
    assert_finds(nn.Sequential(body, *new), images, pooled(body(images)))


def test_hidden_layers_stay_if_they_are_trained_or_if_nothing_is(images):
    module = nn.Sequential(wrappers.body(), nn.Linear(FEATURES, 32), nn.ReLU(), nn.Linear(32, 3)).eval()

    def outcome(classifier=None, pretrained=None):
        findings = examine(module, images, classifier, pretrained)
        return findings.cut.layer, len(findings.warnings)

    assert outcome() == outcome(pretrained=True) == ("3", 0)
    wrappers.pretrained(module[0])
    assert (outcome(), outcome(pretrained=False), outcome(classifier="3")) == (("1", 1), ("3", 0), ("3", 1))
    optimizer = torch.optim.Adam(module.parameters())
    for _ in range(5):
        module(images).square().sum().backward()
        optimizer.step()
    assert not is_untrained(module[1])
    assert outcome() == ("3", 0)


def test_new_layers_that_cannot_be_replaced_are_named(images):
    module = nn.Sequential(wrappers.pretrained(wrappers.body()), Residual(FEATURES), nn.Linear(FEATURES, 3)).eval()
    module[0][0].reset_parameters()
    findings = examine(module, images, None, None)
    assert findings.cut.layer == "2"
    assert "look untrained (`0.0`, `1.branch`)" in findings.warnings[0]
    assert findings.untrained == ["0.0", "1.branch"]


def test_an_adapter_that_starts_at_zero_is_no_cause_for_a_warning(images):
    module = nn.Sequential(wrappers.pretrained(wrappers.body()), Residual(FEATURES), nn.Linear(FEATURES, 3)).eval()
    nn.init.zeros_(module[1].branch.weight)
    findings = examine(module, images, None, None)
    assert (findings.cut.layer, findings.warnings) == ("2", [])
