"""Whatever surrounds a classifier, the head reads its features, and `torch_model` returns what the head computes."""

import copy
import json
import pickle

import pytest
import torch
import wrappers
import zoo
from safetensors.torch import save_file
from torch import nn
from wrappers import ENDINGS, FEATURES, KEPT, WRAPPERS, Net

import finetune_rs as ft
from finetune_rs.exporter import restore
from finetune_rs.exporter.backbone import Backbone

pytestmark = pytest.mark.filterwarnings("ignore:the module's code changes the output")

SIZE = 8


@pytest.fixture
def images():
    torch.manual_seed(0)
    return 3 * torch.randn(2, 3, SIZE, SIZE)


def restored(module, architecture, tensors, head, task):
    """Returns what `torch_model` makes of a run that has trained `head`."""
    state = {f"{architecture['classifier']}.{part}": tensor for part, tensor in head.state_dict().items()}
    metadata = {"architecture": json.dumps(architecture), "image_size": str(SIZE)}
    save_file(tensors | state, "best.safetensors", metadata | ({} if task == "single-label" else {"task": task}))
    return restore.load("best.safetensors", module)


def without_tracing(module, images):
    backbone = Backbone(module, images)
    described = {"classifier": backbone.classifier_name(), "features": backbone(images).shape[1]}
    return described | backbone.cut.entries(), backbone.tensors()


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("ending", ENDINGS)
def test_every_ending_in_every_wrapper_gives_the_output_of_the_head(images, ending, wrapper):
    net, (wrap, unwrap) = Net(*copy.deepcopy(ENDINGS[ending])).eval(), WRAPPERS[wrapper]
    module = wrap(net)
    architecture, tensors = without_tracing(module, images)
    assert architecture["features"] == FEATURES
    for task, outputs in [("single-label", 3), ("multi-label", 2), ("regression", 1), ("regression", 2)]:
        head = nn.Linear(FEATURES, outputs)
        expected = head(net.body(images))
        if ending in KEPT[task]:
            expected = net.ending(expected)
        model = restored(module, architecture, tensors, head, task)
        output = model(images) if isinstance(model, restore.Classifier) else unwrap(model(images))
        torch.testing.assert_close(output.reshape(expected.shape), expected)
        # Only code that is written for the old number of outputs cannot run with the new head.
        assert type(model) is type(module) or ending in ("statistics", "expectation", "one column")


@pytest.mark.parametrize(("ending", "wrapper"), list(zip(list(ENDINGS)[5::2], WRAPPERS)))
def test_the_exported_graph_leaves_out_the_ending(images, ending, wrapper):
    net = Net(*copy.deepcopy(ENDINGS[ending])).eval()
    module, head = WRAPPERS[wrapper][0](net), nn.Linear(FEATURES, 2)
    ft.export_model(module, "model.safetensors", image_size=SIZE)
    metadata, tensors = restore.read("model.safetensors")
    rebuilt = restored(None, json.loads(metadata["architecture"]), tensors, head, "regression")
    torch.testing.assert_close(rebuilt(images), head(net.body(images)))


def test_a_copy_that_skips_code_warns_and_can_be_saved_and_trained_again(images):
    module, head = Net(1, torch.sigmoid), nn.Linear(FEATURES, 1)
    with pytest.warns(UserWarning, match="changes the output of `fc`.*state dict"):
        model = restored(module, *without_tracing(module, images), head, "regression")
    assert model.state_dict().keys() == module.state_dict().keys()
    for other in (pickle.loads(pickle.dumps(model)), copy.deepcopy(model)):
        torch.testing.assert_close(other(images), head(model.body(images)))
    ft.export_model(model, "model.safetensors", image_size=SIZE)
    second = nn.Linear(FEATURES, 2)
    again = restored(model, *without_tracing(model, images), second, "regression")
    torch.testing.assert_close(again(images), second(model.body(images)))


@pytest.mark.filterwarnings("ignore:Using `torch.compile", "ignore:Dynamo does not know")
def test_a_compiled_module_is_observed_without_compiling_it(images):
    graphs, net, head = [], Net(1, lambda logits: logits.exp()).eval(), nn.Linear(FEATURES, 1)
    module = torch.compile(net, backend=lambda graph, _: graphs.append(graph) or graph)
    ft.export_model(module, "model.safetensors", image_size=SIZE)
    metadata, tensors = restore.read("model.safetensors")
    model = restored(module, json.loads(metadata["architecture"]), tensors, head, "regression")
    assert not graphs
    torch.testing.assert_close(model(images), head(net.body(images)))


def test_a_module_that_standardizes_each_image_keeps_its_layers(images):
    net, head = Net(1, nn.Sigmoid()).eval(), nn.Linear(FEATURES, 1)
    module = wrappers.Wrapper(net, zoo.Apply(lambda x: x / x.std((1, 2, 3), keepdim=True)))
    model = restored(module, *without_tracing(module, images), head, "regression")
    torch.testing.assert_close(model.net(images), head(net.body(images)))


def test_a_run_that_put_its_head_above_an_ending_keeps_it_there(images):
    module, head = Net(2, nn.Softplus()).eval(), nn.Linear(2, 3)
    model = restored(module, {"classifier": "head", "features": 2}, module.state_dict(), head, "single-label")
    torch.testing.assert_close(model(images), head(module(images)))


def test_a_wrapper_loads_from_a_pickle_without_a_cut(images):
    module = wrappers.body().eval()
    model = restored(module, *without_tracing(module, images), nn.Linear(FEATURES, 2), "single-label")
    expected = model(images)
    del model.backbone.cut
    stored = pickle.dumps(model, protocol=2).replace(b"exporter.restore\nClassifier", b"exporter\nClassifier")
    assert b"finetune_rs.exporter\nClassifier" in stored
    torch.testing.assert_close(pickle.loads(stored)(images), expected)


@pytest.mark.filterwarnings("ignore:the layers from")
@pytest.mark.parametrize("activation", [nn.ReLU(), zoo.Apply(torch.relu)])
def test_a_head_in_place_of_several_layers_has_none_behind_it(images, activation):
    net, head = Net(3, nn.Identity()), nn.Linear(FEATURES, 2)
    net.body = wrappers.pretrained(net.body).eval()
    net.fc = nn.Sequential(nn.Linear(FEATURES, 16), nn.BatchNorm1d(16), activation, nn.Linear(16, 3))
    model = restored(net, *without_tracing(net, images), head, "regression")
    assert [name for name in model.state_dict() if name.startswith("fc.")] == ["fc.0.weight", "fc.0.bias"]
    torch.testing.assert_close(model(images), head(net.body(images)))
