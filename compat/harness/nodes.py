"""The nodes of one archive: their ports and processes, and MQTT and REST access to them."""

import base64
import signal
import socket
import subprocess
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import processes, rest
from harness.client import Client
from harness.rest import Response, quote
from harness.waiting import TIMEOUT, poll

ADMIN_KEY = "corpus-admin:test-secret-admin"
# The file of an archive that `spanmq backup` wrote.
BACKUP = "cluster.backup"
# CONNACK codes: "server unavailable" of MQTT 3.1.1, "server unavailable" and "server busy" of MQTT 5.
BUSY_CODES = (0x03, 0x88, 0x89)


class NodeError(Exception):
    """A node cannot start, has exited or does not stop."""


@dataclass
class Ports:
    """Consecutive ports from `base` on: the MQTT ports of all nodes, their REST and cluster ports, then `others`."""

    base: int
    nodes: list[str]
    others: Sequence[str] = ()

    def mqtt(self, node: str) -> int:
        return self.base + self.nodes.index(node)

    def api(self, node: str) -> int:
        return self.mqtt(node) + len(self.nodes)

    def cluster(self, node: str) -> int:
        return self.mqtt(node) + 2 * len(self.nodes)

    def other(self, name: str) -> int:
        return self.base + 3 * len(self.nodes) + self.others.index(name)

    def all(self) -> range:
        return range(self.base, self.base + 3 * len(self.nodes) + len(self.others))


def require_free(ports: Iterable[int]) -> None:
    """Raises `NodeError` if one of the loopback ports is in use."""
    for port in ports:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", port))
            except OSError as error:
                raise NodeError(
                    f"cannot use port {port} on 127.0.0.1 ({error.strerror}). "
                    "The archives need fixed ports; is another check or recording running?"
                ) from error


class Nodes:
    """Runs nodes from the files `NAME.conf` in a folder. Leaving the `with` block kills the remaining ones."""

    def __init__(self, binary: Path, folder: Path, ports: Ports) -> None:
        self.binary = binary
        self.folder = folder
        self.ports = ports
        # Environment variables for the nodes.
        self.variables: dict[str, str] = {}
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> "Nodes":
        return self

    def __exit__(self, *_exception: object) -> None:
        self.kill(*self._running)

    def add_setting(self, name: str, line: str) -> None:
        """Appends a line to the configuration of a node."""
        with (self.folder / f"{name}.conf").open("a") as file:
            file.write(f"{line}\n")

    def is_started(self, name: str) -> bool:
        return name in self._running

    def spawn(self, name: str) -> subprocess.Popen[bytes]:
        """Starts a node without waiting for it."""
        command = [str(self.binary), "start", "--config", f"{name}.conf"]
        self._running[name] = processes.spawn(command, self.folder, self._log(name), **self.variables)
        return self._running[name]

    def start(self, *names: str) -> None:
        """Starts the nodes together and waits until all are ready."""
        for name in names:
            self.spawn(name)
        self.wait_until_ready(*names)

    def wait_until_ready(self, *names: str) -> None:
        for name in names:
            self._wait_until_ready(name)

    def stop(self, *names: str) -> None:
        """Stops the nodes with SIGTERM, one after the other."""
        for name in names:
            self.stop_together(name)

    def stop_together(self, *names: str) -> None:
        """Stops the nodes with SIGTERM, all at once."""
        for name in names:
            self._running[name].terminate()
        for name in names:
            try:
                self._running[name].wait(TIMEOUT)
            except subprocess.TimeoutExpired:
                raise NodeError(f"{name} did not stop within {TIMEOUT:.0f} s") from None
            del self._running[name]

    def kill(self, *names: str) -> None:
        """Kills the nodes with SIGKILL, all at once."""
        for name in names:
            self._running[name].send_signal(signal.SIGKILL)
        for name in names:
            processes.kill(self._running.pop(name))

    def api(
        self,
        node: str,
        path: str,
        method: str = "GET",
        body: Any = None,
        *,
        key: str = ADMIN_KEY,
        token: str | None = None,
    ) -> Response:
        """Calls a route below /api/v5. Retries after status 503, and retries a GET that received no response."""
        authorization = f"Bearer {token}" if token else rest.basic_auth(key)
        transient = (503, rest.NO_RESPONSE) if method == "GET" else (503,)
        return poll(
            lambda: self._request(node, path, authorization, method, body),
            lambda response: response.status not in transient,
        )

    def run_command(self, node: str, password: str | None, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a command of the binary against a node, as the web user `admin` or, without a password, by API key."""
        if password is None:
            key, secret = ADMIN_KEY.split(":")
            login = {"SPANMQ_API_KEY": key, "SPANMQ_API_SECRET": secret}
        else:
            login = {"SPANMQ_USER": "admin", "SPANMQ_PASSWORD": password}
        variables = login | {
            "SPANMQ_API": f"http://127.0.0.1:{self.ports.api(node)}",
            # The command must not use the contexts or the proxy of the user who runs the check.
            "XDG_CONFIG_HOME": str(self.folder),
            "NO_PROXY": "127.0.0.1",
        }
        return subprocess.run(
            [self.binary, *arguments, "--timeout", f"{TIMEOUT:.0f}s"],
            cwd=self.folder,
            env=processes.environment() | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
        )

    def connect(self, node: str, client_id: str, *, listener: str | None = None, **options: Any) -> Client:
        """Connects a client with the options of `Client`. Retries while the node is busy."""
        port = self.ports.other(f"{listener}-{node}") if listener else self.ports.mqtt(node)
        deadline = time.monotonic() + TIMEOUT
        while True:
            self._require_alive(node)
            try:
                client = Client(port, client_id, **options)
            except (EOFError, OSError):
                if time.monotonic() > deadline:
                    raise
            else:
                if client.connack_code not in BUSY_CODES or time.monotonic() > deadline:
                    return client
                client.close()
            time.sleep(0.3)

    def retained_values(self, node: str, prefix: str) -> dict[str, str]:
        """The retained payloads below `prefix`, by the rest of their topic. A failed listing has the key ""."""
        listing = self.api(node, f"/retainer/messages?limit=1000&topic={quote(prefix + '#')}")
        if listing.status != 200:
            return {"": str(listing)}
        topics = [item["topic"] for item in listing.body["data"]]
        return {topic.removeprefix(prefix): self.retained_value(node, topic) for topic in topics}

    def retained_value(self, node: str, topic: str) -> str:
        """The retained payload of a topic, or "" if it has none."""
        message = self.api(node, f"/retainer/message/{quote(topic)}")
        payload = message.body.get("payload") if message.status == 200 else None
        return base64.b64decode(payload or "").decode()

    def _log(self, node: str) -> Path:
        return self.folder / f"{node}.log"

    def _require_alive(self, node: str) -> None:
        status = self._running[node].poll()
        if status is not None:
            raise NodeError(f"{node} exited with {status}:\n{processes.log_tail(self._log(node))}")

    def _request(self, node: str, path: str, authorization: str, method: str = "GET", body: Any = None) -> Response:
        self._require_alive(node)
        return rest.request(f"http://127.0.0.1:{self.ports.api(node)}/api/v5{path}", authorization, method, body)

    def _wait_until_ready(self, node: str) -> None:
        authorization = rest.basic_auth(ADMIN_KEY)
        if not poll(lambda: self._request(node, "/readyz", authorization).status == 200, interval=0.1):
            details = self._request(node, "/readyz?verbose", authorization)
            log = processes.log_tail(self._log(node))
            raise NodeError(f"{node} is not ready after {TIMEOUT:.0f} s: {details}\n{log}")
