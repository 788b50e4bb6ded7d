"""The application and the authentication server behind the proxies."""

import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PAGE = b"".join(b"<p>%d" % row for row in range(2000))
# Like gunicorn's workers, each is taken while it reads a body.
WORKERS = threading.Semaphore(2)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/verify":
            self.respond(200 if self.headers["Cookie"] == "session=anna" else 401, b"", {"X-User": "anna"})
        elif self.path in ("/page", "/pauses", "/dies"):
            # Two of these pages never get their second half.
            length = len(PAGE) if self.path == "/page" else 2 * len(PAGE)
            self.respond(200, PAGE, {"Content-Type": "text/html", "Content-Length": str(length)})
            if self.path == "/pauses":
                time.sleep(5)
        else:
            with WORKERS:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {f"Got-{name}": ", ".join(self.headers.get_all(name, [])) for name in self.headers}
            headers |= {"Got-Target": self.path, "Got-Port": str(self.connection.getsockname()[1])}
            headers |= {"Content-Security-Policy": "sandbox", "Set-Cookie": "a=1; Path=/old/"}
            self.respond(200, body, headers)

    do_POST = do_GET

    def respond(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.protocol_version = "HTTP/1.1"
        self.send_response_only(status)
        for name, value in {"Content-Length": str(len(body)), "Connection": "close", **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


class Server(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()

    def handle_error(self, request: object, client_address: object) -> None:
        """Health checks and clients that time out reset their connections."""
