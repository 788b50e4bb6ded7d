"""Prepares each client, and returns its command. The rounds are those of `web.http2.clients`."""

import base64
import hashlib
import shutil
import subprocess
import sys
from pathlib import Path

from ...http2 import clients
from ...http2.clients import URL
from ...machine import WWW, Machine


def chromium(_: Machine) -> list[str]:
    shutil.rmtree(WWW / "chromium", ignore_errors=True)
    key = subprocess.check_output("openssl pkey -in app.pem -pubout -outform der".split(), cwd=WWW)
    options = "--headless --remote-debugging-port=0 --no-sandbox --disable-gpu --disable-background-networking"
    return [
        "chromium",
        *options.split(),
        f"--user-data-dir={WWW}/chromium",
        f"--ignore-certificate-errors-spki-list={base64.b64encode(hashlib.sha256(key).digest()).decode()}",
        # With another port, this only permits QUIC with a certificate of no public CA.
        "--origin-to-force-quic-on=app.example.org:9",
        f"{URL}/start",
    ]


def firefox(machine: Machine) -> list[str]:
    shutil.rmtree(WWW / "firefox", ignore_errors=True)
    command = clients.firefox(machine)
    own_ca = 'user_pref("network.http.http3.disable_when_third_party_roots_found", false);'
    machine.write("firefox/user.js", clients.FIREFOX_PREFERENCES + own_ca)
    return [*command[:-1], f"{URL}/start"]


def curl(_: Machine) -> list[str]:
    return python("curl_command")


def aioquic(_: Machine) -> list[str]:
    return python("aioquic_library")


def python(module: str) -> list[str]:
    return ["env", f"PYTHONPATH={Path(__file__).parents[3]}", sys.executable, "-B", "-m", f"{__name__}.{module}"]


CLIENTS = {client.__name__: client for client in (curl, aioquic, chromium, firefox)}
