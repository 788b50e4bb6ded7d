"""Uses each application with curl and git, and records the responses."""

import hashlib
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from urllib.parse import unquote, urljoin

from ..curl import Response, curl
from ..machine import HOSTS, WWW, Machine
from .servers import EMAIL, PASSWORD, UPLOAD, UPLOAD_SIZE, USER

APP, GIT, DAV, WIKI = (f"https://{host}" for host in HOSTS)
STYLE = f"{APP}/static/admin/css/base.css"
LOGIN = ("--user", f"{USER}:{PASSWORD}")
CHUNKED = ("-H", "Transfer-Encoding: chunked")
POST = ("--data-binary", f"@{UPLOAD}")
RECEIVED = f'"size": {UPLOAD_SIZE},'
# The headers that must be alike in all responses, and those that must also be in successful ones.
HEADERS = ["www-authenticate", "content-security-policy"]
CONTENT_HEADERS = ["cache-control", "content-encoding", "content-range"]
EVENT = (
    "BEGIN:VCALENDAR\nVERSION:2.0\nPRODID:test\nBEGIN:VEVENT\nUID:1\nDTSTAMP:20300101T090000Z\n"
    "DTSTART:20300101T100000Z\nSUMMARY:{}\nEND:VEVENT\nEND:VCALENDAR\n"
)


@dataclass
class Client:
    machine: Machine
    version: str
    record: dict[str, str] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)

    def expect(self, step: str, status: int, url: str, *options: str, text: str = "") -> Response:
        """Sends a request, whose response must have `status` and contain `text`."""
        response = curl(self.version, url, *options)
        if response.status != status or text.encode() not in response.body:
            self.faults.append(f"{step}: expected {status} {text}, got {response.status} {response.body[:200]!r}")
        return response

    def compare(self, step: str, status: int, url: str, *options: str, text: str = "") -> Response:
        """Like `expect`, and the response must be alike behind both proxies. Each has its own error pages."""
        response = self.expect(step, status, url, *options, text=text)
        self.record |= {f"{step}: {name}": response.header(name) for name in HEADERS}
        if location := response.header("location"):
            # Cygnet percent-encodes the variables in a query, and nginx does not.
            path, mark, query = urljoin(url, location).partition("?")
            self.record[f"{step}: location"] = path + mark + unquote(query)
        if status < 300:
            self.record |= {f"{step}: {name}": response.header(name) for name in CONTENT_HEADERS}
            self.record[f"{step}: media type"] = response.header("content-type").partition(";")[0]
            self.record[f"{step}: body"] = f"{response.body[:200]!r} {hashlib.sha256(response.body).hexdigest()}"
        return response


def django(client: Client) -> None:
    client.compare("plain HTTP", 301, "http://app.example.org/echo?a=1")
    client.compare("URL", 200, f"{APP}/echo?a=%2F&b", text=f"{APP}/echo?a=%2F&b")
    client.compare("compressed page", 200, f"{APP}/report")
    client.compare("two policies", 200, f"{APP}/policies")
    client.compare("missing page", 404, f"{APP}/missing")
    client.compare("chunked upload", 200, f"{APP}/echo", *POST, *CHUNKED, text=RECEIVED)
    client.compare("100-continue", 200, f"{APP}/echo", *POST, "-H", "Expect: 100-continue", text=RECEIVED)
    client.compare("too large", 413, f"{APP}/echo", "--data-binary", f"@{WWW}/source/large")

    outside = ("--interface", "127.0.0.9")
    client.compare("admin", 302, f"{APP}/admin/")
    client.compare("admin from outside", 403, f"{APP}/admin/login/", *outside)
    client.compare("SCRIPT_NAME", 404, f"{APP}/x/admin/login/", *outside, "-H", "SCRIPT_NAME: /x")

    etag = client.compare("file", 200, STYLE).header("etag")
    client.compare("unchanged file", 304, STYLE, "-H", f"If-None-Match: {etag}")
    client.compare("missing file", 404, f"{APP}/static/missing.js")
    client.compare("file before the application", 200, f"{APP}/robots.txt")
    client.compare("range", 206, f"{APP}/firmware.bin", "--range", "70000-300000")

    with ThreadPoolExecutor() as pool:
        slow = (f"{APP}/echo", *POST, "--limit-rate", "150k")
        uploads = [pool.submit(client.expect, "slow upload", 200, *slow, text=RECEIVED) for _ in range(3)]
        time.sleep(1)
        client.expect("page beside a slow upload for each worker", 200, f"{APP}/echo", "--max-time", "3")
        for upload in uploads:
            upload.result()


def gitea(client: Client) -> None:
    api = f"{GIT}/api/v1/repos/{USER}/notes"
    remote = f"https://{USER}:{PASSWORD}@git.example.org/{USER}/notes.git"
    repository = '{"name": "notes", "private": true, "auto_init": true}'
    client.expect("create", 201, f"{GIT}/api/v1/user/repos", *LOGIN, "--json", repository)
    client.compare("no password", 401, f"{GIT}/{USER}/notes.git/info/refs?service=git-upload-pack")
    # Debian 12's libcurl can send a part of a push twice over HTTP/2, to any proxy.
    client.machine.run(f"git -C source -c http.version=HTTP/1.1 push {remote} feature/x")
    client.machine.run(f"git -c http.version=HTTP/{client.version} clone --branch feature/x {remote} clone")
    client.record["cloned commit"] = client.machine.run("git -C clone rev-parse HEAD")
    shutil.rmtree(WWW / "clone")
    client.expect("encoded slash", 200, f"{api}/git/trees/feature%2Fx", *LOGIN, text='"large"')
    client.compare("download", 200, f"{api}/raw/large?ref=feature%2Fx", *LOGIN)
    client.compare("asset", 200, f"{GIT}/assets/img/logo.svg")
    client.compare("settings without a login", 303, f"{GIT}/user/settings")
    client.compare("delete", 204, api, *LOGIN, "-X", "DELETE")


def radicale(client: Client) -> None:
    calendar = f"{DAV}/radicale/{USER}/work/"
    first = f"{calendar}first.ics"
    second = f"{calendar}second.ics"
    put = (*LOGIN, "-X", "PUT", "-H", "Content-Type: text/calendar", "--data-binary")
    client.compare("discovery", 301, f"{DAV}/.well-known/caldav")
    client.compare("missing slash", 301, f"{DAV}/radicale")
    client.compare("web interface", 302, f"{DAV}/radicale/")
    client.compare("no password", 401, calendar, "-X", "PROPFIND")
    client.compare("create", 201, calendar, *LOGIN, "-X", "MKCALENDAR")
    client.compare("chunked PUT", 201, first, *put, EVENT.format("Lunch"), *CHUNKED)
    condition = ("-H", "If-Match: " + client.compare("GET", 200, first, *LOGIN, text="Lunch").header("etag"))
    client.compare("conditional PUT", 204, first, *put, EVENT.format("Dinner"), *condition)
    client.compare("outdated PUT", 412, first, *put, EVENT.format("Tea"), *condition)
    client.compare("MOVE", 201, first, *LOGIN, "-X", "MOVE", "-H", f"Destination: {second}")
    client.expect("list", 207, calendar, *LOGIN, "-X", "PROPFIND", "-H", "Depth: 1", text=second.removeprefix(DAV))
    client.compare("delete", 200, calendar, *LOGIN, "-X", "DELETE")


def oauth2_proxy(client: Client) -> None:
    jar = WWW / "cookies"
    jar.unlink(missing_ok=True)
    browser = ("--cookie", str(jar), "--cookie-jar", str(jar), "-H", "Accept: text/html")
    forged = ("-H", "X-Email: root@example.org")
    start = client.compare("stranger", 302, f"{WIKI}/echo?page=2", *browser, *forged).header("location")
    provider = client.expect("start", 302, urljoin(WIKI, start), *browser).header("location")
    callback = client.expect("provider", 302, provider, "--data", f"sub={EMAIL}").header("location")
    client.compare("callback", 302, callback, *browser)
    client.compare("user", 200, f"{WIKI}/echo", *browser, *forged, text=f'"X-Email": "{EMAIL}"')
    client.compare("upload", 200, f"{WIKI}/echo", *browser, *POST, text=RECEIVED)
    client.compare("redirect to the server's address", 302, f"{WIKI}/moved", *browser)
    client.compare("logout", 302, f"{WIKI}/oauth2/sign_out", *browser)
    client.compare("after the logout", 302, f"{WIKI}/echo", *browser)
