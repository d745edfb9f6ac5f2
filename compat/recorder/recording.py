"""The state of one recording, and the operations that all its steps use."""

import itertools
from collections.abc import Callable
from typing import Any, TypeVar

from harness import packets
from harness.client import Client
from harness.nodes import Nodes, Ports
from harness.packets import Properties
from harness.waiting import poll

# a1 to a3 form the cluster. b1 is the remote of its cluster link, c1 the remote of its MQTT links, s1 its site.
PORTS = Ports(27300, ["a1", "a2", "a3", "b1", "c1", "s1"])
REMOTES = ["b1", "c1", "s1"]
# The MQTT port of c1 while it must be unreachable for the links.
DETACHED_PORT = 27318
# The remote of a disabled link. Nothing listens there.
UNUSED_PORT = 27319
# 95 years in seconds, so that nothing in an archive expires.
LIFETIME = 3_000_000_000
PIPELINE_DEPTH = 16

Record = dict[str, Any]
Result = TypeVar("Result")


def require(condition: object, problem: str) -> None:
    if not condition:
        raise RuntimeError(problem)


def wait_for(name: str, ask: Callable[[], Result], accept: Callable[[Result], object] = bool) -> None:
    result = poll(ask, accept)
    require(accept(result), f"timed out waiting for {name}: {result}")


def pick(record: Record, fields: str) -> Record:
    """The part of `record` with the given space-separated fields."""
    return {field: record[field] for field in fields.split() if field in record}


def sample_properties(index: int) -> Properties:
    """Cycles through no, one and many message properties."""
    if index % 3 == 0:
        return []
    if index % 3 == 1:
        return [[packets.CONTENT_TYPE, f"application/x-{index}"]]
    return [
        [packets.CONTENT_TYPE, "a/b"],
        [packets.RESPONSE_TOPIC, "answer/ü"],
        [packets.CORRELATION_DATA, f"id-{index}"],
        [packets.USER_PROPERTY, ["a", str(index)]],
        [packets.USER_PROPERTY, ["a", "zweimal"]],
        [packets.USER_PROPERTY, ["ü", "测试"]],
    ]


def read_acknowledgements(publisher: Client, pending: set[int], max_pending: int) -> None:
    """Removes acknowledged packet identifiers from `pending` until at most `max_pending` remain."""
    while len(pending) > max_pending:
        header, body = publisher.read_packet()
        is_acknowledgement = header in (packets.PUBACK, packets.PUBREC, packets.PUBCOMP)
        require(is_acknowledgement and packets.reason_code(body) == 0, f"unexpected packet {header:#x} {body!r}")
        if header == packets.PUBREC:
            publisher.send_packet(packets.PUBREL, body[:2])
        else:
            pending.remove(packets.decode_u16(body))


class Recording:
    """A recording in progress: the running nodes, one publisher per node, and the contents of `expected.json`."""

    def __init__(self, nodes: Nodes, version: str, kind: str) -> None:
        self.nodes = nodes
        self.version = version
        self.kind = kind
        self.members = ["a1", "a2"] if kind == "one-copy" else ["a1", "a2", "a3"]
        self.archived_members = self.members[:2] if kind == "killed" else self.members
        self.expected: Record = {
            "made_by": version,
            "ports": {"base": PORTS.base, "nodes": PORTS.nodes},
            "copies": 1 if kind == "one-copy" else 3,
            "members": self.archived_members,
            "remotes": REMOTES,
            "cluster": "corpus-a",
            "nodes": [f"{member}@127.0.0.1" for member in self.members],
            "description": "A cluster of tests, für Prüfungen, 测试",
        }
        self.admin_token: str | None = None
        self.publishers: dict[str, Client] = {}
        self._payload_numbers = itertools.count()
        self._pipeline: set[int] | None = None

    def call(self, node: str, path: str, method: str = "GET", body: Any = None, *, as_admin: bool = False) -> Any:
        """Calls a REST route that must succeed. `as_admin` uses the web administrator instead of the API key."""
        response = self.nodes.api(node, path, method, body, token=self.admin_token if as_admin else None)
        require(response.status in (200, 201, 204), f"{method} {path} at {node} failed: {response}")
        return response.body

    def unique_payload(self, filler_length: int) -> bytes:
        """A binary payload that differs from all earlier ones."""
        number = next(self._payload_numbers)
        filler = bytes((number * 13 + offset * (1 + number % 7)) & 255 for offset in range(filler_length))
        return b"\x00\xff%06d" % number + filler

    def create_session(
        self,
        node: str,
        client_id: str,
        filters: list[tuple[str, int]],
        subscription_id: int | None = None,
        **options: Any,
    ) -> None:
        """Creates a persistent session with `(filter, options)` subscriptions and leaves it offline."""
        client = self.nodes.connect(node, client_id, **options)
        require(client.connack_code == 0 and not client.session_present, f"cannot create the session {client_id}")
        codes = client.subscribe(filters, subscription_id)
        require(codes == [flags & packets.QOS_MASK for _, flags in filters], f"{client_id} cannot subscribe: {codes}")
        client.disconnect()

    def publish(
        self, node: str, topic: str, payload: bytes, qos: int = 1, properties: Properties = (), retain: bool = False
    ) -> None:
        if node not in self.publishers:
            self.publishers[node] = self.nodes.connect(node, f"send-{node}", clean=True)
        publisher = self.publishers[node]
        if self._pipeline is None:
            code = publisher.publish(topic, payload, qos, properties, retain)
            require(code == 0, f"{node} refused a message on {topic} with {code:#x}")
        else:
            self._pipeline.add(publisher.send_publish(topic, payload, qos, properties, retain))
            read_acknowledgements(publisher, self._pipeline, PIPELINE_DEPTH - 1)

    def start_pipelining(self) -> None:
        """Stops waiting for each acknowledgement. Only one node may be used until `finish_pipelining`."""
        self._pipeline = set()

    def finish_pipelining(self, node: str) -> None:
        if self._pipeline:
            read_acknowledgements(self.publishers[node], self._pipeline, 0)
        self._pipeline = None

    def disconnect_publishers(self, *names: str) -> None:
        for name in names:
            if name in self.publishers:
                self.publishers.pop(name).disconnect()

    def stop(self, *names: str) -> None:
        self.disconnect_publishers(*names)
        self.nodes.stop(*names)

    def kill(self, *names: str) -> None:
        self.disconnect_publishers(*names)
        self.nodes.kill(*names)
