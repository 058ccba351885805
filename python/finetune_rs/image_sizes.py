"""Reads and writes the values of `--image-size`."""


def parse_size(text: str) -> tuple[int, int]:
    """Returns the height and the width in a value of `--image-size`, as the coordinator writes it."""
    height, _, width = text.partition("x")
    return int(height), int(width or height)


def stored_size(size: tuple[int, int]) -> int | str:
    """Returns a size as `--image-size` spells it."""
    return size[0] if size[0] == size[1] else f"{size[0]}x{size[1]}"
