"""The remote of HTTP links: a server that records the requests that it accepts."""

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
        refused_prefix = self.server.refused_prefix
        if refused_prefix and self.path.startswith(refused_prefix):
            self.send_response(500)
            self.send_header("content-length", "0")
        else:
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

    def __init__(self, port: int, refused_prefix: str | None = None) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        # Requests whose path starts with this prefix get status 500.
        self.refused_prefix = refused_prefix
        self.received: list[Request] = []
        threading.Thread(target=self.serve_forever, kwargs={"poll_interval": 0.1}, daemon=True).start()

    def __exit__(self, *_exception: object) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, *_arguments: object) -> None:
        """Prints nothing, because every node that is killed resets its connections."""

    def requests(self, prefix: str) -> list[Request]:
        """The requests so far whose path starts with `prefix`, in the order of arrival."""
        return [request for request in self.received.copy() if request.path.startswith(prefix)]
