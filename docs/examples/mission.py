"""`make bench-notebook`: runs the README's distributed job on all of Caltech101, and kills one of its workers.

It writes the output into the README, and photographs the live page. This takes about 40 minutes on two cores.
"""

import json
import os
import shutil
import signal
import sys
import urllib.request
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pages
import pictures
from session import Session
from tools import ROOT, Failed, until
from tools.coordinator import arguments, family

OUTPUT = "mission"
# The epoch and the step after which the worker is killed.
KILLED_AFTER = (2, 20)


def status(session: Session) -> Any:
    with urllib.request.urlopen(f"{session.page_address()}status") as response:
        return json.load(response)


def kill_a_worker(session: Session, running: Future[None]) -> None:
    def is_due() -> bool:
        now = status(session)
        return (now["epoch"], now["step"]) >= KILLED_AFTER

    until("the second epoch", 7200, lambda: running.done() or is_due(), pause=1)
    for pid in family(os.getpid()):
        if b"FINETUNE_LOCAL_RANK=1" in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
            os.kill(pid, signal.SIGKILL)
            return
    running.result()
    raise Failed("the job has no second worker")


def photograph_the_last_epoch(session: Session, running: Future[None]) -> None:
    """Any epoch may be the last, so each one replaces the picture."""
    shown = KILLED_AFTER[0]
    while True:
        until("the next epoch", 7200, lambda epoch=shown: running.done() or status(session)["epoch"] > epoch, pause=5)
        if running.done():
            return
        shown += 1
        with pictures.browser_page() as page:
            page.goto(session.page_address())
            page.locator("#history tbody tr").first.wait_for(state="attached")
            pictures.photograph(page, session, OUTPUT, height=860)


def store_the_curve(run: Path, result: Path) -> None:
    epochs = [json.loads(line) for line in (run / "metrics.jsonl").read_text().splitlines()]
    curve = {key: [round(epoch[key], 4) for epoch in epochs] for key in ("validation_loss", "validation_accuracy")}
    result.write_text(json.dumps(curve) + "\n")


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--data-dir", type=Path, default=ROOT / "data", metavar="DIR")
    parser.add_argument("--state", type=Path, default=ROOT / "target/mission", metavar="DIR")
    parser.add_argument("--result", type=Path, metavar="FILE", help="receives the validation curve")
    given = parser.parse_args()
    folder = given.state.resolve()
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    (folder / "data").symlink_to(given.data_dir.resolve())
    session = Session(folder, given.programs)
    with ThreadPoolExecutor() as pool:
        running = pool.submit(session.run, OUTPUT, pages.command(OUTPUT))
        until("the live page", 600, lambda: running.done() or session.page_address())
        kill_a_worker(session, running)
        photograph_the_last_epoch(session, running)
        running.result()
    pages.fill(session.output, lambda name: name == OUTPUT)
    if given.result:
        (run,) = folder.glob("runs/*/metrics.jsonl")
        store_the_curve(run.parent, given.result)


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(str(failure))
