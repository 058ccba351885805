"""Runs the GPU checks and benchmarks on this machine, with the torch of this Python.

Parts, in the order given:
  check   the rows of gpu-check that need one GPU
  steps   the speed of steady steps, beside PyTorch
  jobs    whole jobs, from the command to its exit, beside PyTorch
  trace   a timeline of the default job's kernels

The cases are named check/ROW, steps/MODEL-BATCH/SIDE, jobs/RECIPE/SIDE and trace/SIDE. The product's side is `ours`.
Those of peer.py are `usual`, `tuned` and `compiled`, and in jobs also the last two with `-search` for cudnn.benchmark.

After each case, --out has results.json, results.md and logs.tar.gz. A later run adds to them. The exit code is 1 if a
case failed or the time ran out.
"""

import argparse
import os
import re
import shlex
import sys
import tempfile
from pathlib import Path

import parts
from session import HERE, Session
from tools import stop_once


def arguments() -> argparse.Namespace:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser("run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("parts", nargs="+", choices=parts.ALL, metavar="PART")
    add("--data", type=path, metavar="DIR", help="Caltech101's class folders; `check` needs none")
    add("--weights", type=path, metavar="FILE", help="resnet18.tv_in1k.safetensors, for `jobs` and `trace`")
    add("--out", type=path, required=True, metavar="DIR", help="the folder of the results")
    add("--only", type=re.compile, default="", metavar="REGEX", help="run the cases whose names contain a match")
    add("--rounds", type=int, default=3, help="repetitions of our jobs and the fastest peers' [default: %(default)s]")
    add("--seconds", type=float, default=470, help="end all work after this time [default: %(default)s]")
    add("--flags", type=shlex.split, default=[], help="further flags of our runs, as --flags='--precision fp16'")
    add("--label", default="", help="name our side `ours-LABEL`, to compare flags or builds")
    add("--programs", type=path, default=HERE / "bin", metavar="DIR", help="the folder of the built programs")
    add("--dry", action="store_true", help="use the fake GPU, the CPU for the peers, and a few small images")
    args = parser.parse_args()
    if set(args.parts) - {"check"} and not (args.data and args.data.is_dir()):
        parser.error("--data must name a folder")
    if set(args.parts) & {"jobs", "trace"} and not (args.weights and args.weights.is_file()):
        parser.error("--weights must name a file")
    if not re.fullmatch(r"[\w.-]*", args.label):
        parser.error("--label may have only letters, digits, `.`, `_` and `-`")
    if not (args.programs / "coordinator").is_file():
        parser.error(f"--programs: {args.programs} has no coordinator")
    return args


def main() -> int:
    args = arguments()
    stop_once()
    # Without cached bytecode, each peer would compile torch's modules again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as work, Session(args, Path(work)) as session:
        for name in args.parts:
            with session.case(name):
                parts.ALL[name](session)
    print("\n" + (args.out / "results.md").read_text())
    return int(session.has_failed or not session.has_run)


if __name__ == "__main__":
    sys.exit(main())
