"""An HTTP proxy before the S3 server, which adds delay and faults. It also mocks STS and EC2's metadata service."""

import contextlib
import http.client
import json
import random
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

from store import KEY, SECRET

UNAVAILABLE = b"<Error><Code>SlowDown</Code></Error>"


@dataclass
class Faults:
    delay: float = 0
    # The fractions of the requests that fail, and of the writes that take effect without a reply.
    failing: float = 0
    unanswered: float = 0
    is_down: bool = False
    ignores_conditions: bool = False
    fails_to_copy: bool = False
    # It is called with the method and the path before a request is passed on, and may hold it up.
    before: Callable[[str, str], object] = field(default=lambda method, path: None)


class Proxy(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, upstream: int, seed: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream, self.random, self.faults = upstream, random.Random(seed), Faults()
        # The method, the path and the size of the reply of each request that the store has answered.
        self.answered: list[tuple[str, str, int]] = []
        self.injected = self.credentials_issued = 0
        self.identity_tokens: set[str] = set()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()

    def go_down(self) -> None:
        self.faults.is_down = True

    def strikes(self, fraction: float) -> bool:
        is_hit = self.random.random() < fraction
        self.injected += is_hit
        return is_hit


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # The scenarios kill clients.
            super().handle()

    def log_message(self, format: str, *arguments: Any) -> None:
        pass

    def reply(self, status: int, body: bytes, headers: list[tuple[str, str]] | None = None) -> None:
        self.send_response_only(status)
        own = ("connection", "transfer-encoding", *(() if self.command == "HEAD" else ("content-length",)))
        for name, value in headers or []:
            if name.lower() not in own:
                self.send_header(name, value)
        if self.command != "HEAD":
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def issue_keys(self) -> dict[str, str]:
        """Issues keys that are about to expire, so that the client has to renew them all the time."""
        self.server.credentials_issued += 1
        expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 60))
        return {"AccessKeyId": KEY, "SecretAccessKey": SECRET, "Expiration": expiry}

    def instance_role(self) -> bytes:
        return json.dumps({**self.issue_keys(), "Token": ""}).encode() if self.path.endswith("/role") else b"role"

    def web_identity(self) -> bytes:
        self.server.identity_tokens.update(parse_qs(urlsplit(self.path).query)["WebIdentityToken"])
        fields = "".join(f"<{name}>{text}</{name}>" for name, text in {**self.issue_keys(), "SessionToken": ""}.items())
        action = "AssumeRoleWithWebIdentity"
        result = f"<{action}Result><Credentials>{fields}</Credentials></{action}Result>"
        return f"<{action}Response>{result}</{action}Response>".encode()

    def relay(self) -> None:
        proxy, faults = self.server, self.server.faults
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if self.path.startswith("/latest/"):
            return self.reply(200, self.instance_role())
        if self.path.startswith("/sts?"):
            return self.reply(200, self.web_identity())
        faults.before(self.command, unquote(self.path))
        time.sleep(faults.delay)
        if faults.is_down or len(body) < length:
            raise ConnectionResetError
        if proxy.strikes(faults.failing):
            if proxy.random.random() < 0.5:
                raise ConnectionResetError
            return self.reply(503, UNAVAILABLE)
        if faults.fails_to_copy and "x-amz-copy-source" in self.headers:
            return self.reply(503, UNAVAILABLE)
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", proxy.upstream, timeout=120)) as store:
            store.request(self.command, self.path, body, dict(self.headers.items()))
            answer = store.getresponse()
            content = answer.read()
        proxy.answered.append((self.command, unquote(self.path), len(content)))
        if self.command in ("PUT", "DELETE") and proxy.strikes(faults.unanswered):
            raise ConnectionResetError
        if faults.ignores_conditions and answer.status == 412:
            return self.reply(200, b"", [("ETag", '"0"')])
        return self.reply(answer.status, content, answer.getheaders())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay
