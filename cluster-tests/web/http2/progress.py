"""The servers' record of one client, by which the check decides its next step."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager


def content(size: int) -> bytes:
    """Byte i is (size + i) % 251, so a piece from another offset or stream differs. All clients have this function."""
    start = size % 251
    return (bytes(range(251)) * (size // 251 + 2))[start : start + size]


class Progress:
    def __init__(self) -> None:
        # The configuration's name and the client's port of each round, which Cygnet adds as headers.
        self.rounds: list[tuple[str, str]] = []
        # The paths of the long requests that have begun, and of those that are still open.
        self.begun: list[str] = []
        self.open: list[str] = []
        self.stop = threading.Event()
        # "ok" or an error, from a browser. The other clients have an exit code.
        self.result: str | None = None

    def next_round(self, configuration: str, port: str) -> bytes:
        self.rounds.append((configuration, port))
        # The pause keeps the cancellations below Cygnet's limit against floods.
        return b"stop" if self.stop.wait(0.07) else b"next"

    def ports(self, configuration: str) -> list[str]:
        return [port for name, port in self.rounds if name == configuration]

    @contextmanager
    def track(self, path: str) -> Iterator[None]:
        self.begun.append(path)
        self.open.append(path)
        try:
            yield
        finally:
            self.open.remove(path)
