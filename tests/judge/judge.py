#!/usr/bin/env python3
"""Judges a run by what it left: prints each broken invariant as a line with file, line and value.

It is written apart from the programs that it judges, in another language, by the description of the
run directory in docs/reference/run-directory.md, and shares no code with them: a mistake in what they
believe of themselves is none that it makes, too. It reads `events.jsonl`, `metrics.jsonl`,
`best.safetensors`, and, for the limits and sizes of the run, `config.toml` and `split.json`. Python 3.11
is enough, without packages.

Exit codes: 0, no invariant is broken; 1, one is; 2, a file cannot be read.
"""

import argparse
import pathlib
import sys
from collections.abc import Iterator

import epochs
import events
import result
from files import Finding, Run, Unreadable, read


def judge(run: Run, twin: Run | None, tolerance: float) -> Iterator[Finding]:
    """All broken invariants."""
    yield from events.judge(run)
    yield from epochs.judge(run)
    yield from result.judge(run, tolerance)
    if twin:
        yield from result.compare(run, twin, tolerance)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run", type=pathlib.Path, help="a run directory")
    parser.add_argument("--twin", type=pathlib.Path, help="a run with the same settings, whose result must be the same")
    parser.add_argument("--tolerance", type=float, default=1e-5, help="the largest difference of losses and weights")
    arguments = parser.parse_args()
    try:
        run = read(arguments.run)
        twin = read(arguments.twin) if arguments.twin else None
        findings = sorted(set(judge(run, twin, arguments.tolerance)))
    except Unreadable as error:
        print(f"unreadable: {error}", file=sys.stderr)
        return 2
    except (KeyError, TypeError, ValueError) as error:
        print(f"unreadable: {arguments.run}: {type(error).__name__}: {error}", file=sys.stderr)
        return 2
    for finding in findings:
        print(finding)
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
