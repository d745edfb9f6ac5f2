"""Checks of the 0.1.0 archives, whose `expected.json` has an older layout."""

from collections import Counter

from checks.common import ArchiveChecks, Record, describe_difference, repeat_qos2_publish
from harness import packets
from harness.client import Client, receive_shared
from harness.load import load_number, load_payload, load_qos
from harness.nodes import Ports
from harness.packets import Message, fingerprint_key
from harness.rest import quote
from harness.waiting import concurrently

# These archives do not list their ports. a1 to a3 form the cluster; b1 is the remote of its link.
PORTS = Ports(32300, ["a1", "a2", "a3", "b1"])


def load_identity(message: Message) -> tuple[str, int]:
    """The publisher and the sequence number of a load message."""
    return message.topic.split("/")[1], load_number(message.payload)


class Release01Checks(ArchiveChecks):
    def run(self) -> None:
        """Reads the recorded data, writes new data, restarts, and reads again."""
        all_nodes = self.expected["start"]
        self.nodes.start(*all_nodes)
        self.report.progress("started")
        self.check_replicated_state(self.members)
        if "readers" in self.expected:
            self._check_load()
            self._check_retained_load()
        else:
            self._check_sessions()
            self._check_shared_group()
            self._check_unreleased_publish()
            self._check_link_buffers()
        self.report.progress("messages checked")

        self._create_link()
        self.write_new_data(retain=False)
        self.nodes.stop(*all_nodes)
        self.nodes.start(*all_nodes)
        self.report.progress("restarted")
        self.check_replicated_state(self.members)
        client = self.read_new_session()
        found = (client.session_present, client.payloads())
        self.report.equal(found, (True, [b"new"]), "the new session and its message survive a restart")
        self.nodes.stop(*all_nodes)

    def _create_link(self) -> None:
        settings = {"server": "127.0.0.1:1", "topics": ["new/#"], "enable": False}
        body = {"name": "new-link", "clientid": "new-", **settings}
        response = self.nodes.api(self.members[-1], "/cluster/links", "POST", body)
        self.report.check(response.status == 201, "a new link is accepted", response)
        self.expected["links"]["new-link"] = settings

    def _check_sessions(self) -> None:
        sessions = self.expected["sessions"]
        for session in sessions:
            self._check_subscriptions(session)
        for session, client in zip(sessions, concurrently(self._read_queue, sessions), strict=True):
            self._check_queue(session, client)

    def _check_subscriptions(self, session: Record) -> None:
        status, body = self.nodes.api(session["at"], f"/clients/{quote(session['id'])}/subscriptions")
        found = body
        if status == 200:
            items = body if isinstance(body, list) else (body or {}).get("data", [])
            found = sorted(item["topic"] for item in items)
        self.report.equal(found, sorted(session["filters"]), f"session {session['id']}: subscriptions while offline")

    def _read_queue(self, session: Record) -> Client:
        client = self.nodes.connect(session["at"], session["id"], version=session["v"])
        released = set(session.get("released", []))
        if client.resumed:
            client.receive(
                lambda: len(client.messages) >= len(session["messages"]) and released <= set(client.pubrel_ids)
            )
        client.disconnect()
        return client

    def _check_queue(self, session: Record, client: Client) -> None:
        name = f"session {session['id']}"
        self.check_resumed(client, name)
        found = client.message_keys()
        wanted = [fingerprint_key(message) for message in session["messages"]]
        detail = "wrong order" if sorted(found) == sorted(wanted) else describe_difference(found, wanted)
        self.report.check(found == wanted, f"{name}: queued messages", detail)
        if "released" in session:
            missing = set(session["released"]) - set(client.pubrel_ids)
            self.report.check(not missing, f"{name}: PUBREL is resent", f"missing packet identifiers {missing}")
        if session["v"] == 5 and session.get("again"):
            flags = [message.dup for message in client.messages[: session["again"]]]
            self.report.check(all(flags), f"{name}: in-flight messages are resent with DUP", flags)

    def _check_shared_group(self) -> None:
        group = self.expected["group"]
        clients = []
        for client_id, node in group["members"]:
            clients.append(self.nodes.connect(node, client_id))
            self.check_resumed(clients[-1], f"group member {client_id}")
        wanted = sorted(map(fingerprint_key, group["messages"]))
        found = receive_shared(clients, len(wanted), quiet=2)
        for client in clients:
            client.disconnect()
        self.report.check(found == wanted, "shared group: each message once", describe_difference(found, wanted))

    def _check_unreleased_publish(self) -> None:
        """A QoS 2 PUBLISH was answered with PUBREC but not released. Its retransmission must not be delivered."""
        record = self.expected["unreleased"]
        publisher = self.nodes.connect(record["at"], record["id"])
        self.check_resumed(publisher, "QoS 2 publisher")
        payload = bytes.fromhex(record["payload"])
        received, completed = repeat_qos2_publish(publisher, record["topic"], payload, record["pid"])
        # A second delivery would arrive before this later message of the same publisher.
        publisher.publish(record["topic"], b"marker", 2)
        publisher.disconnect()
        self.report.check(received[0] == packets.PUBREC, "QoS 2 retransmission: PUBREC", received)
        self.report.check(completed[0] == packets.PUBCOMP, "QoS 2 retransmission: PUBCOMP", completed)
        reader = self.nodes.connect(record["reader_at"], record["reader"])
        reader.receive(lambda: not reader.resumed or b"marker" in reader.payloads())
        reader.disconnect()
        self.report.equal(reader.payloads(), [b"marker"], "QoS 2 retransmission: no second delivery")

    def _check_link_buffers(self) -> None:
        sink = self.expected["linked"]
        wanted = set(map(fingerprint_key, sink["messages"]))
        client = self.nodes.connect("b1", sink["id"])
        self.check_resumed(client, "subscriber at the linked cluster")
        client.receive_all(wanted)
        client.disconnect()
        found = set(client.message_keys())
        self.report.check(found == wanted, "buffered link messages", describe_difference(list(found), list(wanted)))

    def _acknowledged_load(self, reader: Record) -> list[tuple[str, int]]:
        return [
            (publisher, number)
            for publisher, count in self.expected["acked"].items()
            for number in range(reader["from"].get(publisher, 0), count)
        ]

    def _read_load(self, reader: Record) -> Client:
        client = self.nodes.connect(reader["at"], reader["id"], version=reader["v"])
        if client.resumed:
            client.receive_all(self._acknowledged_load(reader), load_identity, quiet=4)
        client.disconnect()
        return client

    def _check_load(self) -> None:
        """Every message acknowledged before the kill must arrive, in order, and with QoS 2 only once."""
        readers = self.expected["readers"]
        for reader, client in zip(readers, concurrently(self._read_load, readers), strict=True):
            name = reader["id"]
            self.check_resumed(client, name)
            deliveries: Counter[tuple[str, int]] = Counter()
            highest: dict[str, int] = {}
            corrupt = []
            reordered = []
            for message in client.messages:
                publisher, number = load_identity(message)
                if message.payload != load_payload(publisher, number):
                    corrupt.append((publisher, number))
                deliveries[publisher, number] += 1
                if number <= highest.get(publisher, -1) and deliveries[publisher, number] == 1:
                    reordered.append((publisher, number))
                highest[publisher] = max(highest.get(publisher, -1), number)
            lost = [identity for identity in self._acknowledged_load(reader) if identity not in deliveries]
            repeated = [identity for identity, count in deliveries.items() if count > 1 and load_qos(identity[0]) == 2]
            self.report.check(not lost, f"{name}: acknowledged messages", f"{len(lost)} lost, such as {lost[:3]}")
            self.report.check(not corrupt, f"{name}: payloads", corrupt)
            self.report.check(not repeated, f"{name}: QoS 2 messages arrive once", repeated)
            self.report.check(not reordered, f"{name}: order per publisher", reordered)

    def _check_retained_load(self) -> None:
        acknowledged = self.expected["last"]
        client = self.nodes.connect(self.members[0], "killed-retained", clean=True)
        client.subscribe([("last/#", 1)])
        client.receive_all(acknowledged, lambda message: message.topic, quiet=1)
        client.disconnect()
        found = {message.topic: load_number(message.payload) for message in client.messages}
        for topic, number in acknowledged.items():
            self.report.check(
                found.get(topic, -1) >= number,
                f"retained {topic}: not older than the last acknowledged value",
                f"found {found.get(topic)}, acknowledged {number}",
            )
