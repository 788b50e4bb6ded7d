"""A gRPC server and its clients, for http2.rs. Messages are plain bytes, so no .proto file is needed."""

import queue
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

ADDRESS = "192.0.2.100:443"
TIMEOUT = 60
SERVING = b"\x08\x01"


def serve(name: str) -> None:
    def fail(_: bytes, context: grpc.ServicerContext) -> None:
        context.abort(grpc.StatusCode.NOT_FOUND, "no such thing")

    methods = {
        "Name": grpc.unary_unary_rpc_method_handler(lambda *_: name.encode()),
        "Fail": grpc.unary_unary_rpc_method_handler(fail),
        "Echo": grpc.stream_stream_rpc_method_handler(lambda messages, _: messages),
    }
    health = {"Check": grpc.unary_unary_rpc_method_handler(lambda *_: SERVING)}
    server = grpc.server(ThreadPoolExecutor(8))
    server.add_generic_rpc_handlers(
        [
            grpc.method_handlers_generic_handler("test", methods),
            grpc.method_handlers_generic_handler("grpc.health.v1.Health", health),
        ]
    )
    server.add_insecure_port("0.0.0.0:50051")
    server.start()
    server.wait_for_termination()


def connect() -> grpc.Channel:
    credentials = grpc.ssl_channel_credentials(Path("crt").read_bytes())
    options = [("grpc.ssl_target_name_override", "api.test"), ("grpc.enable_http_proxy", 0)]
    return grpc.secure_channel(ADDRESS, credentials, options)


def unary(channel: grpc.Channel, method: str) -> str:
    try:
        return str(channel.unary_unary(f"/test/{method}")(b"", timeout=TIMEOUT).decode())
    except grpc.RpcError as error:
        return f"{error.code().name} {error.details()}"


def kinds(channel: grpc.Channel) -> None:
    """Makes each kind of call over one connection."""
    echo = channel.stream_stream("/test/Echo")
    names = set()
    deadline = time.monotonic() + TIMEOUT
    while len(names) < 2 and time.monotonic() < deadline:
        names.add(unary(channel, "Name"))
    print(*sorted(names))
    print(sum(1 for _ in echo(iter([b"m"] * 1000), timeout=TIMEOUT)), "messages")
    print(sum(map(len, echo(iter([bytes(1_000_000)] * 3), timeout=TIMEOUT))), "bytes")
    print(unary(channel, "Fail"))
    print(unary(channel, "Unknown").split()[0])


def local_addresses() -> set[str]:
    listed = subprocess.check_output(["ss", "-Htn", "state", "established", "dst", ADDRESS], text=True)
    return {line.split()[2] for line in listed.splitlines()}


def steady(channel: grpc.Channel) -> None:
    """Keeps one stream and makes calls until the file `stop` exists. Reports each new connection, and fails with any call."""
    outgoing: queue.Queue[bytes] = queue.Queue()
    echoes: Iterator[bytes] = channel.stream_stream("/test/Echo")(iter(outgoing.get, b""))
    seen: set[str] = set()
    while not Path("stop").exists():
        outgoing.put(b"ping")
        assert next(echoes) == b"ping"
        name = unary(channel, "Name")
        assert name.startswith("backend"), name
        for address in local_addresses() - seen:
            seen.add(address)
            print("connected from", address, flush=True)
        time.sleep(0.02)
    outgoing.put(b"")
    assert list(echoes) == []


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(sys.argv[2])
    elif sys.argv[1] == "one":
        print(unary(connect(), "Name"))
    else:
        {"kinds": kinds, "steady": steady}[sys.argv[1]](connect())
