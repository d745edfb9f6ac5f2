"""Records sessions, their queues and wills. Expected messages are derived from what was sent, never read back."""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from harness import packets
from harness.client import Client, Will
from harness.packets import Fingerprint, Properties, encode_u16, fingerprint
from recorder.recording import LIFETIME, Record, Recording, require, sample_properties

SUBSCRIPTION_OPTIONS = (
    2,
    1,
    2 | packets.NO_LOCAL,
    2 | packets.RETAIN_AS_PUBLISHED,
    1 | packets.NO_LOCAL | packets.RETAIN_AS_PUBLISHED | packets.NO_RETAINED_ON_SUBSCRIBE,
)
MAX_SUBSCRIPTION_ID = 268_435_455


@dataclass
class Session:
    """A recorded session. `record` is its entry in expected.json."""

    home: str
    topic: str
    version: int
    options: int
    subscription_id: int | None
    record: Record = field(default_factory=dict)

    def as_delivered(
        self, topic: str, payload: bytes, qos: int, properties: Properties = (), retain: bool = False
    ) -> Fingerprint:
        """The fingerprint of a published message as this session receives it."""
        if self.version == 4:
            properties = []
        elif self.subscription_id:
            properties = [*properties, [packets.SUBSCRIPTION_ID, self.subscription_id]]
        retain = retain and bool(self.options & packets.RETAIN_AS_PUBLISHED)
        return fingerprint(topic, payload, min(qos, self.options & packets.QOS_MASK), properties, retain)


class SessionRecorder:
    def __init__(self, recording: Recording) -> None:
        self.recording = recording
        self.nodes = recording.nodes
        self.expected = recording.expected
        self.members = recording.members
        self._sessions: list[Session] = []
        # These clients stay connected until their node goes down, so that their wills become due.
        self._connected: list[Client] = []
        self.expected.update(sessions=[], ended=[])

    def create(
        self,
        name: str,
        home: str,
        *,
        version: int = 5,
        options: int = 2,
        subscription_id: int | None = None,
        extra_filters: Sequence[tuple[str, int]] = (),
        topic: str | None = None,
        client_id: str | None = None,
        login: tuple[str, str] | None = None,
    ) -> Session:
        """Creates a session that subscribes to `q/NAME/#` and, unless it has its own login, to `all/+`."""
        if version == 4:
            options &= packets.QOS_MASK
            subscription_id = None
        session = Session(home, topic or f"q/{name}", version, options, subscription_id)
        client_id = client_id or f"s-{name}"
        filters = [(f"{session.topic}/#", options)]
        credentials = {}
        if login:
            credentials = {"username": login[0], "password": login[1]}
            session.record["login"] = {"user": login[0], "pw": login[1]}
        else:
            filters.append(("all/+", options))
        filters += extra_filters
        self.recording.create_session(home, client_id, filters, subscription_id, version=version, **credentials)

        session.record.update(
            id=client_id,
            v=version,
            turn=sum(other.home == home for other in self._sessions) % 3,
            messages=[],
            # Filter, QoS, No Local, Retain As Published, subscription identifier.
            filters=[[text, flags & 3, flags >> 2 & 1, flags >> 3 & 1, subscription_id] for text, flags in filters],
            probe=session.as_delivered(f"{session.topic}/probe", b"probe", 1),
        )
        self._sessions.append(session)
        self.expected["sessions"].append(session.record)
        return session

    def create_all_kinds(self) -> None:
        for index in range(42):
            self.create(
                f"many-{index:02}",
                self.members[index % len(self.members)],
                version=4 if index // 3 % 3 == 1 else 5,
                options=SUBSCRIPTION_OPTIONS[index % 5],
                subscription_id=(None, 1 + index, MAX_SUBSCRIPTION_ID)[index // 2 % 3],
            )
        self._create_unusual_queues()
        self._create_unusual_subscriptions()
        for node in self.members:
            self._create_in_flight(node)
            self._create_half_completed(node)
        self._create_shared_group()
        self._create_unreleased_publishes()
        self._create_ended_sessions()

    def send_round(self, nodes: Sequence[str], retain: bool = True) -> None:
        """Sends four messages to each session, two to all of them, and twelve to the shared group."""
        for step in range(4):
            for index, session in enumerate(self._sessions):
                self._send(
                    session,
                    nodes[(index // 3 + step // 2) % len(nodes)],
                    self.recording.unique_payload((step * 97 + index * 31) % 700),
                    1 + (step + index) % 2,
                    sample_properties(step + index),
                    retain=retain and step == 3 and index % 2 == 0,
                )
        self._broadcast(nodes[0], 2)
        self._broadcast(nodes[-1], 1)
        for index in range(12):
            payload = self.recording.unique_payload(20)
            self.recording.publish(nodes[index % len(nodes)], f"g/{index}", payload)
            self.expected["group"]["messages"].append(fingerprint(f"g/{index}", payload, 1))

    def create_wills(self) -> None:
        """Creates three wills per member: two delayed ones, and one of a client that stays connected.

        The client of one delayed will reconnects during the check, which must cancel that will.
        """
        wills: Record = {"id": "will-reader", "due": [], "delayed": [], "returns": []}
        self.expected["wills"] = wills
        self.recording.create_session("a2", wills["id"], [("will/#", 1)])
        for node in self.members:
            client, will = self._connect_with_will(node, f"will-delayed-{node}", LIFETIME)
            client.close()
            wills["delayed"].append([f"will-delayed-{node}", will])

            client, _ = self._connect_with_will(node, f"will-returns-{node}", LIFETIME)
            client.close()
            wills["returns"].append(f"will-returns-{node}")

            client, will = self._connect_with_will(node, f"will-connected-{node}", 0)
            self._connected.append(client)
            wills["due"].append([f"will-connected-{node}", will])

    def force_compaction(self, node: str) -> None:
        """Passes large messages through a node until its journal is compacted and the first segment is deleted."""
        first_segment = self.nodes.folder / f"data/{node}/sessions/{0:020}.seg"
        self.recording.create_session(node, "churn", [("churn", 1)])
        for _ in range(100):
            if not first_segment.exists():
                break
            for _ in range(2):
                self.recording.publish(node, "churn", bytes(900_000))
            self._resume_and_receive(node, "churn", 2).disconnect()
        require(not first_segment.exists(), f"the journal of {node} was not compacted")
        self._end_session(node, "churn")

    def _send(
        self,
        session: Session,
        node: str,
        payload: bytes,
        qos: int = 1,
        properties: Properties = (),
        *,
        retain: bool = False,
        last_level: str = "ü",
    ) -> None:
        topic = f"{session.topic}/{last_level}"
        self.recording.publish(node, topic, payload, qos, properties, retain)
        session.record["messages"].append([node, session.as_delivered(topic, payload, qos, properties, retain)])

    def _broadcast(self, node: str, qos: int) -> None:
        """Publishes one message that every session subscribed to `all/+` receives."""
        payload = self.recording.unique_payload(2000)
        properties = sample_properties(2)
        self.recording.publish(node, "all/x", payload, qos, properties)
        for session in self._sessions:
            if "login" not in session.record:
                session.record["messages"].append([node, session.as_delivered("all/x", payload, qos, properties)])

    def _create_unusual_queues(self) -> None:
        # More messages than a session keeps in memory.
        session = self.create("long", self.members[-1])
        for index in range(1200):
            payload = self.recording.unique_payload(index % 60)
            self._send(session, "a1", payload, 1 + index % 2, sample_properties(index))

        session = self.create("large", "a2")
        self._send(session, "a1", self.recording.unique_payload(600_000), 2)
        self._send(session, "a1", b"")
        self._send(session, "a1", "Käse".encode(), 1, [[packets.PAYLOAD_FORMAT, 1]])

        session = self.create("expiry", "a1")
        payload = self.recording.unique_payload(5)
        self._send(session, "a2", payload, 1, [[packets.MESSAGE_EXPIRY, LIFETIME]], last_level="expires")
        session.record["expires"] = ["q/expiry/expires", int(time.time()) + LIFETIME]

    def _create_unusual_subscriptions(self) -> None:
        self.create("names", self.members[-1], client_id="s-gerät/1 测试", topic="q/测试/🚚")
        self.create("owned", "a2", client_id="device-1", topic="fleet/device-1", login=("device-1", "test-pw-1"))

        filters = [(f"f/{index}/+/#", index % 3 | (index & 3) << 2) for index in range(60)]
        record = self.create("filters", "a1", subscription_id=9, extra_filters=filters).record
        client = self.nodes.connect("a1", record["id"])
        client.unsubscribe("f/0/+/#")
        client.disconnect()
        record["filters"] = [entry for entry in record["filters"] if entry[0] != "f/0/+/#"]

    def _resume_and_receive(self, node: str, client_id: str, count: int, **options: Any) -> Client:
        client = self.nodes.connect(node, client_id, **options)
        received = len(client.receive_count(count))
        require(received == count, f"{client_id} received {received} messages instead of {count}")
        return client

    def _deliver_without_acks(self, session: Session, count: int, qos: int) -> Client:
        for index in range(count):
            self._send(session, "a1", self.recording.unique_payload(30), qos, sample_properties(index))
        client_id = session.record["id"]
        return self._resume_and_receive(session.home, client_id, count, version=session.version, manual_acks=True)

    def _create_in_flight(self, node: str) -> None:
        """Of ten delivered QoS 1 messages, four are acknowledged."""
        session = self.create(f"flight-{node}", node, version=4 if node == "a2" else 5, options=1)
        client = self._deliver_without_acks(session, count=10, qos=1)
        for message in client.messages[:4]:
            client.send_packet(packets.PUBACK, encode_u16(message.packet_id))
        # PINGRESP proves that the broker has read the preceding acknowledgements.
        client.send_packet(packets.PINGREQ)
        client.expect_packet(packets.PINGRESP)
        client.close()
        session.record["again"] = [message.packet_id for message in client.messages[4:]]
        del session.record["messages"][:4]

    def _create_half_completed(self, node: str) -> None:
        """Of five delivered QoS 2 messages, three are answered with PUBREC and none with PUBCOMP."""
        session = self.create(f"half-{node}", node, version=4 if node == "a1" else 5)
        client = self._deliver_without_acks(session, count=5, qos=2)
        for message in client.messages[:3]:
            client.send_packet(packets.PUBREC, encode_u16(message.packet_id))
        session.record["released"] = [packets.decode_u16(client.expect_packet(packets.PUBREL)) for _ in range(3)]
        client.close()
        session.record["again"] = [message.packet_id for message in client.messages[3:]]
        del session.record["messages"][:3]

    def _create_shared_group(self) -> None:
        self.expected["group"] = {"members": [f"member-{node}" for node in self.members], "messages": []}
        for node in self.members:
            self.recording.create_session(node, f"member-{node}", [("$share/gr/g/#", 1)])

    def _create_unreleased_publishes(self) -> None:
        """Per member, a publisher that has received PUBREC and has not sent PUBREL."""
        reader: Record = {"id": "z-reader", "messages": []}
        self.expected.update(unreleased=[], unreleased_reader=reader)
        self.recording.create_session("a1", reader["id"], [("z/#", 2)])
        for node in self.members:
            record: Record = {"id": f"z-publisher-{node}", "topic": f"z/{node}", "pid": 77}
            client = self.nodes.connect(node, record["id"])
            client.send_publish(record["topic"], b"once", 2, packet_id=record["pid"])
            client.expect_packet(packets.PUBREC)
            client.close()
            self.expected["unreleased"].append(record)
            reader["messages"].append([node, fingerprint(record["topic"], b"once", 2)])

    def _create_ended_sessions(self) -> None:
        for node in self.members:
            self.recording.create_session(node, f"ended-{node}", [("ended/#", 1)])
            self.recording.publish("a1", "ended/x", b"x")
            self._end_session(node, f"ended-{node}")

    def _end_session(self, node: str, client_id: str) -> None:
        self.nodes.connect(node, client_id, clean=True).disconnect()
        self.expected["ended"].append(client_id)

    def _connect_with_will(self, node: str, client_id: str, delay: int) -> tuple[Client, Fingerprint]:
        properties = [[packets.WILL_DELAY, delay], *sample_properties(2)]
        will = Will(f"will/{client_id}", self.recording.unique_payload(40), 1, properties)
        client = self.nodes.connect(node, client_id, will=will)
        require(client.connack_code == 0, f"{client_id} was refused with {client.connack_code:#x}")
        return client, fingerprint(will.topic, will.payload, will.qos, will.properties)
