"""Tests without torch and without data: that all programs get the same settings and samples, and that
different losses are noticed.
"""

import pathlib
import types
import unittest

import commands
import order
import regression
import table


def run(loss):
    return {"epochs": [{"train_loss": loss, "validation_loss": loss}]}


class Comparison(unittest.TestCase):
    def test_all_get_the_same_settings_on_a_gpu(self):
        given = types.SimpleNamespace(
            programs=pathlib.Path("b"), python="p", scripts="s", data="d", size=224, epochs=2, patience=3, global_batch=128,
            seed=42, rates="stem=1e-5", start="f.safetensors", limit=4, device="cuda", cores=16,
            precision="fp32")
        for variant in commands.NAMES:
            words = " ".join(commands.command(variant, 2, given, "o"))
            for part in ("--device cuda", "--epochs 2", "--global-batch 128", "--seed 42", "--data d", "--patience 3",
                         "f.safetensors", "stem=1e-5", "224", "fp32"):
                self.assertIn(part, words, variant)
            self.assertRegex(words, r"--limit(-per-class)? 4")

    def test_a_step_holds_the_same_samples_for_any_number_of_ranks(self):
        train, _ = order.split(101, 0.2, 42)
        alone = order.steps(train, 16, 42, 1, 0, 1)
        ranks = [order.steps(train, 16, 42, 1, rank, 3) for rank in range(3)]
        self.assertEqual([sum(parts, []) for parts in zip(*ranks)], alone)

    def test_equal_losses_pass_and_others_do_not(self):
        theirs = [run(0.50), run(0.51)]
        self.assertEqual(table.differences({"tuned": theirs, "ours": [run(0.51), run(0.50)]}), [])
        self.assertEqual(len(table.differences({"tuned": theirs, "ours": [run(0.60), run(0.61)]})), 2)
        self.assertEqual(len(table.differences({"tuned": theirs, "ours": [run(float("nan"))] * 2})), 2)

    def test_a_ratio_far_below_the_lowest_recorded_one_is_a_regression(self):
        def result(seconds=1, forward=20, job_name="fp32"):
            runs = {"tuned": [{"epochs": [{"train_seconds": 2}]}], "ours": [{"epochs": [{"train_seconds": seconds}]}]}
            return {"job": job_name, "size": 224, "runs": {"2": runs},
                    "inference": {"resnet18": {"onnxruntime": [10], "ours": [forward]}}}
        recorded = [result(), result(forward=90)]
        self.assertEqual(regression.find(result(1.2, 17), recorded), [])
        for slower, name in ((result(seconds=1.5), "training"), (result(forward=12), "resnet18")):
            (line,) = regression.find(slower, recorded)
            self.assertIn(name, line)
        self.assertEqual(regression.find(result(seconds=9, job_name="bf16"), recorded), [])


if __name__ == "__main__":
    unittest.main()
