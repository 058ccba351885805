"""Turns what a program wrote to a terminal into the text that remains on the screen, without finished progress bars."""

import re

TOKEN = re.compile(r"\x1b\[(?P<number>[\d;?]*)(?P<action>[A-Za-z])|(?P<character>.)", re.DOTALL)


def screen(written: str) -> str:
    """Applies carriage returns, vertical movements and erasures. Colours and other escape sequences are dropped."""
    lines = [""]
    row = 0
    column = 0
    for token in TOKEN.finditer(written):
        action = token["action"]
        character = token["character"]
        if action in ("A", "B"):
            distance = int(token["number"] or 1)
            row = max(row - distance, 0) if action == "A" else row + distance
        elif action in ("K", "J"):
            lines[row] = "" if token["number"] == "2" else lines[row][:column]
            if action == "J":
                del lines[row + 1 :]
        elif character == "\r":
            column = 0
        elif character == "\n":
            row += 1
        elif character:
            lines[row] = lines[row][:column].ljust(column) + character + lines[row][column + 1 :]
            column += 1
        lines += [""] * (row + 1 - len(lines))
    return "\n".join(line.rstrip() for line in lines).strip("\n") + "\n"
