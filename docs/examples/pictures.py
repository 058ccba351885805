"""Takes the screenshots of the manual in Chromium, and answers the review page."""

import io
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from PIL import Image
from playwright.sync_api import Page, sync_playwright
from session import Session
from tools import ROOT

IMAGES = ROOT / "docs/images"
WIDTH = 1100
HEIGHT = 800
MASK = """masks => {
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
        const text = texts.currentNode;
        for (const [pattern, replacement] of masks) text.data = text.data.replace(new RegExp(pattern, "g"), replacement);
    }
}"""


@contextmanager
def browser_page() -> Iterator[Page]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which(os.environ.get("CHROMIUM", "chromium")))
        yield browser.new_page(viewport={"width": WIDTH, "height": HEIGHT})


def save(image: Image.Image, name: str) -> None:
    small = image.convert("RGB")
    small.thumbnail((WIDTH, 2 * HEIGHT))
    small.save(IMAGES / f"{name}.jpg", quality=78, optimize=True)


def photograph(page: Page, session: Session, name: str, selector: str = "html", height: int = HEIGHT) -> None:
    """Saves a picture of the top of an element."""
    page.evaluate(MASK, session.masks())
    image = Image.open(io.BytesIO(page.locator(selector).screenshot()))
    save(image.crop((0, 0, image.width, min(image.height, height))), name)


def correct_doubtful_labels(page: Page, truth: dict[str, str], folder: Path) -> list[str]:
    """Gives each image of an open review page's first queue its true class, and saves the file into `folder`.

    Returns the paths of those images, in the order of the page.
    """
    seen: list[str] = []
    while page.locator("#work").is_visible():
        path = page.locator("#file").inner_text()
        if path in seen:
            break
        seen.append(path)
        page.keyboard.type(f"/{truth[path]}\n")
    with page.expect_download() as download:
        page.keyboard.press("d")
    download.value.save_as(folder / download.value.suggested_filename)
    return seen
