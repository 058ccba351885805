"""Predictions in forked processes, and the web service of the manual."""

import http.client
import json
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/prediction.md"

# The fork falls between two batches of a thread. The child exits normally, which runs its finalizers.
FORK = """
import os, signal, sys, threading, finetune_rs as ft
run, image = ft.Run(sys.argv[1]), open(sys.argv[2], "rb").read()
expected, answers, inside, forked = run.predict(image), [], threading.Event(), threading.Event()
worker = run._workers['predict'][0]._process.pid

def images():
    yield from [image] * 40
    inside.set()
    forked.wait()
    yield image

thread = threading.Thread(target=lambda: answers.extend(run.predict(images())))
thread.start()
inside.wait()
if not (child := os.fork()):
    signal.alarm(200)
    sys.exit(run.predict(image) != expected)
status = os.waitpid(child, 0)[1]
forked.set()
thread.join()
assert status == 0
assert [answer.label for answer in answers] == [expected.label] * 41
assert run._workers['predict'][0]._process.pid == worker and run._workers['predict'][0].is_running()
"""


def test_a_child_that_is_forked_during_a_prediction_answers_and_does_not_disturb_it(finished_run, photos):
    subprocess.run([sys.executable, "-c", FORK, finished_run, photos / "red/0.png"], check=True)


@pytest.mark.parametrize("options", ["--threads=4", "--worker-class=gevent"])
def test_the_service_of_the_manual_answers_concurrent_requests(run, photos, options):
    (code,) = re.findall(r"```python\n(# service\.py\n.*?)```", GUIDE.read_text(), re.DOTALL)
    Path("service.py").write_text(code)
    Path("runs").mkdir()
    Path("runs/TIME").symlink_to(run.path)
    paths = sorted(photos.glob("*/*"))
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def post(body):
            connection = http.client.HTTPConnection(*listener.getsockname(), timeout=300)
            connection.request("POST", "/", body)
            with connection.getresponse() as response:
                return response.status, json.load(response)

        command = [sys.executable, "-m", "gunicorn", "--preload", "--workers=2", "--timeout=300", options]
        command += ["--no-control-socket", f"--bind=fd://{listener.fileno()}", "service:app"]
        with subprocess.Popen(command, pass_fds=[listener.fileno()]) as server:
            try:
                with ThreadPoolExecutor(8) as pool:
                    *answers, empty = pool.map(post, [*map(Path.read_bytes, paths), b""])
            finally:
                server.terminate()
    for (status, answer), expected in zip(answers, run.predict(paths), strict=True):
        assert status == 200
        assert answer["probabilities"] == pytest.approx(expected.probabilities, abs=1e-5)
    assert empty == (400, {"error": "is empty"})
