"""A publisher that keeps the protocol's state across its connections."""

import itertools
import threading

from harness import packets
from harness.client import Client
from harness.nodes import Ports
from upgrade.layout import ROUTES
from upgrade.session import Session
from upgrade.streams import Stream, Write

# Seconds in which a publisher writes at most one message to each of its streams.
ROUND = 0.4


class Publisher(Session):
    """Writes to its streams in turn. It has one message in flight, so a slow machine gets less load."""

    def __init__(self, ports: Ports, cluster: str, first_node: str, qos: int, version: int) -> None:
        super().__init__(ports, cluster, first_node, f"{first_node}-qos{qos}", version)
        # Retained writes use QoS 1, because a correction can repeat a retained value even at QoS 2.
        kinds = (False, True) if qos == 1 else (False,)
        routes = [route for route in ROUTES if route.source == cluster]
        self.streams = [Stream(route, self.name, qos, retain) for route in routes for retain in kinds]
        self.finished = threading.Event()
        self._finishing = threading.Event()
        self._turns = itertools.cycle(self.streams)
        self._packet_ids = itertools.cycle(range(1, 0x10000))
        self._unacknowledged: tuple[Stream, Write, int] | None = None
        self._unreleased: int | None = None

    def finish(self) -> None:
        """Makes the publisher complete its message in flight, set `finished` and disconnect."""
        self._finishing.set()

    def _serve(self, client: Client) -> None:
        self._complete(client, dup=True)
        while not self._finishing.wait(ROUND / len(self.streams)):
            stream = next(self._turns)
            self._unacknowledged = stream, stream.next_write(), next(self._packet_ids)
            self._complete(client, dup=False)
        client.disconnect()
        self.stop()
        self.finished.set()

    def _complete(self, client: Client, dup: bool) -> None:
        """Sends the message in flight or its PUBREL, as MQTT requires after a reconnect too. Skips a refused one."""
        if self._unacknowledged:
            stream, write, packet_id = self._unacknowledged
            client.send_publish(write.topic, write.payload, stream.qos, (), stream.retain, packet_id=packet_id, dup=dup)
            if self._await(client, packets.PUBACK if stream.qos == 1 else packets.PUBREC, packet_id) < 0x80:
                stream.acknowledged.append(write)
                self._unreleased = packet_id if stream.qos == 2 else None
            self._unacknowledged = None
        if self._unreleased:
            client.send_packet(packets.PUBREL, packets.encode_u16(self._unreleased))
            self._await(client, packets.PUBCOMP, self._unreleased)
            self._unreleased = None

    def _await(self, client: Client, expected: int, packet_id: int) -> int:
        """Returns the reason code of the acknowledgement."""
        header, body = self._next_packet(client)
        if (header, packets.decode_u16(body)) != (expected, packet_id):
            raise RuntimeError(f"expected packet {expected:#x} for {packet_id}, received {header:#x} {body!r}")
        return packets.reason_code(body)
