"""Checks of sessions, queues and wills in the archives from 0.2.0 on."""

import time
from collections.abc import Collection, Sequence
from typing import Any

from checks.common import ArchiveChecks, Record, describe_difference, login_options, repeat_qos2_publish
from harness import packets
from harness.client import Client, receive_shared
from harness.load import load_payload, load_qos
from harness.packets import Fingerprint, Message, fingerprint, fingerprint_key
from harness.rest import quote
from harness.waiting import concurrently, poll

# `[publisher, fingerprint]` pairs in the order of publication, as in expected.json.
Published = Sequence[list[Any]]


class DeliveryChecks(ArchiveChecks):
    def resume(self, node: str, session: Record, wanted: Published = ()) -> Client:
        """Resumes a recorded session, waits for the wanted messages and disconnects."""
        options = login_options(session.get("login", {}))
        client = self.nodes.connect(node, session["id"], version=session.get("v", 5), **options)
        if client.resumed:
            client.receive_all(fingerprint_key(message) for _, message in wanted)
        client.disconnect()
        return client

    def check_delivery(
        self,
        name: str,
        client: Client,
        wanted: Published,
        *,
        allow_duplicates: bool = False,
        optional: Sequence[Fingerprint] = (),
    ) -> None:
        """Checks that exactly the wanted messages arrived, in each publisher's order.

        The `optional` messages, such as those that were never acknowledged, may or may not arrive.
        """
        optional_keys = set(map(fingerprint_key, optional))
        received = [key for key in client.message_keys() if key not in optional_keys]
        distinct = dict.fromkeys(received)
        publisher_of = {fingerprint_key(message): publisher for publisher, message in wanted}
        duplicates = len(received) - len(distinct)

        self.check_resumed(client, name)
        self.report.check(
            distinct.keys() == publisher_of.keys() and (allow_duplicates or duplicates == 0),
            f"{name}: {len(publisher_of)} messages",
            f"{duplicates} duplicates; {describe_difference(list(distinct), list(publisher_of))}",
        )
        if len(publisher_of) > 1:
            reordered = []
            for publisher in set(publisher_of.values()):
                arrival_order = [key for key in distinct if publisher_of.get(key) == publisher]
                sent_order = [key for key, sender in publisher_of.items() if sender == publisher and key in distinct]
                if arrival_order != sent_order:
                    reordered.append(publisher)
            self.report.check(not reordered, f"{name}: order per publisher", reordered)

    def check_queues(self, turns: Collection[int], members: Sequence[str]) -> list[Record]:
        """Checks the queues of the sessions whose `turn` (test phase) is in `turns`, and returns those sessions.

        The clients connect to the given `members` in rotation.
        """
        placed = [
            (members[index // 3 % len(members)], session)
            for index, session in enumerate(self.expected["sessions"])
            if session["turn"] in turns
        ]
        sessions = [session for _, session in placed]
        listings = concurrently(lambda pair: self._subscriptions(*pair), placed)
        for session, found in zip(sessions, listings, strict=True):
            name = f"session {session['id']}: subscriptions and options while offline"
            self.report.equal(found, sorted(session["filters"]), name)

        # One new message per session shows that the recorded subscriptions still route.
        publisher = self.nodes.connect(members[0], "check-publisher", clean=True)
        codes = {
            session["id"]: publisher.publish(session.get("mountpoint", "") + session["probe"][0], b"probe")
            for session in sessions
        }
        publisher.disconnect()
        refused = {client_id: code for client_id, code in codes.items() if code != 0}
        self.report.check(not refused, "new messages for recorded sessions are accepted", refused)

        clients = concurrently(lambda pair: self.resume(*pair, self._queue_with_probe(pair[1])), placed)
        for session, client in zip(sessions, clients, strict=True):
            self._check_queue(session, client)
        return sessions

    def check_queues_are_empty(self, sessions: Sequence[Record]) -> None:
        clients = concurrently(lambda session: self.resume(self.members[0], session), sessions)
        for session, client in zip(sessions, clients, strict=True):
            name = f"session {session['id']}: acknowledged messages are not redelivered"
            self.report.equal((client.session_present, len(client.messages)), (True, 0), name)

    def check_shared_group(self) -> None:
        group = self.expected["group"]
        clients = [
            self.nodes.connect(self.members[index % len(self.members)], client_id)
            for index, client_id in enumerate(group["members"])
        ]
        present = [client.session_present for client in clients]
        self.report.check(all(present), "shared group: sessions are present", present)
        wanted = sorted(map(fingerprint_key, group["messages"]))
        found = receive_shared(clients, len(wanted))
        for client in clients:
            client.disconnect()
        self.report.check(found == wanted, "shared group: each message once", describe_difference(found, wanted))

    def check_unreleased_publishes(self) -> None:
        """QoS 2 PUBLISH packets were answered with PUBREC but not released. Each must be delivered only once."""
        for record in self.expected["unreleased"]:
            client = self.nodes.connect(self.members[-1], record["id"])
            self.check_resumed(client, record["id"])
            received, completed = repeat_qos2_publish(client, record["topic"], b"once", record["pid"])
            client.disconnect()
            found = (received[0], completed[0], packets.reason_code(completed[1]))
            self.report.equal(found, (packets.PUBREC, packets.PUBCOMP, 0), f"{record['id']}: retransmission completes")
        reader = self.expected["unreleased_reader"]
        client = self.resume(self.members[0], reader, reader["messages"])
        self.check_delivery("unreleased QoS 2 messages", client, reader["messages"])

    def check_ended_sessions(self) -> None:
        for client_id in self.expected["ended"]:
            client = self.nodes.connect(self.members[0], client_id, session_expiry=0)
            client.disconnect()
            self.report.equal((client.connack_code, client.session_present), (0, False), f"{client_id}: stays ended")

    def check_load(self) -> None:
        """Every message acknowledged before the kill must arrive. Only archives killed under load have these."""
        if "load" not in self.expected:
            return
        acknowledged = self.expected["load"]["acked"]
        for reader in self.expected["load"]["readers"]:
            wanted = [
                [publisher, self._load_fingerprint(reader, publisher, number)]
                for publisher, count in acknowledged.items()
                for number in range(count)
            ]
            in_flight = [self._load_fingerprint(reader, publisher, count) for publisher, count in acknowledged.items()]
            client = self.resume(self.members[-1], reader, wanted)
            name = f"{reader['id']}, load at the kill"
            self.check_delivery(name, client, wanted, allow_duplicates=True, optional=in_flight)
            qos2 = [(message.topic, message.payload) for message in client.messages if message.qos == 2]
            self.report.equal(len(qos2), len(set(qos2)), f"{reader['id']}: QoS 2 messages arrive once")

    def trigger_delayed_wills(self) -> list[Message]:
        """Ends the sessions that have a delayed will. Returns the wills that were published before that.

        Ending a session publishes its will, unless the client has reconnected in the meantime.
        """
        wills = self.expected["wills"]
        reader = self.resume(self.members[0], wills)
        premature = set(reader.message_keys()) & {fingerprint_key(message) for _, message in wills["delayed"]}
        self.report.check(not premature, "delayed wills are still pending", premature)
        for client_id in wills["returns"]:
            client = self.nodes.connect(self.members[-1], client_id)
            client.disconnect()
            self.check_resumed(client, client_id)
        for client_id in wills["returns"] + [client_id for client_id, _ in wills["delayed"]]:
            self.delete_session(self.members[-1], client_id)
        return reader.messages

    def check_wills(self, received_earlier: list[Message]) -> None:
        """Checks the delayed wills, and the wills of clients that were connected when their node went down."""
        wills = self.expected["wills"]
        wanted = wills["due"] + wills["delayed"]
        earlier_keys = {message.key for message in received_earlier}
        outstanding = [pair for pair in wanted if fingerprint_key(pair[1]) not in earlier_keys]
        client = self.resume(self.members[0], wills, outstanding)
        client.messages += received_earlier
        self.check_delivery("wills", client, wanted, allow_duplicates=True)

    def _subscriptions(self, node: str, session: Record) -> Any:
        """The sorted subscriptions of a session, or the body of the error."""

        def listing() -> Any:
            status, body = self.nodes.api(node, f"/clients/{quote(session['id'])}/subscriptions")
            if status != 200:
                return body
            return sorted([item["topic"], item["qos"], item["nl"], item["rap"], item.get("subid")] for item in body)

        # During a failover, the response may be an error.
        return poll(listing, lambda found: isinstance(found, list))

    def _check_queue(self, session: Record, client: Client) -> None:
        name = f"session {session['id']}"
        self.check_delivery(name, client, self._queue_with_probe(session))
        # Without session replication, messages spooled at another member may arrive after the probe message.
        if self.expected["copies"] > 1:
            self.report.equal(client.payloads()[-1:], [b"probe"], f"{name}: the new message arrives last")
        if "again" in session:
            found = [(message.packet_id, message.dup) for message in client.messages[: len(session["again"])]]
            wanted = [(packet_id, True) for packet_id in session["again"]]
            self.report.equal(found, wanted, f"{name}: in-flight messages are resent with their identifier and DUP")
        if "released" in session:
            released = session["released"]
            self.report.equal(client.pubrel_ids[: len(released)], released, f"{name}: PUBREL is resent")
        if "expires" in session:
            topic, expires_at = session["expires"]
            intervals = [
                next((value for name, value in message.properties if name == packets.MESSAGE_EXPIRY), 0)
                for message in client.messages
                if message.topic == topic
            ]
            unchanged = intervals and all(abs(time.time() + interval - expires_at) < 3600 for interval in intervals)
            self.report.check(unchanged, f"{name}: message expiry", (intervals, expires_at))

    @staticmethod
    def _queue_with_probe(session: Record) -> Published:
        return [*session["messages"], ["check", session["probe"]]]

    @staticmethod
    def _load_fingerprint(reader: Record, publisher: str, number: int) -> Fingerprint:
        return fingerprint(f"k/{publisher}", load_payload(publisher, number), min(load_qos(publisher), reader["qos"]))
