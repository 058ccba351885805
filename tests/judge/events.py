"""Invariants of `events.jsonl`. The times of its lines are not judged: a clock may be set."""

from collections.abc import Iterator

import rule
from files import EVENTS, Finding, Line, Run

Position = tuple[int, int]
START: Position = (1, 0)


def judge(run: Run) -> Iterator[Finding]:
    """All of them."""
    if not run.events or run.events[0]["event"] != "started":
        yield Finding(EVENTS, 1, "start", "the first event is not `started`")
    for line in list(run.named("started"))[1:]:
        yield found(line, "start", "the run began twice")
    yield from generations(run)
    yield from positions(run)
    reigns = rule.reigns(run)
    for reign in reigns:
        yield from after_the_end(reign)
        yield from members(reign)
    for before, reign in zip(reigns, reigns[1:]):
        yield from resume(before, reign.events[0])


def found(line: Line, name: str, what: str) -> Finding:
    return Finding(EVENTS, line.number, name, what)


def generations(run: Run) -> Iterator[Finding]:
    """Generations rise, over all coordinators. One that recovered is the one that has just formed."""
    last: Line | None = None
    for line in run.named("formed", "recovered"):
        if line["event"] == "recovered":
            if last is None or (line["generation"], line["world_size"]) != (last["generation"], last["world_size"]):
                yield found(line, "recovered", f"generation {line['generation']} did not form before it")
        elif last is not None and line["generation"] <= last["generation"]:
            yield found(line, "generation-back", f"generation {line['generation']} after {last['generation']}")
        if line["event"] == "formed":
            last = line


def after_the_end(reign: rule.Reign) -> Iterator[Finding]:
    """A coordinator ends once, and says nothing after that."""
    if reign.end is not None and reign.events[-1] is not reign.end:
        line = reign.events[reign.events.index(reign.end) + 1]
        yield found(line, "after-the-end", f"`{line['event']}` after `ended`")


def members(reign: rule.Reign) -> Iterator[Finding]:
    """A worker joins once; a group has no more ranks than there are members, and shrinks only when one
    is gone."""
    joined: set[int] = set()
    gone, gone_before, ranks = 0, 0, 0
    for line in reign.events:
        match line["event"]:
            case "joined":
                if line["worker"] in joined:
                    yield found(line, "joined-twice", f"worker {line['worker']}")
                joined.add(line["worker"])
            case "lost" | "left":
                gone += 1
            case "formed":
                if line["world_size"] > len(joined) - gone:
                    yield found(line, "world-size", f"{line['world_size']} ranks of {len(joined) - gone} members")
                if line["world_size"] < ranks and gone == gone_before:
                    yield found(line, "world-size", f"{line['world_size']} ranks after {ranks}, and none was lost")
                gone_before, ranks = gone, line["world_size"]
            case "recovered" if ranks == 0:
                yield found(line, "recovered", "there was no group before it")


def position(line: Line) -> Position:
    return line["epoch"], line["completed"]


def positions(run: Run) -> Iterator[Finding]:
    """The run never goes back over a durable checkpoint, unless the journal calls that one corrupt, and
    checkpoints follow each other."""
    newest = START
    for at, line in enumerate(run.events):
        if line["event"] == "recipe_chosen" and line["choice"]["fine_tuning"] is None:
            # A linear probe starts anew, also after fine-tuning.
            newest = START
        if line["event"] not in ("checkpoint", "recovered", "resumed"):
            continue
        if line["completed"] > run.steps:
            yield found(line, "position", f"step {line['completed']} of {run.steps}")
        elif line["event"] == "checkpoint":
            if position(line) <= newest and newest != START:
                yield found(line, "checkpoint-back", f"{position(line)} after {newest}")
            newest = position(line)
        elif position(line) < newest:
            if not corrupt_near(run.events, at):
                yield found(line, "went-back", f"to {position(line)}, before the checkpoint at {newest}")
            newest = position(line)


def corrupt_near(events: list[Line], at: int) -> bool:
    """Whether a line between the group before and the one after says that a checkpoint is corrupt."""
    formed = [0, *(n for n, line in enumerate(events) if line["event"] == "formed"), len(events)]
    begin = max(n for n in formed if n < at or n == 0)
    if events[at]["event"] == "recovered":
        begin = max([0, *(n for n in formed if n < begin)])
    end = min(n for n in formed if n > at)
    return any(line["event"] == "corrupt_checkpoint" for line in events[begin:end])


def resume(before: rule.Reign, line: Line) -> Iterator[Finding]:
    """A run that ended for good goes on only with another setting."""
    end = before.end
    if end is not None and end["reason"] in rule.FINAL and not line.data.get("changed"):
        yield found(line, "resumed-after-the-end", f"the run ended by `{end['reason']}`, and nothing changed")
