"""A run on mounted images with the compose file, as the guide describes it."""

import tempfile
from collections.abc import Callable
from pathlib import Path

from deployment import Deployment
from tools import until

from deploy import fine_tuning


def run(deployment: Deployment, seen: Callable[[str], None]) -> None:
    def shell(command: str) -> str:
        return deployment.compose("exec", "-T", "coordinator", "/bin/sh", "-c", command)

    def is_refused() -> bool:
        return fine_tuning.REFUSAL in deployment.compose("logs", "--no-color", "coordinator")

    with tempfile.TemporaryDirectory() as folder:
        deployment.change_command([], list(fine_tuning.FLAGS), Path(folder) / "short.yaml")
        try:
            deployment.data = written(Path(folder) / "first", skipped=0)
            deployment.up()
            deployment.ends(600)
            seen(fine_tuning.check(shell, f"/runs/{deployment.name}"))
            deployment.data = written(Path(folder) / "second", skipped=1)
            deployment.up()
            until("the refusal of other images", 120, is_refused, pause=1)
            seen("the run does not answer for other images")
        finally:
            deployment.down()


def written(folder: Path, skipped: int) -> Path:
    """Writes all images but the first `skipped` ones, so that the containers' user can read them."""
    for name, image in list(fine_tuning.images().items())[skipped:]:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(image)
    for path in (folder, *folder.rglob("*")):
        path.chmod(0o755)
    return folder
