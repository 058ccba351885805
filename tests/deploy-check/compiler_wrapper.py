"""Tests .ci/rustc, which is the only step of CI that runs Clippy."""

import os
import tempfile
from pathlib import Path

from common import ROOT, check, complaints

MANIFEST = '[package]\nname = "sample"\nedition = "2024"\n'
CLEAN = "pub fn main() {}\n"
FLAWED = "pub fn main() { println!(); return; }\n"
TARGETS = ("build.rs", "src/lib.rs", "src/main.rs", "examples/one.rs", "tests/two.rs")


def build(flawed):
    """Builds a package in which the file `flawed` violates a lint, and returns Cargo's output if that fails."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "Cargo.toml").write_text(MANIFEST)
        for target in TARGETS:
            Path(folder, target).parent.mkdir(exist_ok=True)
            Path(folder, target).write_text(FLAWED if target == flawed else CLEAN)
        environment = os.environ | {"RUSTC_WORKSPACE_WRAPPER": str(ROOT / ".ci/rustc")}
        return "\n".join(complaints("cargo", "test", "--no-run", "--target-dir=target", cwd=folder, env=environment))


@check
def lints_fail_the_build():
    """.ci/rustc: a Clippy warning in any kind of target fails the build."""
    yield from build(None).splitlines()
    for target in TARGETS:
        if "clippy::needless_return" not in build(target):
            yield f"Clippy did not reject {target}"
