"""The fake GPU of tests/fakegpu, whose kernels take no time. tests/src/fake_gpu.rs prepares it in the same way."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from tools import Failed

LIBRARIES = (
    "libcublas.so.13", "libcublasLt.so.13", "libcuda.so.1", "libcudnn.so.9", "libcufft.so.12", "libcufile.so.0",
    "libcusparse.so.12", "libcusparseLt.so.0", "libnvrtc.so.13", "libnvshmem_host.so.3", "libnvrtc-builtins.so.13.2",
    "libcuda.so", "libnvrtc.so",
)


@contextmanager
def fake_gpus(programs: Path, count: int = 1, **variables: str) -> Iterator[Path]:
    """Gives the processes that start meanwhile `count` fake GPUs, and further `variables` of tests/fakegpu/README.md.

    Yields the folder in which the ranks exchange data and write their traces.
    """
    library = programs / "libfakegpu.so"
    if not library.exists():
        raise Failed(f"{library} is missing: run `make build-tests`")
    with tempfile.TemporaryDirectory() as stand_ins, tempfile.TemporaryDirectory(dir="/dev/shm") as exchange:
        for name in LIBRARIES:
            Path(stand_ins, name).symlink_to(library)
        # The machine's own nvidia-smi does not know the fake GPUs.
        Path(stand_ins, "nvidia-smi").symlink_to("/bin/false")
        paths = {name: ":".join(filter(None, [stand_ins, os.getenv(name)])) for name in ("LD_LIBRARY_PATH", "PATH")}
        environment = {
            "LD_PRELOAD": f"{stand_ins}/{LIBRARIES[0]}",
            "CUDA_VISIBLE_DEVICES": ",".join(map(str, range(count))),
            "FAKEGPU_DIR": exchange,
            # Kernels write nothing, so outputs are zero in fresh memory, but may be NaN in reused memory.
            "PYTORCH_NO_CUDA_MEMORY_CACHING": "1",
        }
        with mock.patch.dict(os.environ, paths | environment | variables):
            yield Path(exchange)
