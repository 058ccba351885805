"""The exceptions of the package."""


class FinetuneError(Exception):
    """The base class of the errors that this package raises."""


class ExportError(FinetuneError):
    """A PyTorch module cannot be converted to or from a model file."""


class CommandError(FinetuneError):
    """A program failed. `exit_code` is its exit code, or the negative number of the signal that killed it."""

    exit_code: int


class SettingsError(CommandError):
    """A setting is unknown or invalid."""

    exit_code = 2


class DataError(CommandError):
    """A data set or an image is missing or unusable."""

    exit_code = 3


class ScoreError(CommandError):
    """The model misses `required_score` or `baseline`. Its run is complete, and `Run.results` has the verdict."""

    exit_code = 13


class StopTraining(Exception):
    """An `on_epoch` callback raises this to stop the run with a checkpoint. Training then returns normally."""


class ResultWarning(UserWarning):
    """A figure of a run or an evaluation should not be taken at face value."""
