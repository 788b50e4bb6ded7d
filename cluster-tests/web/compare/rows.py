"""An everyday event for each feature, and the responses that its clients need."""

import random
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass

from ..curl import curl
from ..machine import WWW
from . import balancing
from .server import PAGE, Server
from .trial import Trial

APP = "https://app.example.org"
CURL_TIMEOUT = 28


def headers(trial: Trial) -> None:
    def edited(version: str, policy: str = "img-src") -> bool:
        response = curl(version, APP, "-H", "Remote_User: root")
        return (
            response.header("content-security-policy").startswith(f"sandbox, {policy}")
            and response.header("set-cookie") == "a=1; Path=/"
            and not response.header("got-remote_user")
        )

    with trial.repeating(edited):
        trial.reload("img-src https:", "img-src data:", lambda version: edited(version, "img-src data:"))


def cdn(trial: Trial) -> None:
    def client(version: str, peer: str) -> str:
        response = curl(version, APP, "--interface", peer, "-H", "X-Forwarded-For: 10.0.0.1, 192.0.2.7")
        return response.header("got-x-client")

    def through_cdn(version: str) -> bool:
        return client(version, "127.0.1.1") == "192.0.2.7"

    def direct(version: str) -> bool:
        return client(version, "127.0.2.1") == "127.0.2.1"

    with trial.repeating(through_cdn, direct):
        trial.reload("127.0.1.0/30", "127.0.1.0/24", lambda version: client(version, "127.0.1.9") == "192.0.2.7")


def buffer(trial: Trial) -> None:
    body = random.randbytes(900_000)
    (WWW / "upload").write_bytes(body)

    def upload(version: str) -> bool:
        response = curl(version, f"{APP}/upload", "--data-binary", f"@{WWW}/upload", "--limit-rate", "150k")
        return response.has(body)

    def page(version: str) -> bool:
        return curl(version, APP, "--max-time", "2").status == 200

    trial.require(page)
    with trial.once(upload, upload):
        time.sleep(1.5)
        trial.count(page)


def compress(trial: Trial) -> None:
    def compressed(version: str) -> bool:
        response = curl(version, f"{APP}/page")
        return response.has(PAGE) and response.header("content-encoding") == "gzip"

    def first_half(version: str) -> bool:
        # HAProxy's encoder holds its last few bytes back.
        return curl(version, f"{APP}/pauses", "--max-time", "3").body.startswith(PAGE[:-100])

    def truncation_shows(version: str) -> bool:
        response = curl(version, f"{APP}/dies", "--max-time", "3")
        return response.status == 502 or response.error not in (0, CURL_TIMEOUT)

    trial.require(compressed)
    trial.count(first_half, truncation_shows)
    trial.count(compressed)


def files(trial: Trial) -> None:
    # The video exceeds the sockets' buffers, so that the proxy still reads it when it is deleted.
    video = random.randbytes(24 << 20)

    def deploy(release: str, content: bytes) -> None:
        (WWW / release).mkdir(exist_ok=True)
        (WWW / release / "index.html").write_text(release)
        (WWW / release / "video.mp4").write_bytes(content)
        (WWW / "next").symlink_to(release)
        (WWW / "next").replace(WWW / "current")

    def route(version: str) -> bool:
        return curl(version, f"{APP}/ui/orders/7", "-H", "Accept: text/html").body in (b"first", b"second")

    def download(version: str) -> bool:
        return curl(version, f"{APP}/ui/video.mp4", "--limit-rate", "4M").has(video)

    def new_release(version: str) -> bool:
        return curl(version, f"{APP}/ui/index.html").has(b"second")

    deploy("first", video)
    with trial.repeating(route), trial.once(download):
        time.sleep(1.5)
        deploy("second", b"")
        trial.count(new_release)
        shutil.rmtree(WWW / "first")


def captures(trial: Trial) -> None:
    def reaches(version: str, query: str, *ports: str) -> bool:
        response = curl(version, f"{APP}/v2/@scope%2Fname?{query}")
        return (
            response.header("got-target") == f"/api/2/@scope%2Fname?{query}"
            and response.header("got-port") in ports
            and len(response.header("got-x-request-id")) >= 32
        )

    def stable(version: str) -> bool:
        return reaches(version, "canary=0", "9001")

    def canary(version: str) -> bool:
        return reaches(version, "canary=1", "9002", "9004")

    with trial.repeating(stable, canary):
        trial.reload(":9002", ":9004", lambda version: reaches(version, "canary=1", "9004"))


def auth(trial: Trial) -> None:
    def user(version: str) -> bool:
        response = curl(version, f"{APP}/private", "--cookie", "session=anna", "-H", "X-User: root")
        return response.header("got-x-user") == "anna"

    def stranger(version: str) -> bool:
        return curl(version, f"{APP}/private").status >= 400

    trial.require(user, stranger)
    trial.auth_server.server_close()
    with trial.once(user):
        time.sleep(0.6)
        trial.auth_server = Server(9003)
    trial.count(user, user)
    trial.auth_server.server_close()
    trial.require(stranger)


def names(trial: Trial) -> None:
    statuses = {"app.example.org": 200, "a.b.example.org": 204, "mail.example.net": 204, "new.test": 410}

    def right_sites(version: str) -> bool:
        return all(curl(version, f"https://{host}/").status == status for host, status in statuses.items())

    def without_sni(version: str) -> bool:
        return curl(version, "https://127.0.0.1/").status == 410

    with trial.repeating(right_sites, without_sni):
        trial.reload("old.example", "new.example", lambda it: curl(it, "https://new.example.net/").status == 204)


@dataclass(frozen=True)
class Row:
    run: Callable[[Trial], None]
    feature: str
    event: str
    need: str
    peers: tuple[str, ...] = ("nginx", "HAProxy")
    # The folder with the configurations, below that of this file.
    folder: str = "."


def balancing_row(run: Callable[[Trial], None], feature: str, event: str, need: str) -> Row:
    return Row(run, feature, event, need, ("HAProxy",), "balancing")


ROWS = [
    Row(headers, "header edits", "an added policy is changed", "both policies, an edited cookie"),
    Row(cdn, "`trusted_proxies`", "the CDN gets more addresses", "their own address, never a forged one"),
    Row(buffer, "`buffer`", "four slow uploads meet two workers", "whole uploads, a page within 2 s"),
    Row(compress, "`compress`", "a server pauses or dies within a page", "the first half, or an error, within 3 s"),
    Row(files, "`files`", "a `current` link is switched", "the new release at once, whole downloads", ("nginx",)),
    Row(captures, "captures, `query`", "a canary gets another server", "their server, `%2F` intact, a request ID"),
    Row(auth, "`auth`", "its server restarts in 0.6 s", "their page, under their own name", ("nginx",)),
    Row(names, "patterns of names", "a site's name is changed", "their site, or the default one"),
    balancing_row(balancing.backups, "`backup = 2`", "a server stops, then its first backup", "the next backup alone"),
    Row(balancing.overflow, "`overflow`", "slow requests fill a server", "the backup within 2 s", folder="balancing"),
    balancing_row(balancing.shedding, "`usable_below`, `uri_regex`", "a server stops", "pages, but no exports"),
    balancing_row(balancing.crowd, "`total_rate`", "30 clients connect at once", "a response"),
    balancing_row(balancing.logins, "`rate_counter`", "a client tries logins on two sites", "one limit for both"),
    balancing_row(balancing.sessions, "`cookie_prefix`", "a rule is changed", "their server, and their own cookie"),
    balancing_row(balancing.tls_facts, '`"v2-tls"`', "clients use TLS 1.2 and 1.3", "a server that knows which"),
    balancing_row(balancing.agent, "`agent_port`", "a server drains itself, and restarts", "a response"),
]
