#!/usr/bin/env python3
"""Runs the scripts of examples/cloud-address with the real `hcloud` and `aws` against mocks of their APIs.

`make cloud-check` starts it in an empty network namespace, so that no request can reach a real cloud.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import unittest
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

RECIPES = Path(__file__).resolve().parents[2] / "examples/cloud-address"
ADDRESSES = ["10.0.0.100", "10.0.0.101"]
INTERFACE = "eni-0123456789abcdef"


@dataclass
class Cloud:
    """Machines 1 and 2 are the nodes. An assignment takes effect at the second poll."""

    assignee: int | None = 1
    requested: int | None = None
    polls_left: int = 0
    accepts_token: bool = True
    permits_changes: bool = True
    action_fails: bool = False
    reassigns: bool = True
    address_count: int = len(ADDRESSES)

    def request(self, machine: int | None) -> None:
        self.requested = machine
        self.polls_left = 2

    def poll(self) -> None:
        if self.polls_left == 1 and not self.action_fails:
            self.assignee = self.requested
        self.polls_left = max(self.polls_left - 1, 0)

    def hetzner(self, path: str, authorization: str, body: str) -> tuple[int, str]:
        def error(status: int, code: str) -> tuple[int, str]:
            return status, json.dumps({"error": {"code": code, "message": "refused"}})

        if authorization != "Bearer YOUR_TOKEN" or not self.accepts_token:
            return error(401, "unauthorized")
        if path == "/floating_ips/4711":
            server = self.assignee and 100 + self.assignee
            return 200, json.dumps({"floating_ip": {"id": 4711, "type": "ipv4", "ip": ADDRESSES[0], "server": server}})
        if path in ("/servers/101", "/servers/102"):
            return 200, json.dumps({"server": {"id": int(path[-3:])}})
        if path.startswith("/floating_ips/4711/actions/"):
            assigns = path.endswith("/assign")
            if not self.permits_changes:
                return error(403, "forbidden")
            if assigns and self.assignee and not self.reassigns:
                return error(422, "floating_ip_assigned")
            self.request(json.loads(body)["server"] - 100 if assigns else None)
            return 201, json.dumps({"action": {"id": 7, "status": "running"}})
        if path.startswith("/actions"):
            self.poll()
            action: dict[str, object] = {"id": 7, "status": "running" if self.polls_left else "success"}
            if self.action_fails:
                action.update(status="error", error={"code": "action_failed", "message": "failed"})
            return 200, json.dumps({"action": action, "actions": [action]})
        return error(404, "not_found")

    def aws(self, authorization: str, body: str) -> tuple[int, str]:
        def error(status: int, code: str) -> tuple[int, str]:
            return status, f"<Response><Errors><Error><Code>{code}</Code></Error></Errors></Response>"

        form = dict(parse_qsl(body))
        if "Credential=YOUR_KEY_ID/" not in authorization or not self.accepts_token:
            return error(401, "AuthFailure")
        if form["Action"] == "AssignPrivateIpAddresses":
            addresses = [value for key, value in form.items() if key.startswith("PrivateIpAddress.")]
            if not self.permits_changes:
                return error(403, "UnauthorizedOperation")
            if form.get("AllowReassignment") != "true" or addresses != ADDRESSES:
                return error(400, "InvalidParameterValue")
            self.request(int(form["NetworkInterfaceId"].removeprefix(INTERFACE)))
            return 200, "<AssignPrivateIpAddressesResponse/>"
        if form["Filter.1.Name"] != "addresses.private-ip-address" or form["Filter.1.Value.1"] not in ADDRESSES:
            return error(400, "InvalidParameterValue")
        self.poll()
        present = ADDRESSES[-self.address_count :]
        items = "".join(f"<item><privateIpAddress>{address}</privateIpAddress></item>" for address in present)
        # Machine 9 has the same addresses in another VPC.
        interfaces = "".join(
            f"<item><networkInterfaceId>{INTERFACE}{machine}</networkInterfaceId>"
            f"<privateIpAddressesSet>{items}</privateIpAddressesSet></item>"
            for machine in (9, self.assignee)
            if machine
        )
        tag = "DescribeNetworkInterfacesResponse"
        return 200, f"<{tag}><networkInterfaceSet>{interfaces}</networkInterfaceSet></{tag}>"


class Api(BaseHTTPRequestHandler):
    cloud = Cloud()

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        authorization = self.headers.get("Authorization", "")
        is_aws = self.path == "/"
        if is_aws:
            status, text = self.cloud.aws(authorization, body)
        else:
            status, text = self.cloud.hetzner(self.path, authorization, body)
        self.send_response(status)
        self.send_header("Content-Type", "text/xml" if is_aws else "application/json")
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_POST

    def log_message(self, format: str, *args: object) -> None:
        pass


def run(provider: str, verb: str, cloud: Cloud, node: str = "lb2") -> subprocess.CompletedProcess[str]:
    """Uses the settings of the README, as an editor on Windows saves them."""
    Api.cloud = cloud
    printed = (RECIPES / "README.md").read_text().split(f"## {provider}\n\n```sh\n")[1].split("```")[0]
    with tempfile.TemporaryDirectory() as folder:
        settings = Path(folder, "cloud.conf")
        text = re.sub("ENDPOINT=.*", "ENDPOINT=http://127.0.0.1:8080", printed)
        settings.write_text(text, encoding="utf-8-sig", newline="\r\n")
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": folder,
            "CYGNET_EVENT_NODE": node,
            "CYGNET_EVENT_ADDRESSES": " ".join(ADDRESSES),
        }
        command = ["sh", str(RECIPES / f"{provider.lower()}.sh"), verb, str(settings)]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)


class Recipes(unittest.TestCase):
    def test_assign_waits_for_the_result_and_is_idempotent(self) -> None:
        for provider, cloud in [("AWS", Cloud()), ("Hetzner", Cloud()), ("Hetzner", Cloud(reassigns=False))]:
            for _ in range(2):
                done = run(provider, "assign", cloud)
                self.assertEqual((done.returncode, cloud.assignee), (0, 2), done)

    def test_find_prints_a_node_or_none(self) -> None:
        for provider in ("AWS", "Hetzner"):
            for assignee, expected in [(1, "lb1\n"), (3, "none\n"), (None, "none\n")]:
                done = run(provider, "find", Cloud(assignee))
                self.assertEqual((done.returncode, done.stdout), (0, expected), done)
        self.assertEqual(run("AWS", "find", Cloud(address_count=1)).stdout, "none\n")

    def test_a_failure_names_its_cause_and_no_node(self) -> None:
        for provider, verb, cloud, node, cause in [
            ("AWS", "find", Cloud(accepts_token=False), "lb2", "AuthFailure"),
            ("AWS", "assign", Cloud(permits_changes=False), "lb2", "UnauthorizedOperation"),
            ("AWS", "find", Cloud(), "lb3", "lacks lb3"),
            ("Hetzner", "find", Cloud(accepts_token=False), "lb2", "unauthorized"),
            ("Hetzner", "assign", Cloud(permits_changes=False), "lb2", "forbidden"),
            ("Hetzner", "assign", Cloud(action_fails=True), "lb2", "action_failed"),
            ("Hetzner", "find", Cloud(), "lb3", "lacks lb3"),
        ]:
            done = run(provider, verb, cloud, node)
            self.assertNotEqual(done.returncode, 0, done)
            self.assertEqual((done.stdout, cloud.assignee), ("", 1), done)
            self.assertIn(cause, done.stderr)


if __name__ == "__main__":
    if subprocess.check_output(["ip", "-oneline", "address"]):
        sys.exit("this needs an empty network namespace: run `make cloud-check`")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    threading.Thread(target=HTTPServer(("127.0.0.1", 8080), Api).serve_forever, daemon=True).start()
    unittest.main()
