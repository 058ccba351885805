"""Fine-tunes image models, by running the programs `coordinator` and `worker`.

    import finetune_rs as ft

    run = ft.train("photos")
    print(run.predict("photo.jpg").label)

Importing the package loads only the standard library.
"""

from . import version as _version
from .candidates import Candidate
from .embedding import embed
from .errors import (
    CommandError,
    DataError,
    ExportError,
    FinetuneError,
    ResultWarning,
    ScoreError,
    SettingsError,
    StopTraining,
)
from .models import export_model
from .predictor import MultiLabelPrediction, Prediction, RegressionPrediction, UnreadableImage
from .reviewing import review
from .run import Run
from .stages import Stage
from .training import sweep, train
from .warning_records import WarningRecord

__version__ = _version.find()

__all__ = [
    "Candidate",
    "CommandError",
    "DataError",
    "ExportError",
    "FinetuneError",
    "MultiLabelPrediction",
    "Prediction",
    "RegressionPrediction",
    "ResultWarning",
    "Run",
    "ScoreError",
    "SettingsError",
    "Stage",
    "StopTraining",
    "UnreadableImage",
    "WarningRecord",
    "embed",
    "export_model",
    "review",
    "sweep",
    "train",
]
