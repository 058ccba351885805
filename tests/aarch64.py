"""Trains with the programs for aarch64 under qemu, and compares their losses with those of x86-64.

`make aarch64-test` builds both, and starts this in a user namespace, the only place where qemu becomes the interpreter.
"""

import argparse
import json
import os
import re
import shutil
import tempfile
from pathlib import Path

from tools import ROOT, Failed, need, run, say

# Emulation is some 300 times slower, hence the size of the run and its timeouts.
SETTINGS = [
    f"--data={ROOT}/tests/tests/data/twins/jpeg", "--workers=2", "--threads-per-worker=1", "--model=tiny",
    "--pretrained=none", "--image-size=40", "--batch-size=7", "--precision=fp32", "--convolution=fused",
    "--collective-timeout=300", "--stall-timeout=600",
]
EPOCHS = 2
# The kernels differ in rounding.
TOLERANCE = 1e-3
# Neoverse N1, the core of Graviton2, as /proc/cpuinfo describes it.
CORE = "CPU implementer : 0x41\nCPU architecture : 8\nCPU variant : 0x4\nCPU part : 0xd0c\nCPU revision : 1\n"


def emulate() -> dict[str, str]:
    """Makes programs for aarch64 executable, also as child processes. Returns the environment that they need."""
    need({"qemu-aarch64": "qemu-user"})
    run("mount", "-t", "binfmt_misc", "none", "/proc/sys/fs/binfmt_misc")
    # Bytes 18 and 19 of an ELF file name its processor.
    Path("/proc/sys/fs/binfmt_misc/register").write_text(rf":aarch64:M:18:\xb7\x00::{shutil.which('qemu-aarch64')}:")
    # libtorch crashes on a description of x86-64 cores.
    with tempfile.NamedTemporaryFile("w", buffering=1) as cpuinfo:
        cpuinfo.writelines(f"processor : {index}\n{CORE}\n" for index in range(os.cpu_count() or 1))
        run("mount", "--bind", cpuinfo.name, "/proc/cpuinfo")
    # A worker sets its defaults only while it has one thread, and qemu adds another.
    source = (ROOT / "worker/cuda/src/environment.rs").read_text()
    defaults = dict(re.findall(r'^    \("(\w+)", "(.+)"\),$', source, re.MULTILINE))
    return {**os.environ, **defaults, "QEMU_LD_PREFIX": "/usr/aarch64-linux-gnu", "QEMU_CPU": "neoverse-n1"}


def losses(run_dir: Path) -> list[float]:
    """Returns the training and the validation loss of each epoch."""
    epochs = [json.loads(line) for line in (run_dir / "metrics.jsonl").read_text().splitlines()]
    return [epoch[key] for epoch in epochs for key in ("train_loss", "validation_loss")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--native", type=Path, required=True, help="the coordinator for x86-64")
    parser.add_argument("--emulated", type=Path, required=True, help="the coordinator for aarch64")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as held:
        reference, new, resumed = (Path(held, name) for name in ("reference", "new", "resumed"))
        run(given.native, *SETTINGS, f"--epochs={EPOCHS}", f"--run-dir={reference}")
        run(given.native, *SETTINGS, "--epochs=1", f"--run-dir={resumed}")
        expected = losses(reference)
        say(f"x86-64: {expected}")
        environment = emulate()
        for run_dir, flags in ((new, [*SETTINGS, f"--run-dir={new}"]), (resumed, [f"--resume={resumed}"])):
            run(given.emulated, *flags, f"--epochs={EPOCHS}", env=environment)
            found = losses(run_dir)
            say(f"aarch64, {run_dir.name}: {found}")
            if not all(abs(ours - theirs) < TOLERANCE for ours, theirs in zip(found, expected, strict=True)):
                raise Failed(f"the losses of the {run_dir.name} run differ from those of x86-64")


if __name__ == "__main__":
    main()
