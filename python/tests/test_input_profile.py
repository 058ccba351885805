"""Tests that every call reports the images that are unlike those of training."""

import warnings

import numpy as np
import pytest
from support import TINY

import finetune_rs as ft


def slices(count, bands=()):
    return np.random.default_rng(count).uniform(-1000, 400, (count, *bands, 16, 16)).astype("float32")


def test_every_call_reports_its_own_doubtful_images():
    with ft.train((slices(24), [0, 1] * 12), **TINY) as run, warnings.catch_warnings(record=True) as caught:
        # This filter shows a text from one line only once.
        warnings.simplefilter("default")
        sound = slices(1)[0]
        for call in range(1, 6):
            results = run.predict([sound, sound + 1024, sound + 1024])
            assert [len(result.warnings) for result in results] == [0, 1, 1]
            assert results[1].warning_records[0].kind == "input_values"
            assert len(caught) == call
        assert (caught[0].category, caught[0].filename) == (ft.ResultWarning, __file__)
        assert str(caught[0].message).startswith("image 1 has values from")
        assert str(caught[0].message).endswith("(2 of 3 images)")
        assert run.predict(sound).warnings == []
        assert len(caught) == 5

        assert "stack" in run.predict(slices(3)).warnings[0]
        assert "stack" in str(caught[-1].message)
        assert run.predict([sound + 1024], workers=1)[0].warning_records[0].kind == "input_values"
        with pytest.warns(ft.ResultWarning, match=r"^image 1 .*\(1 of 2 images\)"):
            run.embed([sound, sound + 1024])


def test_a_pretrained_model_embeds_all_bands(photos):
    with ft.train(photos, **TINY) as run:
        model = {"model": "tiny", "pretrained": run.path / "best.safetensors", "image_size": 32}
        images = slices(2, [5])
        images[1, :4] = images[0, :4]
        with pytest.warns(UserWarning, match="bands: all 5"):
            features, _ = ft.embed(images, bands="all", intensity_range=(-1000, 400), **model)
        assert not np.array_equal(features[0], features[1])
        features, _ = ft.embed(images, bands=[1, 2, 3], intensity_range=(-1000, 400), **model)
        assert features[0] == pytest.approx(features[1], abs=1e-5)
