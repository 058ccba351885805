"""Runs and data in object storage. The coordinator makes all requests, so no cloud library is needed."""

from pathlib import Path
from typing import Literal

from .errors import CommandError
from .process import Command

_NO_RUN = 6
# The exit codes of a run whose results the bucket lacks: it has lost its lease, or the upload has failed.
NOT_UPLOADED = (6, 11)
# The starts of the names of the variables that configure access to a bucket.
_VARIABLES = ("AWS_", "AZURE_", "GOOGLE_", "IDENTITY_", "SERVICE_ACCOUNT")


def without_credentials(environment: dict[str, str]) -> dict[str, str]:
    return {name: value for name, value in environment.items() if not name.startswith(_VARIABLES)}


def is_url(name: object) -> bool:
    return isinstance(name, str) and name.startswith(("s3://", "gs://", "az://"))


def download(url: str, files: Literal["records", "results"]) -> Path:
    """Returns a local directory with these files of a run. Those that are already there are not downloaded again."""
    return Path(Command(["download", url, f"--files={files}"]).wait()[0]).absolute()


def records(url: str) -> Path | None:
    """Is like `download` for the records, but returns `None` if they cannot be read, which training then explains."""
    try:
        return download(url, "records")
    except CommandError as error:
        if error.exit_code != _NO_RUN:
            raise
        return None


def working_directory(url: str) -> Path:
    """Returns the local directory in which this machine trains a run."""
    return Path(Command(["upload", url, "--dry-run"]).wait()[0]).absolute()
