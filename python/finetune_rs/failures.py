"""Turns the failure of a program into an exception, whose message names keywords in place of flags."""

import json
import re
from functools import cache
from typing import Literal, get_args, get_origin, is_typeddict

from . import keywords
from .errors import CommandError, DataError, ScoreError, SettingsError

_FLAG = re.compile(
    r"""
    `[^`]*` | \b(?:coordinator|worker)(?:\ [a-z]+)?\ -.*     # A command for the shell keeps its flags.
    | '--(?P<quoted>[a-z][a-z0-9-]*)(?:[ \[][^']*)?'         # So the command line's parser names a flag.
    | (?<![\w/=.-])--(?P<name>[a-z][a-z0-9-]*)(?P<rest>[ =](?P<value>\w+(?:[.-]\w+)*)(?![\w/%]|[:,.]\w))?
    """,
    re.VERBOSE,
)


def failure(name: str, exit_code: int, stderr: str) -> CommandError:
    """Returns the exception for a program that failed, with the cause that it printed."""
    cause = re.split(r"^error: ", stderr, flags=re.MULTILINE)[-1]
    cause = re.split(r"\n+(?:Usage:|For more information)", cause)[0].strip()
    try:
        record = json.loads(cause.rpartition("\n")[2])
        cause = record.get("fields", record)["message"]
    except (ValueError, KeyError, AttributeError):
        pass  # The log format is not JSON.
    cause = _FLAG.sub(_as_keyword, cause)
    if exit_code < 0:
        cause = f"the {name} was killed by signal {-exit_code}\n{cause}".strip()
    kinds: dict[int, type[CommandError]] = {kind.exit_code: kind for kind in (SettingsError, DataError, ScoreError)}
    error = kinds.get(exit_code, CommandError)(cause or f"the {name} exited with code {exit_code}")
    error.exit_code = exit_code
    return error


def _as_keyword(flag: re.Match[str]) -> str:
    """Spells a flag as a keyword argument. The next word counts as its value only if the keyword's type allows it."""
    if flag["quoted"]:
        return repr(flag["quoted"].replace("-", "_"))
    keyword, value = (flag["name"] or "").replace("-", "_"), flag["value"] or ""
    types = _keyword_types().get(keyword)
    if types is None:
        return flag[0]
    if value in [choice for kind in types if get_origin(kind) is Literal for choice in get_args(kind)]:
        return f'{keyword}="{value}"'
    if re.fullmatch(r"\d+(\.\d+)?(e-?\d+)?", value):
        return f"{keyword}={value}"
    if bool in types and value in ("true", "false"):
        return f"{keyword}={value.title()}"
    spelt = f"{keyword}=True" if types == {bool} else f"`{keyword}`"
    return spelt + (flag["rest"] or "")


@cache
def _keyword_types() -> dict[str, set[object]]:
    """Returns the types that each keyword of the package takes, except `None`."""
    groups = [group for group in vars(keywords).values() if is_typeddict(group)]
    return {
        keyword: set(get_args(annotation)) - {type(None)}
        for group in groups
        for keyword, annotation in group.__annotations__.items()
    }
