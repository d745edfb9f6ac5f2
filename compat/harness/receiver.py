"""The remote of HTTP links: a server that accepts and records every request."""

import http.server
import threading
from email.message import Message
from typing import NamedTuple


class Request(NamedTuple):
    path: str
    headers: Message
    body: bytes


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: "Receiver"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        self.server.received.append(Request(self.path, self.headers, body))
        self.send_response(204)
        self.end_headers()

    def do_PUT(self) -> None:
        self.do_POST()

    def log_message(self, *_arguments: object) -> None:
        pass


class Receiver(http.server.ThreadingHTTPServer):
    """Serves a loopback port until the end of the `with` block."""

    request_queue_size = 128

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.received: list[Request] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_exception: object) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, *_arguments: object) -> None:
        """Prints nothing, because every node that is killed resets its connections."""

    def requests(self, prefix: str) -> list[Request]:
        """The requests so far whose path starts with `prefix`, in the order of arrival."""
        return [request for request in self.received.copy() if request.path.startswith(prefix)]
