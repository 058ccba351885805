"""The demo set as a folder, for programs that read images themselves."""

import shutil

from tools.coordinator import Run


def demo_set(programs, dry=False):
    """The demo set below the folder of the builds. A run creates it if it does not exist, unless `dry`."""
    folder = programs.parent / "bench"
    data = folder / "data/demo"
    if not data.is_dir() and not dry:
        folder.mkdir(parents=True, exist_ok=True)
        with Run(programs, folder / "demo", "--data=demo", "--limit-per-class=2", "--image-size=48", "--epochs=1") as run:
            run.ends()
        shutil.rmtree(run.directory)
    return data
