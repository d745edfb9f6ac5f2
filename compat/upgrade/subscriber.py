"""A subscriber that keeps the protocol's state across its connections, and records what it receives."""

from harness import packets
from harness.client import Client
from harness.nodes import NodeError, Nodes
from harness.packets import Message
from upgrade.layout import ROUTES
from upgrade.session import Session


class Subscriber(Session):
    """Subscribes at QoS 2 to all routes that end in its cluster."""

    def __init__(self, nodes: Nodes, cluster: str, first_node: str, kind: str, version: int) -> None:
        """Creates the session, which stays offline until `start`."""
        super().__init__(nodes.ports, cluster, first_node, f"{first_node}-{kind}", version)
        self.routes = [route for route in ROUTES if route.sink == cluster]
        self._payloads: dict[str, list[bytes]] = {}
        self._awaiting_pubrel: set[int] = set()

        client = nodes.connect(first_node, self.name, version=version)
        granted = client.subscribe([(route.filter, 2) for route in self.routes])
        client.disconnect()
        if granted != [2] * len(self.routes):
            raise NodeError(f"{self.name} cannot subscribe: {granted}")
        self._has_session = True

    def received(self, topic: str) -> list[bytes]:
        """The payloads that have arrived on a topic, in order."""
        return list(self._payloads.get(topic, ()))

    def _serve(self, client: Client) -> None:
        while True:
            header, body = self._next_packet(client)
            if header == packets.PUBREL:
                self._awaiting_pubrel.discard(packets.decode_u16(body))
                client.send_packet(packets.PUBCOMP, body[:2])
            elif header & 0xF0 == packets.PUBLISH:
                self._receive(client, packets.decode_publish(header, body, self.version))
            else:
                raise RuntimeError(f"unexpected packet {header:#x} {body!r}")

    def _receive(self, client: Client, message: Message) -> None:
        # Until its PUBREL, a QoS 2 message with the same identifier is the same message [MQTT-4.3.3-10].
        if message.qos != 2 or message.packet_id not in self._awaiting_pubrel:
            self._payloads.setdefault(message.topic, []).append(message.payload)
        if message.qos == 2:
            self._awaiting_pubrel.add(message.packet_id)
        if message.qos:
            header = packets.PUBREC if message.qos == 2 else packets.PUBACK
            client.send_packet(header, packets.encode_u16(message.packet_id))
