"""Prepares each client, and returns its command.

Each opens its connection with /round, and starts /held. Then it repeats a round of concurrent downloads, uploads and
cancellations until /round stops it. It compares every byte, and fails at the first error.
"""

import shutil
import sys
from pathlib import Path

from ...machine import WWW, Machine

URL = "https://app.example.org"
NET_LOG = WWW / "chromium.net.json"
SOURCES = Path(__file__).parent
# Firefox would consider a machine with only a loopback interface offline.
FIREFOX_PREFERENCES = """
user_pref("network.manage-offline-status", false);
user_pref("network.captive-portal-service.enabled", false);
user_pref("network.connectivity-service.enabled", false);
user_pref("datareporting.policy.dataSubmissionEnabled", false);
"""


def chromium(_: Machine) -> list[str]:
    # Without a debugging port, a headless Chromium may exit once the page has loaded.
    options = "--headless --remote-debugging-port=0 --no-sandbox --disable-gpu --disable-background-networking"
    # A script learns only "Failed to fetch". The cause is in this log.
    options += f" --log-net-log={NET_LOG}"
    return ["chromium", *options.split(), "--ignore-certificate-errors", URL]


def firefox(machine: Machine) -> list[str]:
    machine.write("firefox/user.js", FIREFOX_PREFERENCES)
    machine.run("certutil -d firefox -N --empty-password")
    machine.run("certutil -d firefox -A -n ca -t C,, -i ca.pem")
    return ["firefox-esr", "--headless", "--profile", str(WWW / "firefox"), URL]


def go(machine: Machine) -> list[str]:
    shutil.copy(SOURCES / "client.go", WWW)
    machine.run("go build -o go-client client.go")
    return ["env", "SSL_CERT_FILE=ca.pem", "./go-client", URL]


def java(machine: Machine) -> list[str]:
    machine.run("keytool -importcert -noprompt -file ca.pem -keystore ca.p12 -storepass public")
    trust = ["-Djavax.net.ssl.trustStore=ca.p12", "-Djavax.net.ssl.trustStorePassword=public"]
    return ["java", *trust, str(SOURCES / "Client.java"), URL]


def curl(_: Machine) -> list[str]:
    return python("libcurl")


def grpc(_: Machine) -> list[str]:
    return python("grpcio")


def python(module: str) -> list[str]:
    return ["env", f"PYTHONPATH={SOURCES.parents[2]}", sys.executable, "-B", "-m", f"{__name__}.{module}"]


CLIENTS = {client.__name__: client for client in (curl, go, java, grpc, chromium, firefox)}
