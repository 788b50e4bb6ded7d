"""curl's library, because the command cannot keep a connection for an unknown number of rounds."""

from collections.abc import Callable

# The import is an error for mypy only where pycurl is not installed.
# mypy: no-warn-unused-ignores
import pycurl  # type: ignore[import]

from ..progress import content
from . import URL

SIZES = [0, 1, 16_384, 65_537, 400_000]
MULTI = pycurl.CurlMulti()


def run_until(condition: Callable[[], object]) -> None:
    while not condition():
        MULTI.select(0.01)
        MULTI.perform()
        _, ended, failed = MULTI.info_read()
        assert not failed, [(handle.getinfo(pycurl.EFFECTIVE_URL), message) for handle, _, message in failed]
        for handle in ended:
            handle.has_ended = True


class Transfer:
    def __init__(self, path: str, upload: bytes | None = None) -> None:
        self.received = bytearray()
        self.handle = pycurl.Curl()
        self.handle.has_ended = False
        self.handle.setopt(pycurl.URL, URL + path)
        self.handle.setopt(pycurl.CAINFO, "ca.pem")
        self.handle.setopt(pycurl.FAILONERROR, True)
        self.handle.setopt(pycurl.PIPEWAIT, True)
        self.handle.setopt(pycurl.WRITEFUNCTION, self.received.extend)
        if upload is not None:
            self.handle.setopt(pycurl.POSTFIELDS, upload)
        MULTI.add_handle(self.handle)

    def body(self) -> bytes:
        run_until(lambda: self.handle.has_ended)
        self.close()
        return bytes(self.received)

    def close(self) -> None:
        MULTI.remove_handle(self.handle)


def run_round() -> None:
    upload = Transfer("/ignored", content(1_000_000))
    download = Transfer("/endless")
    transfers = [(size, Transfer(f"/data?{size}")) for size in SIZES]
    transfers += [(size, Transfer("/echo", content(size))) for size in SIZES]
    run_until(lambda: download.received)
    upload.close()
    download.close()
    for size, transfer in transfers:
        assert transfer.body() == content(size), f"wrong content of {size} bytes"


def main() -> None:
    Transfer("/round").body()
    held = Transfer("/held", content(600_000))
    while Transfer("/round").body() == b"next":
        run_round()
    assert held.body() == content(600_000)


if __name__ == "__main__":
    main()
