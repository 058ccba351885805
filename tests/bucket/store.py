"""A real S3 server on loopback, and a client for it that shares no code with the product."""

import hashlib
import hmac
import http.client
import json
import subprocess
import time
from pathlib import Path
from urllib.parse import quote
from xml.etree import ElementTree

from tools import Failed, free_port, until
from tools.coordinator import kill

BUCKET = "experiments"
KEY, SECRET = "AKIDOFTHETESTS", "secret-of-the-tests"


class Store:
    """SeaweedFS with one bucket. Every port is bound to 127.0.0.1, and it reports to nobody."""

    def __init__(self, weed: Path, folder: Path) -> None:
        folder.mkdir()
        identity = {"name": "tests", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
        (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        ports: set[int] = set()
        while len(ports) < 8:
            ports.add(free_port())
        names = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        assigned = dict(zip(names, ports, strict=True))
        self.port = assigned["s3.port"]
        command = [
            str(weed), "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
            "-master.peers=none", "-master.volumeSizeLimitMB=1024", "-volume.max=64", "-volume.minFreeSpace=100MiB",
            "-s3", "-s3.ip.bind=127.0.0.1", "-s3.port.iceberg=0", f"-s3.config={folder}/s3.json",
            f"-filer.localSocket={folder}/filer.sock", f"-s3.localSocket={folder}/s3.sock",
            *(f"-{name}={port}" for name, port in assigned.items()),
        ]
        with (folder / "log").open("w") as log:
            self.process = subprocess.Popen(command, cwd=folder, env={"HOME": str(folder)}, stdout=log, stderr=log)
        try:
            until("the S3 server", 120, lambda: self.request("PUT") is not None)
            until("the first volume", 120, lambda: self.request("PUT", "bystander", b"untouched") is not None)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        kill(self.process)

    def request(self, method: str, key: str = "", body: bytes = b"", **parameters: str) -> bytes:
        """Sends a request with AWS's signature of version 4, and returns the body of a successful reply."""
        path = quote(f"/{BUCKET}/{key}" if key else f"/{BUCKET}")
        pairs = sorted((name.replace("_", "-"), quote(value, safe="")) for name, value in parameters.items())
        query = "&".join(f"{name}={value}" for name, value in pairs)
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
        headers = {"host": f"127.0.0.1:{self.port}", "x-amz-content-sha256": digest, "x-amz-date": now}
        signed, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
        canonical = [method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", signed, digest]
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(chr(10).join(canonical).encode()).hexdigest()}"
        signature = f"AWS4{SECRET}".encode()
        for part in (*scope.split("/"), text):
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={KEY}/{scope}, SignedHeaders={signed}, Signature={signature.hex()}"
        )
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)
        try:
            connection.request(method, f"{path}?{query}" if query else path, body, headers)
            reply = connection.getresponse()
            if reply.status >= 300:
                raise Failed(f"{method} {path}: {reply.status} {reply.read()!r}")
            return reply.read()
        finally:
            connection.close()

    def names(self, folder: str) -> list[str]:
        """Returns the keys below a folder, relative to it. It must have fewer than a thousand."""
        listing = ElementTree.fromstring(self.request("GET", list_type="2", prefix=f"{folder}/"))
        keys = [str(key.text) for key in listing.iterfind("{*}Contents/{*}Key")]
        return sorted(key.removeprefix(f"{folder}/") for key in keys if not key.endswith("/"))

    def objects(self, folder: str) -> dict[str, bytes]:
        return {name: self.request("GET", f"{folder}/{name}") for name in self.names(folder)}

    def upload(self, directory: Path, folder: str) -> None:
        for file in directory.rglob("*"):
            if file.is_file():
                self.request("PUT", f"{folder}/{file.relative_to(directory)}", file.read_bytes())
