"""`make examples`: runs the commands of the README and of the guides on photographs of Caltech101.

It writes their outputs into the pages, takes the screenshots, executes the notebook, and counts how many of the
planted label errors the review has found. This takes about ten CPU minutes.
"""

import json
import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import mission
import notebook
import pages
import pictures
from photos import is_mislabelled, write_photos
from PIL import Image
from playwright.sync_api import Page
from session import Session
from tools import ROOT, Failed, until
from tools.coordinator import arguments

LABEL_ERRORS = "label-errors.json"
# The pages show only these parts of long outputs.
EXCERPTS = {
    "findings": r"^image analysis.*?\n(?=\n)",
    "review": r"^review: .*",
    "corrections": r"^since the review.*",
    "student": r"^(finished|stopped) after .*",
}


def train(session: Session, page: Page) -> None:
    session.run("train", "coordinator train photos --recipe auto --run-dir runs/first")
    page.goto((session.folder / "runs/first/report.html").as_uri())
    pictures.photograph(page, session, "report", height=1090)


def use(session: Session, page: Page) -> None:
    session.run("evaluate", "coordinator evaluate latest --part test --report evaluation.html")
    page.goto((session.folder / "evaluation.html").as_uri())
    pictures.photograph(page, session, "confusion", "#confusion")
    session.run("predict", "coordinator predict latest photo.jpg")
    some_photos = " ".join(f"inbox/{path.name}" for path in sorted((session.folder / "inbox").iterdir())[:4])
    session.run("grid", f"coordinator predict latest {some_photos} --grid predictions.png")
    pictures.save(Image.open(session.folder / "predictions.png"), "heat-maps")


def review(session: Session, page: Page, truth: dict[str, str]) -> None:
    session.run("review", "coordinator review runs/first --unlabelled inbox")
    page.goto((session.folder / "runs/first/review.html").as_uri())
    pictures.photograph(page, session, "review")
    if session.has_run("corrections"):
        return
    queue = pictures.correct_doubtful_labels(page, truth, session.folder)
    session.run("corrections", "coordinator train --config runs/first/config.toml --corrections decisions-*.csv")
    store_label_errors(session, truth, queue)


def store_label_errors(session: Session, truth: dict[str, str], queue: list[str]) -> None:
    (comparison,) = session.folder.glob("runs/*/comparison.json")
    compared = json.loads(comparison.read_text())
    split = json.loads((session.folder / "runs/first/split.json").read_text())
    result = {
        "planted": sum(is_mislabelled(path, truth) for path in split["train"]),
        "doubted": len(queue),
        "places": [place for place, path in enumerate(queue, 1) if is_mislabelled(path, truth)],
        **{key: compared[key] for key in ("images", "before", "after", "interval")},
    }
    (session.outputs / LABEL_ERRORS).write_text(json.dumps(result) + "\n")


def check(session: Session, page: Page) -> None:
    session.run("findings", "coordinator check --data photos --images --report findings.html")
    page.goto((session.folder / "findings.html").as_uri())
    pictures.photograph(page, session, "findings", "#labels", height=700)


def shrink(session: Session, page: Page) -> None:
    """Distils the corrected run, and photographs the live page meanwhile."""
    if not session.has_run("student"):
        (comparison,) = session.folder.glob("runs/*/comparison.json")
        teacher = f"runs/{comparison.parent.name}"
        command = f"coordinator train --teacher {teacher} --unlabelled inbox --max-model-size 20 --image-size 128"
        with ThreadPoolExecutor() as pool:
            session.written = b""
            running = pool.submit(session.run, "student", command)
            until("the live page", 600, lambda: running.done() or session.page_address())
            if not running.done() and (address := session.page_address()):
                page.goto(address)
                page.locator("#history tbody tr").nth(9).wait_for(state="attached", timeout=1_800_000)
                pictures.photograph(page, session, "live-page", height=860)
                page.goto("about:blank")
            running.result()
    session.run("int8", "coordinator export latest --int8")
    session.run("runs", "coordinator runs")


def excerpt(session: Session, name: str) -> str:
    output = session.output(name)
    if found := re.search(EXCERPTS.get(name, ".*"), output, re.MULTILINE | re.DOTALL):
        return found[0]
    raise Failed(f"the output `{name}` no longer has the part that the manual shows:\n{output}")


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--caltech101", type=Path, default=ROOT / "data/caltech101", metavar="DIR")
    parser.add_argument("--weights", type=Path, default=ROOT / "data/weights", metavar="DIR")
    parser.add_argument("--state", type=Path, default=ROOT / "target/examples", metavar="DIR")
    parser.add_argument("--resume", action="store_true", help="keep the results of the commands that have succeeded")
    parser.add_argument("--result", type=Path, metavar="FILE", help="receives the counts of label errors")
    given = parser.parse_args()
    folder = given.state.resolve() / "work"
    if not given.resume:
        shutil.rmtree(folder, ignore_errors=True)
        (folder / "data").mkdir(parents=True)
        (folder / "data/weights").symlink_to(given.weights.resolve())
    truth = write_photos(given.caltech101 / "101_ObjectCategories", folder)
    session = Session(folder, given.programs)
    with pictures.browser_page() as page:
        train(session, page)
        use(session, page)
        review(session, page, truth)
        check(session, page)
        session.run("demo", "coordinator train demo --workers 2")
        shrink(session, page)
    pages.fill(lambda name: excerpt(session, name), lambda name: name != mission.OUTPUT)
    notebook.execute(ROOT / "docs/getting-started/quickstart.ipynb", session)
    if given.result:
        shutil.copyfile(session.outputs / LABEL_ERRORS, given.result)


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))
