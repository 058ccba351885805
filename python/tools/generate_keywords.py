"""Writes `finetune_rs/keywords.py` from the reference pages of the manual. Run it after `make reference`."""

import json
import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs" / "reference"
TARGET = ROOT / "python" / "finetune_rs" / "keywords.py"

HEADER = '''\
# python/tools/generate_keywords.py generates this file. Do not edit it.
"""The keywords that stand for the flags of the programs. `None` leaves any of them at its default."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, TypedDict

from .programs import StrPath
'''

# The types of the value names in the help. A name in lower case is a literal, and any other takes `FALLBACK`.
VALUE_TYPES = {
    "bool": "BOOL",
    "int": "K MIB N PIXELS SECONDS SEED",
    "float": "ALPHA DECAY DEGREES EPSILON FACTOR FRACTION LOSS LR MB MS NORM P",
    "str": "CLASS=RECALL IP:PORT LOSSES:SECONDS NAMES Ns REGEX TIME URL",
    "StrPath": "DIR FILE FILE.html PATH RUN",
    "StrPath | Sequence[StrPath]": "FILES",
    "str | Sequence[str]": "GLOB GROUPS SIZES",
    "str | Sequence[float]": "LOW:HIGH R,G,B",
    "str | Sequence[int]": "BANDS HxW",
    "str | Mapping[str, float]": "LRS",
}
FALLBACK = "str | float"
# The keywords that take more than their value names say.
KEYWORD_TYPES = {
    "data": "Any",
    "validation": "Any",
    "model": "StrPath",
    "pretrained": "StrPath | bool",
    "path_column": "str | int",
    "group_column": "str | int",
    "presence_column": "str | int",
    "label_column": "str | int | Sequence[str | int]",
}


@dataclass(frozen=True)
class Keyword:
    name: str
    annotation: str
    description: str

    def source(self) -> str:
        docstring = '"""' + self.description.replace("\\", "\\\\") + '"""'
        lines = textwrap.fill(docstring, 120, initial_indent="    ", subsequent_indent="    ", break_on_hyphens=False)
        return f"    {self.name}: {self.annotation} | None\n{lines}\n"


def keywords(page: str) -> list[Keyword]:
    """Reads the rows of a page's tables that describe flags."""
    found = []
    for line in page.splitlines():
        if not line.startswith("| `--"):
            continue
        options, default, text = (cell.strip().replace("\\|", "|") for cell in re.split(r"(?<!\\)\|", line)[1:4])
        names = [name.replace("-", "_") for name in re.findall(r"`--([\w-]+)", options)]
        value = re.findall(r"^`--[\w-]+(?:\[=| )?(.*?)]?`", options)[0] or "BOOL"
        summary, *choices = text.replace("\\*", "*").split("<br>")
        annotation = KEYWORD_TYPES.get(names[0]) or annotation_of(value, [choice.split("`")[1] for choice in choices])
        if names[0] == "workers" and "`auto`" in summary:
            annotation += ' | Literal["auto"]'
        description = re.split(r"(?<=\.) (?=[A-Z`a-z])", summary)[0] + (
            f" Command-line default: {default}." if default else ""
        )
        found.append(Keyword(names[0], annotation, description))
        found += [Keyword(alias, annotation, f"Another name for `{names[0]}`. {description}") for alias in names[1:]]
    return found


def annotation_of(value: str, choices: list[str]) -> str:
    names = [] if choices else value.split("|")
    literals = [choice if choice.isdecimal() else json.dumps(choice) for choice in choices]
    literals += [json.dumps(name) for name in names if name.islower()]
    types = [
        next((kind for kind, known in VALUE_TYPES.items() if name in known.split()), FALLBACK)
        for name in names
        if not name.islower()
    ]
    return " | ".join(dict.fromkeys(types + ([f"Literal[{', '.join(literals)}]"] if literals else [])))


def shared(section: str, shared_options: str) -> list[Keyword]:
    """Reads the flags that a command's section only names, from the section that describes them."""
    names = "".join(re.findall(r"^\[Shared options].*", section, flags=re.MULTILINE))
    return [keyword for keyword in keywords(shared_options) if f"`--{keyword.name.replace('_', '-')}`" in names]


def typed_dict(name: str, base: str, docstring: str, members: list[Keyword]) -> str:
    return f'\n\nclass {name}({base}, total=False):\n    """{docstring}"""\n\n' + "".join(map(Keyword.source, members))


def generate() -> str:
    settings = keywords((REFERENCE / "settings.md").read_text(encoding="utf-8"))
    # In Python, `verbose` says whether to print at all.
    settings = [keyword for keyword in settings if keyword.name != "verbose"]
    sections = re.split(r"^## ", (REFERENCE / "commands.md").read_text(encoding="utf-8"), flags=re.MULTILINE)
    commands = {section.partition("\n")[0]: keywords(section) + shared(section, sections[-1]) for section in sections}

    def options(command: str, *unused: str) -> list[Keyword]:
        """Leaves out the flags that the package sets itself, or that have no use in Python."""
        return [keyword for keyword in commands[f"coordinator {command}"] if keyword.name not in unused]

    # `train` has these two as parameters of its own.
    inputs = [keyword for keyword in settings if keyword.name in ("data", "model")]
    threads = Keyword("threads", "int", "Number of CPU threads, for images but not for a data set. Default: all.")
    classes = [
        ("Settings", "TypedDict", "The settings of a run.", [keyword for keyword in settings if keyword not in inputs]),
        ("TrainSettings", "Settings", "The keywords of `train`.", options("train", "resume", "folds", "json")),
        ("ResumeSettings", "Settings", "The keywords of `Run.resume`.", inputs),
    ]
    without_run = ("task", "model", "pretrained", "image_size", "bands", "intensity_range")
    for command, members in {
        "evaluate": options("evaluate", "data", "json"),
        "export": options("export", "output"),
        "predict": [*options("predict", "json", "output", "grid", "force"), threads],
        "embed": options("embed", "output", "model", "pretrained", "image_size", "bands", "intensity_range"),
        "review": options("review", "output", "unlabelled", *without_run),
    }.items():
        classes.append((f"{command.title()}Options", "TypedDict", f"The keywords of `Run.{command}`.", members))
    of_model = [
        keyword
        for keyword in options("embed")
        if keyword.name in ("pretrained", "image_size", "bands", "intensity_range")
    ]
    classes.append(("ModelEmbedOptions", "EmbedOptions", "The keywords of `embed`.", of_model))
    of_first_batch = [keyword for keyword in options("review") if keyword.name in without_run]
    classes.append(("FirstReviewOptions", "ReviewOptions", "The keywords of `review`.", of_first_batch))
    return HEADER + "".join(typed_dict(*arguments) for arguments in classes)


if __name__ == "__main__":
    TARGET.write_text(generate(), encoding="utf-8")
