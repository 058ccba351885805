"""Faults for a thread and for the memory of a process."""

import contextlib
import ctypes
import os
import pathlib
import signal

SEIZE, INTERRUPT, DETACH = 0x4206, 0x4207, 17


@contextlib.contextmanager
def hung_step(pid):
    """Stops the training thread of a worker, while its other threads send heartbeats."""
    ptrace = ctypes.CDLL(None, use_errno=True).ptrace
    ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]
    tasks = pathlib.Path(f"/proc/{pid}/task").iterdir()
    thread = next(int(task.name) for task in tasks if (task / "comm").read_text() == "train\n")
    for request in (SEIZE, INTERRUPT):
        if ptrace(request, thread, None, None) != 0:
            raise OSError(ctypes.get_errno(), "ptrace")
    try:
        yield
    finally:
        # This fails if the process was replaced meanwhile.
        ptrace(DETACH, thread, None, None)


def flip_bit_after(pid, pattern):
    """Flips a bit of the byte after each occurrence of `pattern` in the memory that the process may
    write; the number of flipped bits. The process runs during the search, which can take so long that
    the coordinator would replace the weights of a stopped worker."""
    with open(f"/proc/{pid}/mem", "r+b", buffering=0) as memory:
        found = []
        for line in pathlib.Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, access = line.split()[:2]
            start, end = (int(address, 16) for address in addresses.split("-"))
            if access != "rw-p":
                continue
            # Some memory cannot be read, such as a guard page.
            with contextlib.suppress(OSError):
                content = os.pread(memory.fileno(), end - start, start)
                at = content.find(pattern)
                while at >= 0:
                    found.append(start + at)
                    at = content.find(pattern, at + len(pattern))
        flipped = 0
        os.kill(pid, signal.SIGSTOP)
        try:
            for address in found:
                # A copy of the pattern may have been freed since.
                with contextlib.suppress(OSError):
                    content = os.pread(memory.fileno(), len(pattern) + 1, address)
                    if content[:-1] == pattern:
                        flipped += os.pwrite(memory.fileno(), bytes([content[-1] ^ 1]), address + len(pattern))
        finally:
            os.kill(pid, signal.SIGCONT)
    return flipped
