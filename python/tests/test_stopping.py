"""However training stops, it leaves a resumable run and no process."""

import fcntl
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support import ENDLESS, end_reason, programs, wait_until

import finetune_rs as ft


def assert_resumable():
    assert not programs()
    run = ft.Run(ENDLESS["run_dir"])
    assert end_reason(run) == "interrupted"
    epochs = len(run.history) + 2
    assert [metrics["epoch"] for metrics in run.resume(epochs=epochs).history] == list(range(1, epochs + 1))


def test_a_callback_stops_the_run(photos):
    def stop(metrics):
        raise ft.StopTraining

    assert ft.train(photos, on_epoch=stop, **ENDLESS).history
    assert_resumable()


def test_the_exception_of_a_callback_reaches_the_caller(photos):
    with pytest.raises(KeyError, match="no such metric"):
        ft.train(photos, on_epoch=lambda metrics: metrics["no such metric"], **ENDLESS)
    assert_resumable()


@pytest.mark.parametrize("sent", [signal.SIGINT, signal.SIGKILL])
def test_a_signal_to_python_stops_the_run(photos, sent):
    # A background job inherits an ignored SIGINT, so the script restores the handler.
    code = f"""
import pathlib, signal, sys, finetune_rs as ft
signal.signal(signal.SIGINT, signal.default_int_handler)
ft.train(sys.argv[1], on_epoch=lambda _: pathlib.Path("training").touch(), **{ENDLESS})
"""
    python = subprocess.Popen([sys.executable, "-c", code, photos], stderr=subprocess.PIPE, start_new_session=True)
    try:
        wait_until(lambda: Path("training").exists() or python.poll() is not None)
        assert programs()
        os.killpg(python.pid, sent)
        _, errors = python.communicate(timeout=400)
    finally:
        python.kill()
    assert python.returncode == -sent
    if sent == signal.SIGINT:
        assert b".resume()" in errors
    else:
        wait_until(lambda: not programs())
        with Path(ENDLESS["run_dir"], "lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)
    assert_resumable()
