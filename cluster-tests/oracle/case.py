"""What the generators share: the form of a case, and the values that requests and conditions draw from."""

from base64 import b64encode
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import TypeVar

from .client import NO_HOST, OFFICE, STRANGER, Request

T = TypeVar("T")

REQUESTS = 30
# Stands for the folder of the lab in a configuration.
FOLDER = "@FOLDER@"
# Each stem with the spellings that requests use. Few stems in one case make its conditions overlap.
STEMS = {
    "/admin": ["/admin", "/admin", "/ADMIN", "/%61dmin", "//admin", "/x/../admin"],
    "/api": ["/api", "/api", "/api", "/Api"],
    "/api/v1": ["/api/v1"],
    "/Staff%20Files": ["/Staff%20Files", "/Staff%20Files", "/staff%20files"],
    "/caf%C3%A9": ["/caf%C3%A9"],
    "/a.b": ["/a.b", "/a.b", "/a-b"],
    "/0": ["/0"],
}
ENDINGS = [
    *["", "", "/", "/", "/x", "/x", "x", "/x.php", "/x.PHP", "/x.php%0A"],
    *["/.git", "/.Well-known", "/.well-known/x", "/x//y"],
]
# The parts of paths that differ from a condition only in their case.
OTHER_CASE = ["ADMIN", "Api", "staff", "PHP", "Well"]
QUERIES = ["", "", "", "", "?q=select", "?f=x.php", "?debug=1", "?q=a&missing=1"]
NAMES = ["www.example.org", "shop.example.org", "a.apps.example.org"]
HOSTS = [
    *NAMES * 4,
    "other.example.net",
    "a.b.apps.example.org",
    "WWW.example.org",
    "www.example.org:8443",
    "shop.example.org:80",
    "shop.example.org.",
    NO_HOST,
]
METHODS = [*["GET"] * 8, "POST", "POST", "DELETE", "OPTIONS", "PROPFIND", "XPOST"]
HEADERS = [
    *(f"X-Role: {value}" for value in ("admin", "admin", "Admin", "guest, admin", "administrator", "0", "")),
    *(f"Cookie: {value}" for value in ("id=1", "a=b; id=1", "a=b, id=1", "ID=1", "id=12")),
    'X-Role: "a, admin, b"',
    "X-Role: guest\r\nX-Role: admin",
    'Cookie: a="; id=1;"',
    "User-Agent: A BadBot/1 (KHTML, like Gecko)",
    "X-Forwarded-For: 192.0.2.7",
    "X-Auth-User: root",
    "X_Token: 1",
    "X.Token: 1",
    f"X-Forwarded-For: 192.0.2.7, {OFFICE}",
    f"X-Real-IP: {OFFICE}",
    *["Accept-Encoding: gzip", "Accept: text/html"] * 3,
]
LOGINS = [f"Authorization: Basic {b64encode(it).decode()}" for it in (b"anna:secret", b"root:secret")]


@dataclass
class Case:
    configuration: str
    address: str
    requests: list[Request]
    files: dict[str, str] = field(default_factory=dict)


class Dice(Random):
    """The choices for one seed."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        # An address of its own keeps one case's listeners away from the next one's.
        self.address = f"127.1.{seed // 250 % 250}.{seed % 250 + 1}"
        self.stems = self.sample(list(STEMS), 2)
        # Most cases have only translatable directives, because a loss excuses differences.
        self.has_losses = self.chance(0.3)

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def pick(self, *choices: T) -> T:
        return self.choice(choices)

    def pick_or_lose(self, translatable: Sequence[str], untranslatable: Sequence[str]) -> str:
        return self.choice(untranslatable if self.has_losses and self.chance(0.2) else translatable)

    def some(self, least: int, most: int, make: Callable[[], T]) -> list[T]:
        return [make() for _ in range(self.randint(least, most))]

    def stem(self) -> str:
        return self.choice(self.stems)

    def request(self, port: int, has_tls: bool) -> Request:
        path = self.choice(STEMS[self.stem()]) + self.choice(ENDINGS) if self.chance(0.85) else "/"
        headers = {it.partition(":")[0]: it for it in self.some(0, 3, lambda: self.choice(HEADERS))}
        logins = [self.choice(LOGINS)] if self.chance(0.3) else []
        method = self.choice(METHODS)
        host = self.choice(HOSTS) or (NAMES[0] if has_tls else NO_HOST)
        return Request(
            port=port,
            target=path + self.choice(QUERIES),
            host=host,
            method=method,
            source=self.pick(OFFICE, STRANGER),
            headers=(*headers.values(), *logins),
            body_bytes=self.pick(10, 2000) if method == "POST" else 0,
            is_chunked=method == "POST" and host != NO_HOST and self.chance(0.5),
            has_tls=has_tls,
        )

    def requests(self, port: int, has_tls: bool) -> list[Request]:
        return [self.request(port, has_tls) for _ in range(REQUESTS // 2 if has_tls else REQUESTS)]


def handshakes(port: int) -> list[Request]:
    """A request for each TLS server name from each client."""
    names = [*NAMES, "a.b.apps.example.org", "other.example.net"]
    return [Request(port, host=name, source=it, has_tls=True) for name in names for it in (OFFICE, STRANGER)]


def indent(lines: Sequence[str]) -> list[str]:
    return [f"    {line}" for line in lines if line]
