"""The manual's page of benchmarks shows the stored results."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def generator(*arguments):
    command = [sys.executable, ROOT / "benchmarks/page.py", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_figures_are_those_of_the_stored_results():
    checked = generator("--check")
    assert checked.returncode == 0, checked.stderr


def test_an_edited_figure_is_noticed_and_restored(tmp_path):
    original = (ROOT / "docs/reference/benchmarks.md").read_text()
    page = tmp_path / "benchmarks.md"
    page.write_text(original.replace("| with a new worker | ", "| with a new worker | 1"))
    checked = generator("--check", "--page", page)
    assert checked.returncode == 1
    assert "make bench-tables" in checked.stderr
    assert generator("--page", page).returncode == 0
    assert page.read_text() == original
