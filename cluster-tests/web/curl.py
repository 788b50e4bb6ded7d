"""Requests by curl, which speaks both versions of HTTP."""

import subprocess
from dataclasses import dataclass
from email import message_from_string
from email.message import Message

VERSIONS = ["1.1", "2"]


@dataclass(frozen=True)
class Response:
    # 0 if there was no response.
    status: int
    headers: Message
    body: bytes
    # curl's exit code.
    error: int

    def header(self, name: str) -> str:
        return ", ".join(self.headers.get_all(name, []))

    def has(self, body: bytes) -> bool:
        return self.status == 200 and self.error == 0 and self.body == body


def curl(version: str, url: str, *options: str) -> Response:
    command = ["curl", "--silent", "--insecure", "--compressed", f"--http{version}", "--max-time", "30"]
    command += ["--connect-to", "::127.0.0.1:", "--dump-header", "/dev/stderr"]
    done = subprocess.run([*command, *options, url], capture_output=True)
    # Interim responses precede the last head.
    head = done.stderr.decode().strip().split("\r\n\r\n")[-1]
    status_line, _, headers = head.partition("\r\n")
    if head and url.startswith("https:") and not status_line.startswith(f"HTTP/{version} "):
        raise RuntimeError(f"{url} responds to HTTP/{version} with {status_line}")
    status = int(status_line.split()[1]) if head else 0
    return Response(status, message_from_string(headers), done.stdout, done.returncode)
