"""Executes the manual's notebook, and stores it with its outputs."""

from pathlib import Path

import nbformat
from nbclient import NotebookClient
from session import Session


def execute(file: Path, session: Session) -> None:
    folder = session.folder / "notebook"
    folder.mkdir(exist_ok=True)
    notebook = nbformat.read(file, as_version=4)  # type: ignore[no-untyped-call]
    client = NotebookClient(notebook, record_timing=False, coalesce_streams=True)
    client.execute(cwd=str(folder), env=session.environment)
    for output in (output for cell in notebook.cells for output in cell.get("outputs", [])):
        data = output.get("data", {})
        # A run displays its whole report in a frame, which is large, and which GitHub does not show.
        if data.get("text/html", "").startswith("<iframe"):
            del data["text/html"]
        if "text/plain" in data:
            data["text/plain"] = session.masked(data["text/plain"])
        if "text" in output:
            output["text"] = session.masked(output["text"])
    notebook.metadata.language_info = {"name": "python"}
    nbformat.write(notebook, file)  # type: ignore[no-untyped-call]
