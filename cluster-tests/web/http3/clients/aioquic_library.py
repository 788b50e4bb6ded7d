"""aioquic. It ignores GOAWAY, so each round has a connection of its own."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from aioquic.asyncio import QuicConnectionProtocol, connect
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.events import ConnectionTerminated, StreamReset

from ...http2.progress import content
from .curl_command import SIZES

HOST = "app.example.org"


class Client(QuicConnectionProtocol):  # type: ignore[misc]
    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.http = H3Connection(self._quic)
        self.open: dict[int, tuple[bytearray, asyncio.Future[bytes]]] = {}

    def quic_event_received(self, event: Any) -> None:
        if isinstance(event, ConnectionTerminated | StreamReset):
            for _, response in self.open.values():
                response.set_exception(ConnectionError(event))
            self.open.clear()
        for part in self.http.handle_event(event):
            body, response = self.open[part.stream_id]
            if isinstance(part, DataReceived):
                body += part.data
            if part.stream_ended:
                response.set_result(bytes(body))
                del self.open[part.stream_id]

    async def request(self, path: str, upload: bytes | None = None) -> bytes:
        stream, response = self._quic.get_next_available_stream_id(), asyncio.Future[bytes]()
        self.open[stream] = (bytearray(), response)
        fields = {":method": "GET" if upload is None else "POST", ":scheme": "https", ":authority": HOST, ":path": path}
        if upload is not None:
            fields["content-length"] = str(len(upload))
        self.http.send_headers(stream, [(name.encode(), value.encode()) for name, value in fields.items()], not upload)
        if upload:
            self.http.send_data(stream, upload, True)
        self.transmit()
        return await response


@asynccontextmanager
async def connection() -> AsyncIterator[Client]:
    # Its verifier refuses the machine's CA, which has no key usage.
    configuration = QuicConfiguration(alpn_protocols=["h3"], verify_mode=ssl.CERT_NONE)
    async with connect(HOST, 443, configuration=configuration, create_protocol=Client) as client:
        yield client


async def run_round() -> bool:
    async with connection() as client:
        downloads = [client.request(f"/data?{size}") for size in SIZES]
        uploads = [client.request("/echo", content(size)) for size in SIZES]
        order, *bodies = await asyncio.gather(client.request("/round"), *downloads, *uploads)
    assert bodies == [content(size) for size in SIZES * 2], "wrong content"
    return bool(order == b"next")


async def main() -> None:
    async with connection() as client:
        held = asyncio.create_task(client.request("/held", content(600_000)))
        while await run_round():
            pass
        assert await held == content(600_000)


if __name__ == "__main__":
    asyncio.run(main())
