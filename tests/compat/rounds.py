"""A round of labelling for `make compat`: the review of a run, and the decisions that its page would save."""

import json
from pathlib import Path
from typing import Any

from tools import run

Page = dict[str, Any]

QUEUES = ("suspects", "held_out", "unlabelled")


def review(programs: Path, reviewed: Path, inbox: Path, directory: Path) -> Page:
    """Returns the content of the page, which is written into the new `directory`."""
    directory.mkdir()
    flags = (f"--unlabelled={inbox}", "--count=6", "--device=cpu", "--output=review.html")
    run(programs / "coordinator", "review", reviewed, *flags, cwd=directory)
    html = (directory / "review.html").read_text()
    page: Page = json.loads(html.split('application/json">')[1].split("</script>")[0])
    return page


def queues(page: Page) -> dict[str, str]:
    """Returns the images that a page shows, in their order."""
    return {queue: repr([(item["image"], item["id"]) for item in page[queue]]) for queue in QUEUES}


def decide(page: Page) -> str:
    """Returns a file that confirms, corrects, removes and adds images, and corrects a held-out one."""
    confirmed, corrected, unusable = page["suspects"][:3]
    decisions = [(confirmed, "confirmed", confirmed["previous"]), (unusable, "unusable", "")]
    for item in corrected, page["held_out"][0]:
        decisions.append((item, "corrected", "new-ring" if item["previous"] == "new-star" else "new-star"))
    # The folders of the unlabelled images have the names of their classes.
    decisions += [(item, "labelled", item["image"].split("/")[0]) for item in page["unlabelled"]]
    rows = ["image,decision,class,previous,id,source,run"]
    for item, decision, label in decisions:
        source = page["source"] if decision == "labelled" else ""
        rows.append(",".join([item["image"], decision, label, item["previous"], item["id"], source, page["run"]]))
    return "\n".join(rows) + "\n"
