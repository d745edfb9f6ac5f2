"""The base of publishers and subscribers: a persistent session that reconnects to any node of its cluster."""

import contextlib
import itertools
import threading
import traceback

from harness import packets
from harness.client import Client
from harness.nodes import Ports
from upgrade.layout import NODES_OF

# Seconds between two attempts to connect.
RECONNECT_PAUSE = 0.2
# Seconds after which a client that waits for a packet looks whether it should disconnect.
TICK = 0.2


class Session:
    """A client in its own thread. It never gives up on a silent node, so the machine's speed causes no reconnects."""

    def __init__(self, ports: Ports, cluster: str, first_node: str, name: str, version: int) -> None:
        self.cluster = cluster
        self.name = name
        self.version = version
        # Violations of the protocol or of the session's persistence.
        self.faults: list[str] = []
        # The nodes that the client leaves and does not try.
        self.avoided: frozenset[str] = frozenset()
        self.node = first_node
        self._ports = ports
        self._has_session = False
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()

    def _serve(self, client: Client) -> None:
        """Uses one connection until it raises `OSError` or `EOFError`."""
        raise NotImplementedError

    def _next_packet(self, client: Client) -> tuple[int, bytes]:
        """The first byte and the body of the next packet. Raises `EOFError` if either side ends the connection."""
        while not self._stopped.is_set() and self.node not in self.avoided:
            with contextlib.suppress(TimeoutError):
                header, body = client.read_packet(TICK)
                if header == packets.DISCONNECT:
                    break
                return header, body
        raise EOFError

    def _run(self) -> None:
        nodes = NODES_OF[self.cluster]
        try:
            for node in itertools.islice(itertools.cycle(nodes), nodes.index(self.node), None):
                if node not in self.avoided:
                    self.node = node
                    with contextlib.suppress(OSError, EOFError):
                        self._connect_and_serve()
                if self._stopped.wait(RECONNECT_PAUSE):
                    return
        except Exception:
            self.faults.append(traceback.format_exc())

    def _connect_and_serve(self) -> None:
        with contextlib.closing(Client(self._ports.mqtt(self.node), self.name, version=self.version)) as client:
            if client.connack_code != 0:
                return
            if self._has_session and not client.session_present:
                self.faults.append(f"{self.node} had no session")
            self._has_session = True
            self._serve(client)
