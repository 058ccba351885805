"""Tests .ci/rustc, which is the only step of CI that runs Clippy."""

import os
import tempfile
from pathlib import Path

from common import ROOT, check, complaints

MANIFEST = '[package]\nname = "sample"\nedition = "2024"\n'
CLEAN = "pub fn main() {}\n"
FLAW = "#[cfg(CONDITION)] const _: fn() = { fn flawed() { println!(); return; } flawed };\n"
# The files of the package, each with the configurations in which Cargo compiles it.
TARGETS = {
    "build.rs": ["not(test)"],
    "src/lib.rs": ["not(test)", "test"],
    "src/main.rs": ["not(test)", "test"],
    "examples/one.rs": ["not(test)"],
    "tests/two.rs": ["test"],
}


def build(flawed, condition):
    """Builds a package in which the file `flawed` violates a lint, and returns Cargo's output if that fails."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "Cargo.toml").write_text(MANIFEST)
        for target in TARGETS:
            Path(folder, target).parent.mkdir(exist_ok=True)
            Path(folder, target).write_text(CLEAN + (FLAW.replace("CONDITION", condition) if target == flawed else ""))
        environment = os.environ | {"RUSTC_WORKSPACE_WRAPPER": str(ROOT / ".ci/rustc")}
        return "\n".join(complaints("cargo", "test", "--no-run", "--target-dir=target", cwd=folder, env=environment))


@check
def lints_fail_the_build():
    """.ci/rustc: a Clippy warning in any kind of target fails the build."""
    yield from build(None, "test").splitlines()
    for target, conditions in TARGETS.items():
        for condition in conditions:
            if "clippy::needless_return" not in build(target, condition):
                yield f"Clippy did not reject {target} with cfg({condition})"
