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


def fill(output: Callable[[str], str]) -> None:
    for page in [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]:
        text = page.read_text()
        filled = BLOCK.sub(lambda block: f"{block['kept']}{output(block['name'])}```", text)
        if filled != text:
            page.write_text(filled)
