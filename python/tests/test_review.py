"""Tests of `review`, and of training with its decisions."""

import pytest
from support import COLOURS, TINY, review_content, save_decisions

import finetune_rs as ft


def test_two_rounds_start_from_images_without_labels(run, photos):
    def decide(file, content, items):
        save_decisions(file, content, items, [item["image"].split("/")[0].upper() for item in items])

    content = review_content(ft.review(photos, count=24, model="tiny", pretrained=run.path, image_size=33))
    decide("first.csv", content, content["unlabelled"])
    first = ft.train(photos, corrections="first.csv", **TINY)
    assert first.classes == [colour.upper() for colour in COLOURS] and first.comparison is None

    page = first.review(photos)
    assert page == first.path / "review.html"
    content = review_content(page)
    decide("a.csv", content, content["unlabelled"][:5])
    decide("b.csv", content, content["unlabelled"][5:])
    second = ft.train(config=first.path / "config.toml", corrections=["a.csv", "b.csv"])
    assert len((second.path / "files.jsonl").read_text().splitlines()) == 36
    assert second.comparison["before"] == first.history[0]["validation_accuracy"]

    with pytest.warns(ft.ResultWarning, match=r"--seed from 42 to 7\).*--config .* --corrections a\.csv,b\.csv"):
        other = ft.train(config=first.path / "config.toml", corrections=["a.csv", "b.csv"], seed=7)
    assert other.comparison["settings"] == {"seed": ["42", "7"]}
    header, *rows = other.export("labels.csv").read_text().splitlines()
    assert (header, len(rows)) == ("path,label,split", 36)


def test_images_in_memory_are_refused(run):
    with pytest.raises(TypeError, match="must be a path"):
        run.review([b"an image"])
