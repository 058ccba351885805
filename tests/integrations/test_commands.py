"""Runs the manual's commands that need TensorBoard, ssh, rsync or the real CUDA libraries."""

import asyncio
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import urllib.request
from pathlib import Path

import asyncssh
import finetune_rs as ft
import pytest
from test_trackers import GUIDE, SMALL, wait_until
from tools import free_port, in_background

INSTALLATION = GUIDE.parents[1] / "getting-started/installation.md"


def command(page, start):
    (code,) = re.findall(rf"(?:^|`)({start}[^`\n]*)", page.read_text(), re.MULTILINE)
    return code


def answer(server, url):
    """Returns the body at the URL, or None while the server does not have it."""
    assert server.poll() is None
    try:
        with urllib.request.urlopen(url) as response:
            return response.read().decode()
    except OSError:
        return None


def test_tensorboard_serves_the_curve_of_a_run():
    subprocess.run(["coordinator", "train", *SMALL, "--epochs=2", "--run-dir=runs/first"], check=True)
    program, *arguments = shlex.split(command(GUIDE, "tensorboard --"))
    port = free_port()
    # The faster loader is a second server, which may look for a cloud's credentials.
    arguments += ["--host=127.0.0.1", f"--port={port}", "--load_fast=false"]
    url = f"http://127.0.0.1:{port}/data/plugin/scalars/scalars?run=first/tensorboard&tag=epoch/validation_loss"
    with in_background([Path(sys.executable).with_name(program), *arguments]) as board:
        wait_until(lambda: len(json.loads(answer(board, url) or "[]")) == 2)
        shown = {step: loss for _, step, loss in json.loads(answer(board, url))}
    assert shown == pytest.approx({epoch["epoch"]: epoch["validation_loss"] for epoch in ft.Run("runs/first").history})


class Forwarder(asyncssh.SSHServer):
    """Needs no login, and forwards connections to one address."""

    def __init__(self, address):
        self.address = address

    def begin_auth(self, username):
        return False

    def connection_requested(self, dest_host, dest_port, orig_host, orig_port):
        return (dest_host, dest_port) == self.address


def test_the_live_page_opens_through_ssh():
    log, local = Path("coordinator.log"), free_port()
    endless = ["coordinator", "train", *SMALL, "--epochs=10000", "--patience=10000"]
    with log.open("w") as output, in_background(endless, stdout=output, stderr=output) as coordinator:
        page = re.compile(r"page: +http://127\.0\.0\.1:(\d+)/(\S+)/ ")
        wait_until(lambda: page.search(log.read_text()) or coordinator.poll() is not None)
        remote, secret = page.search(log.read_text()).groups()
        code = command(GUIDE, "ssh -L").replace("9095:localhost:9095 HOST", f"{local}:localhost:{remote} 127.0.0.1")
        assert code.endswith("127.0.0.1")

        def browse(port):
            options = f"-N -F none -p {port} -o StrictHostKeyChecking=no -o UserKnownHostsFile=known_hosts"
            with in_background(shlex.split(f"{code} {options}")) as tunnel:
                address = f"http://127.0.0.1:{local}/{secret}/"
                wait_until(lambda: answer(tunnel, address))
                assert "<html" in answer(tunnel, address)
                # Only the address with the secret shows the names of classes.
                wait_until(lambda: '"green"' in (answer(tunnel, f"{address}status") or ""))
                assert '"green"' not in answer(tunnel, f"http://127.0.0.1:{local}/status")

        async def serve():
            keys = [asyncssh.generate_private_key("ssh-ed25519")]
            address = ("localhost", int(remote))
            async with asyncssh.listen(
                "127.0.0.1", 0, server_factory=lambda: Forwarder(address), server_host_keys=keys
            ) as server:
                await asyncio.to_thread(browse, server.get_port())

        asyncio.run(serve())


def test_an_offline_machine_uses_the_copied_cuda_libraries(tmp_path):
    """This downloads the libraries from the package index that pip is configured with."""
    here, there = tmp_path / "here", tmp_path / "there"
    there.mkdir()
    # In place of ssh, this runs rsync's command in the other home directory.
    remote_shell = tmp_path / "remote-shell"
    remote_shell.write_text(f'#!/bin/sh\nshift\ncd {shlex.quote(str(there))} && exec "$@"\n')
    remote_shell.chmod(0o755)
    fetch, copy = (command(INSTALLATION, start) for start in ("coordinator fetch cuda", "rsync "))

    def exit_code(code, home, **variables):
        environment = os.environ | {"XDG_CACHE_HOME": str(home / ".cache")} | variables
        return subprocess.run(["sh", "-c", code], env=environment, check=False).returncode

    try:
        assert exit_code(fetch, here) == 0
        offline = {"PIP_INDEX_URL": f"http://127.0.0.1:{free_port()}/simple"}
        assert exit_code(fetch, there, **offline) == 11
        assert exit_code(copy, here, HOME=str(here), RSYNC_RSH=str(remote_shell)) == 0
        assert exit_code(fetch, there, **offline) == 0
        assert list(there.glob(".cache/finetune/cuda/*/torch/lib/libtorch_cuda.so"))
    finally:
        # pytest would keep these gigabytes.
        for home in (here, there):
            shutil.rmtree(home, ignore_errors=True)
