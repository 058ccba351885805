"""The typed keywords follow the flags, and appear in the signatures from which notebooks complete them."""

import inspect
import runpy
from pathlib import Path

import finetune_rs as ft

GENERATOR = runpy.run_path(str(Path(__file__).parents[1] / "tools/generate_keywords.py"))


def test_the_generated_file_is_current():
    is_current = GENERATOR["TARGET"].read_text(encoding="utf-8") == GENERATOR["generate"]()
    assert is_current, "run python/tools/generate_keywords.py"


def test_a_flag_gets_the_type_of_its_values():
    page = r"""
| `--global-batch N`, `--batch-size` | `8` | Batch size. It is global. |
| `--depth BITS` | | Bits.<br>`auto`: Any.<br>`8`: One byte. |
| `--micro-batch auto\|N` | | Samples. |
| `--refit[=BOOL]` | | Refit. |
| `--half` | | Halve. |
| `--new THING` | | New. |
"""
    keywords = GENERATOR["keywords"](page)
    assert keywords[0].description == "Batch size. Command-line default: `8`."
    assert {keyword.name: keyword.annotation for keyword in keywords} == {
        "global_batch": "int",
        "batch_size": "int",
        "depth": 'Literal["auto", 8]',
        "micro_batch": 'int | Literal["auto"]',
        "refit": "bool",
        "half": "bool",
        "new": "str | float",
    }


def test_the_signatures_list_the_keywords():
    assert {"data", "batch_size", "config"} <= inspect.signature(ft.train).parameters.keys()
    assert list(inspect.signature(ft.Run.export).parameters)[:4] == ["self", "output", "format", "half"]
