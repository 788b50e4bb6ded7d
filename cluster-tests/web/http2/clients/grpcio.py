"""gRPC's own library, with each kind of call."""

import itertools
import queue
from pathlib import Path

import grpc

from ..progress import content
from . import URL

MESSAGES = [content(size) for size in (0, 1, 16_384, 65_537, 400_000)]


def run_round(channel: grpc.Channel) -> None:
    upload = channel.stream_unary("/grpc/ignored").future(itertools.repeat(content(20_000)))
    download = channel.unary_stream("/grpc/endless")(b"")
    echoes = [channel.unary_unary("/grpc/echo").future(message) for message in MESSAGES]
    data = channel.unary_stream("/grpc/data")(b" ".join(b"%d" % len(message) for message in MESSAGES))
    joined = channel.stream_unary("/grpc/join").future(iter(MESSAGES))
    next(download)
    assert upload.cancel() and download.cancel(), "a call has ended before its cancellation"
    assert [echo.result() for echo in echoes] == MESSAGES
    assert list(data) == MESSAGES
    assert joined.result() == b"".join(MESSAGES)
    # An error comes alone, or in the trailers after a message.
    for message in b"", b"partial":
        failing = channel.unary_stream("/grpc/fail")(message)
        if message:
            assert next(failing) == message
        assert (failing.code(), failing.details()) == (grpc.StatusCode.NOT_FOUND, "no such thing"), failing


def main() -> None:
    credentials = grpc.ssl_channel_credentials(Path("ca.pem").read_bytes())
    with grpc.secure_channel(URL.removeprefix("https://"), credentials) as channel:
        outgoing: queue.Queue[bytes] = queue.Queue()
        held = channel.stream_stream("/grpc/held")(iter(outgoing.get, b""))
        while channel.unary_unary("/grpc/round")(b"") == b"next":
            outgoing.put(content(50_000))
            run_round(channel)
            assert next(held) == content(50_000)
        outgoing.put(b"")
        assert list(held) == []


if __name__ == "__main__":
    main()
