"""The client `kubectl`, for one context and one namespace."""

import json
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from tools import Failed, get, run

Json = dict[str, Any]


class Kubectl:
    """Calls of it run its commands."""

    def __init__(self, context: str, namespace: str) -> None:
        self.words = ["kubectl", f"--context={context}", f"--namespace={namespace}"]

    def __call__(self, *arguments: str, seconds: float = 30) -> str:
        """The output of a command that must succeed."""
        try:
            return run(*self.words, *arguments, timeout=seconds)
        except subprocess.TimeoutExpired:
            raise Failed(f"kubectl {' '.join(arguments)}: not done after {seconds:.0f} s") from None

    def get(self, *arguments: str) -> Json:
        """An object or a list of objects; empty if there is no such object."""
        found: Json = json.loads(self("get", *arguments, "--ignore-not-found", "--output=json") or "{}")
        return found

    def pods(self) -> dict[str, Json]:
        return {pod["metadata"]["name"]: pod for pod in self.get("pods").get("items", [])}

    def page(self, pod: str, port: int, path: str) -> str:
        """What a pod answers over HTTP."""
        with self.forwarded(pod, port) as url:
            return get(url + path)

    @contextmanager
    def forwarded(self, pod: str, port: int) -> Iterator[str]:
        """The URL of a forwarded port, to which network policies do not apply, unlike to the proxy of the API
        server."""
        words = [*self.words, "port-forward", "--address=127.0.0.1", f"pod/{pod}", f":{port}"]
        with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            assert process.stdout
            # It prints a line for each connection, and would block on a full pipe.
            reader = threading.Thread(target=process.stdout.read)
            try:
                # The first line is the address, or an error.
                line = process.stdout.readline()
                found = re.search(r"127\.0\.0\.1:\d+", line)
                if found is None:
                    raise Failed(f"{pod} cannot be reached: {line.strip()}")
                reader.start()
                yield f"http://{found[0]}"
            finally:
                process.kill()
                if reader.is_alive():
                    reader.join()

    def record(self, folder: Path) -> None:
        """Writes events, pods and logs into a folder. What cannot be read is left out."""
        folder.mkdir(parents=True)
        wanted = {
            "events.txt": ["get", "events", "--sort-by=.lastTimestamp"],
            "pods.txt": ["describe", "pods"],
            "objects.yaml": ["get", "statefulsets,pods,persistentvolumeclaims", "--output=yaml"],
        }
        with suppress(Failed):
            for pod in self.pods():
                wanted[f"{pod}.log"] = ["logs", pod, "--timestamps"]
                wanted[f"{pod}.previous.log"] = ["logs", pod, "--timestamps", "--previous"]
        for name, arguments in wanted.items():
            with suppress(Failed):
                (folder / name).write_text(self(*arguments))
