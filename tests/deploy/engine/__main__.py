"""Builds the images and runs the compose file on a real Docker engine; `make engine-test` runs it.

It starts an engine of its own, in namespaces that end with it. Another engine is used only if
ENGINE= names it. The exit code is 0 if all held that it saw.
"""

import argparse
import importlib.util
import shutil
import sys
from pathlib import Path

import enclosure
import engine
import sequence
from tools import stop_once
from tools.coordinator import arguments


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--engine", help="an engine that runs already: `docker`, or an address as in DOCKER_HOST")
    parser.add_argument("--state", type=Path, required=True, help="folder for images, caches and logs")
    parser.add_argument("--speed", type=int, nargs="*", default=[2], help="numbers of workers to compare")
    parser.add_argument("--only-build", action="store_true", help="end after the images are built")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.state = options.state.resolve()
    stop_once()
    if options.engine:
        return sequence.run(engine.named(options.engine, compose(), options.state / "logs"), options)
    if not options.inside:
        return enclosure.run(options.state, sys.argv[1:])
    sys.stdin.read()  # Until the network is there.
    code = enclosure.first_process()
    if code is not None:
        return code
    engine.furnish()
    with engine.own(options.state, compose(), options.state / "logs") as started:
        return sequence.run(started, options)


def compose() -> str:
    """The compose of requirements.txt, else one on the PATH. Not the script that the package
    installs: it exits with code 0 whatever compose does."""
    package = importlib.util.find_spec("compose")
    folders = package.submodule_search_locations if package else None
    found = shutil.which("docker-compose", path=folders[0] if folders else None)
    if not found:
        sys.exit("missing: docker-compose; pip install -r tests/deploy/engine/requirements.txt")
    return found


if __name__ == "__main__":
    sys.exit(main())
