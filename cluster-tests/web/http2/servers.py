"""The HTTP/1.1 server and the gRPC server behind Cygnet.

/round      "next" while the client is to go on
/data?SIZE  content of that size, in chunks if the size is odd
/echo       the request's body
/held       the same, but the second half only after the upgrade
/endless    a download that the client cancels
/ignored    an upload that gets no response, and that the client cancels
"""

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
from oracle.lab import PLAIN

from .progress import Progress, content

PAGE = Path(__file__).parent / "clients/page.html"


def endless() -> Iterator[bytes]:
    while True:
        yield content(20_000)
        time.sleep(0.02)


class Server(ThreadingHTTPServer):
    request_queue_size = 64
    progress: Progress


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def handle(self) -> None:
        # A cancellation arrives as a reset.
        with suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        path, _, size = self.path.partition("?")
        if path == "/round":
            self.respond(self.server.progress.next_round(self.headers["X-Configuration"], self.headers["X-Port"]))
        elif path == "/data" and int(size) % 2:
            self.stream(iter([content(int(size))]))
        elif path == "/data":
            self.respond(content(int(size)))
        elif path == "/endless":
            with self.server.progress.track(path):
                self.stream(endless())
        else:
            self.respond(PAGE.read_bytes())

    def do_POST(self) -> None:
        if self.path == "/ignored":
            with self.server.progress.track(self.path):
                self.rfile.read()
            return
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/result":
            self.server.progress.result = body.decode()
        if self.path == "/held":
            self.stream(self.hold(body))
        else:
            self.respond(body)

    def hold(self, body: bytes) -> Iterator[bytes]:
        with self.server.progress.track(self.path):
            yield body[: len(body) // 2]
            self.server.progress.stop.wait()
            yield body[len(body) // 2 :]

    def respond(self, body: bytes) -> None:
        self.send_head("Content-Length", str(len(body)))
        self.wfile.write(body)

    def stream(self, chunks: Iterator[bytes]) -> None:
        self.send_head("Transfer-Encoding", "chunked")
        for chunk in chunks:
            self.wfile.write(b"%x\r\n%b\r\n" % (len(chunk), chunk))
        self.wfile.write(b"0\r\n\r\n")

    def send_head(self, framing: str, value: str) -> None:
        self.send_response_only(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Cache-Control", "no-store")
        self.send_header(framing, value)
        self.end_headers()


@contextmanager
def http_server(progress: Progress, address: str = "127.0.0.1") -> Iterator[None]:
    with Server((address, PLAIN), Handler) as server:
        server.progress = progress
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@contextmanager
def grpc_server(progress: Progress, address: str = "127.0.0.1") -> Iterator[None]:
    """Messages are plain bytes, so no .proto file is needed."""

    def next_round(_: bytes, context: grpc.ServicerContext) -> bytes:
        headers = dict(context.invocation_metadata())
        return progress.next_round(headers["x-configuration"], headers["x-port"])

    def track(path: str, messages: Iterator[bytes]) -> Iterator[bytes]:
        with progress.track(path):
            yield from messages

    def fail(message: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        if message:
            yield message
        context.abort(grpc.StatusCode.NOT_FOUND, "no such thing")

    methods = {
        "round": grpc.unary_unary_rpc_method_handler(next_round),
        "echo": grpc.unary_unary_rpc_method_handler(lambda message, _: message),
        "data": grpc.unary_stream_rpc_method_handler(lambda sizes, _: (content(int(size)) for size in sizes.split())),
        "join": grpc.stream_unary_rpc_method_handler(lambda messages, _: b"".join(messages)),
        "held": grpc.stream_stream_rpc_method_handler(lambda messages, _: track("/held", messages)),
        "endless": grpc.unary_stream_rpc_method_handler(lambda *_: track("/endless", endless())),
        "ignored": grpc.stream_unary_rpc_method_handler(lambda messages, _: b"".join(track("/ignored", messages))),
        "fail": grpc.unary_stream_rpc_method_handler(fail),
    }
    server = grpc.server(ThreadPoolExecutor(32), [grpc.method_handlers_generic_handler("grpc", methods)])
    server.add_insecure_port(f"{address}:{PLAIN}")
    server.start()
    try:
        yield
    finally:
        server.stop(None).wait()
