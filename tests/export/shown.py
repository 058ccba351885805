"""What a run leaves for other programs: TensorBoard's files, read as TensorBoard does, and the model
card, as huggingface_hub reads it."""

import pathlib
import shutil
import unittest

import huggingface_hub
from tensorboard.backend.event_processing.event_accumulator import IMAGES, SCALARS, EventAccumulator
from tensorboard.plugins.hparams import plugin_data_pb2
from tools import ROOT
from tools.coordinator import lines

Scalars = dict[str, dict[int, float]]
ONNX_EXAMPLE = (ROOT / "coordinator/server/src/observe/model_card/onnx_example.py.txt").read_text()


def read(folder: pathlib.Path) -> EventAccumulator:
    return EventAccumulator(str(folder), size_guidance={SCALARS: 0, IMAGES: 0}).Reload()


def scalars(board: EventAccumulator) -> Scalars:
    """By tag and step; a step that is there twice is an error."""
    found: Scalars = {}
    for tag in board.Tags()["scalars"]:
        events = board.Scalars(tag)
        found[tag] = {event.step: event.value for event in events}
        assert len(found[tag]) == len(events), f"{tag}: {[event.step for event in events]}"
    return found


def snippets(text: str, language: str = "python") -> list[str]:
    """The parts of a text that are in this language."""
    return [part.split("```")[0] for part in text.split(f"```{language}\n")[1:]]


def check(test: unittest.TestCase, run: pathlib.Path) -> None:
    epochs, board = lines(run / "metrics.jsonl"), read(run / "tensorboard")
    shown = scalars(board)
    for key in "train_loss", "validation_loss", "validation_accuracy", "validation_top5_accuracy":
        for epoch in epochs:
            test.assertAlmostEqual(shown[f"epoch/{key}"][epoch["epoch"]], epoch[key], places=6)
        test.assertEqual(len(shown[f"epoch/{key}"]), len(epochs))
    for group, lr in epochs[-1]["learning_rates"].items():
        test.assertAlmostEqual(shown[f"learning_rate/{group}"][len(epochs)], lr, places=9)

    steps = scalars(read(run / "tensorboard/steps"))
    made = sum(span["end"] - span["first"] for epoch in epochs for span in epoch["ledger"])
    test.assertEqual(list(steps["step/train_loss"]), list(range(1, made + 1)))
    test.assertTrue(all(speed > 0 for speed in steps["step/images_per_second"].values()))
    # Steps of equal batches: their mean is the epoch's.
    of_first = [loss for step, loss in steps["step/train_loss"].items() if step <= made // 2]
    test.assertAlmostEqual(sum(of_first) / len(of_first), epochs[0]["train_loss"], delta=0.2)

    best = min(epochs, key=lambda epoch: epoch["validation_loss"])["epoch"]
    for tag in "predictions", "confusion":
        images = board.Images(tag)
        test.assertEqual(images[-1].step, best)
        test.assertTrue(images[-1].encoded_image_string.startswith(b"\x89PNG"))
    test.assertEqual(board.Images("predictions")[-1].encoded_image_string, (run / "predictions.png").read_bytes())

    content = board.SummaryMetadata("_hparams_/session_start_info").plugin_data.content
    settings = plugin_data_pb2.HParamsPluginData.FromString(content).session_start_info.hparams
    test.assertEqual((settings["global-batch"].number_value, settings["data"].string_value), (16, "demo"))


def check_again(test: unittest.TestCase, run: pathlib.Path, copy: pathlib.Path) -> None:
    """The file of the resume cut short, as by a crash, and then once more, as a second resume writes it."""
    shutil.copytree(run / "tensorboard", copy)
    for folder in copy, copy / "steps":
        files = sorted(folder.glob("events.out.tfevents.*"))
        test.assertEqual(len(files), 2)
        second = files[1].read_bytes()
        number = int(files[1].name.split(".")[3])
        files[1].write_bytes(second[:-20])
        (folder / f"events.out.tfevents.{number + 1:010}.coordinator").write_bytes(second)
    for folder in pathlib.Path(), pathlib.Path("steps"):
        test.assertEqual(scalars(read(copy / folder)), scalars(read(run / "tensorboard" / folder)))


def check_card(test: unittest.TestCase, run: pathlib.Path) -> None:
    card = huggingface_hub.ModelCard((run / "model-card.md").read_text())
    best = min(lines(run / "metrics.jsonl"), key=lambda epoch: epoch["validation_loss"])
    data = card.data
    test.assertEqual((data.license, data.pipeline_tag, data.model_name), ("other", "image-classification", run.name))
    found = {result.metric_name: result.metric_value for result in data.eval_results}
    test.assertEqual(found["Accuracy"], best["validation_accuracy"])
    test.assertEqual(found["Top-5 accuracy"], best["validation_top5_accuracy"])
    test.assertEqual({result.dataset_name for result in data.eval_results}, {"demo"})
    in_manual = snippets((ROOT / "docs/reference/export-formats.md").read_text())
    test.assertCountEqual(snippets(card.text), [ONNX_EXAMPLE, *in_manual])
