"""Executes the notebook of the manual in a Jupyter kernel."""

from pathlib import Path

import nbformat
from jupyter_client import AsyncKernelManager
from jupyter_client.kernelspec import KernelSpecManager
from nbclient import NotebookClient

NOTEBOOK = Path(__file__).resolve().parents[2] / "docs" / "getting-started" / "quickstart.ipynb"


def test_the_notebook_is_stored_with_its_outputs():
    cells = {cell.id: cell for cell in nbformat.read(NOTEBOOK, as_version=4).cells}
    for name in ("train", "resume", "evaluate", "predict"):
        assert cells[name].outputs, "run `make examples`"


def test_the_notebook_runs_and_shows_its_results(tmp_path, monkeypatch):
    monkeypatch.setenv("FINETUNE_LIMIT_PER_CLASS", "10")
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    notebook = nbformat.read(NOTEBOOK, as_version=4)
    nbformat.validate(notebook)
    # Without kernel folders, the kernel is this interpreter. Unix sockets cannot collide as TCP ports can.
    kernel = AsyncKernelManager(kernel_spec_manager=KernelSpecManager(kernel_dirs=[]), transport="ipc", ip="kernel")
    NotebookClient(notebook, kernel, timeout=600, startup_timeout=300, iopub_timeout=300).execute(cleanup_kc=True)
    outputs = {cell.id: cell.get("outputs") for cell in notebook.cells}
    printed = "".join(output.text for output in outputs["train"])
    assert "accuracy" in printed
    assert "\x1b" not in printed
    assert outputs["report"][-1].data["text/html"].startswith("<iframe")
    assert outputs["predict"][-1].data["text/plain"].startswith("Prediction(")
    assert Path("model.onnx").is_file()
