"""Reads the log that Chromium writes with --log-net-log."""

import json
from pathlib import Path


def failures_after_sending(log: Path, origin: str) -> list[str]:
    """The requests to `origin` that were sent and have failed, without those that the page has cancelled."""
    # The file lacks its end if Chromium was killed, but each event has a line of its own.
    first, *lines = log.read_text().splitlines()
    constants = json.loads(first.rstrip(",") + "}")["constants"]
    types = {number: name for name, number in constants["logEventTypes"].items()}
    errors = {number: name for name, number in constants["netError"].items()}
    urls: dict[int, str] = {}
    sent: set[int] = set()
    failures = []
    for line in lines:
        if not (line.startswith("{") and line.endswith("},")):
            continue
        event = json.loads(line.rstrip(","))
        request, kind, parameters = event["source"]["id"], types[event["type"]], event.get("params", {})
        if kind == "HTTP_TRANSACTION_SEND_REQUEST":
            sent.add(request)
        elif kind == "REQUEST_ALIVE" and parameters.get("url", "").startswith(origin):
            urls[request] = parameters["url"]
        elif kind == "REQUEST_ALIVE" and request in urls and request in sent:
            error = errors.get(parameters.get("net_error"))
            if error not in (None, "ERR_ABORTED"):
                failures.append(f"{urls[request]}: {error}")
    assert sent & urls.keys(), f"{log} has no request"
    return failures
