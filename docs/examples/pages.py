"""Writes the outputs of commands into the README and the manual.

The comment `<!-- output: NAME -->` precedes the code block that gets an output. Lines of that block that start with
a prompt are kept.
"""

import re
from collections.abc import Callable

from tools import ROOT

BLOCK = re.compile(
    r"^(?P<kept><!-- output: (?P<name>[\w-]+) -->\n\n```\w+\n(?:\$ [^\n]*\n)*).*?^```$", re.MULTILINE | re.DOTALL
)


def command(name: str) -> str:
    """Returns the last command of this output's block in the README."""
    (block,) = (block for block in BLOCK.finditer((ROOT / "README.md").read_text()) if block["name"] == name)
    return block["kept"].splitlines()[-1].removeprefix("$ ")


def fill(output: Callable[[str], str], has_run: Callable[[str], bool]) -> None:
    def current(block: re.Match[str]) -> str:
        return f"{block['kept']}{output(block['name'])}```" if has_run(block["name"]) else block[0]

    for page in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        text = page.read_text()
        filled = BLOCK.sub(current, text)
        if filled != text:
            page.write_text(filled)
