"""Asks the coordinator for the settings that keywords, environment variables and a configuration file give."""

import json
from collections.abc import Mapping

from .process import Command
from .programs import flags

# The values are spelt as on the command line, and the keys are the main keywords. Defaults are left out.
Given = dict[str, str]


def merged(options: Mapping[str, object]) -> Given:
    """`options` are those of `coordinator settings`. An unknown or invalid one raises `SettingsError`."""
    (line,) = Command(["settings", *flags(options)]).wait()
    return {key.replace("-", "_"): value for key, value in json.loads(line).items()}


def named_columns(given: Given) -> list[str]:
    keys = ("path_column", "label_column", "group_column", "presence_column")
    return [name for key in keys if key in given for name in given[key].split(",")]
