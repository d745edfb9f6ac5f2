"""Checks of the messages that wait for links and sessions in `backlogs`, `two-nodes`, `adoption` and `memory`.

Every acknowledged message must arrive, and its first arrival must keep the order of its publisher. Duplicates are
allowed. No check depends on which member holds or sends a message, and the members start and stop together.
"""

import copy
import itertools
import shutil
from functools import partial

from checks.backlog_readers import RequestReader, SessionReader, request_key, session_key
from checks.common import ArchiveChecks, Record
from checks.report import Report
from harness.nodes import Nodes
from harness.receiver import Receiver
from harness.waiting import concurrently, poll

# The reader that is the remote of the HTTP link. All others are sessions.
HTTP_READER = "http"
# The remote of the MQTT link.
MQTT_REMOTE = "c1"


def required_keys(messages: list[Record]) -> set[str]:
    """Omits the messages that a class with `latest` may have replaced with a newer one."""
    return {message["key"] for message in messages if not message.get("replaced")}


class BacklogChecks(ArchiveChecks):
    def __init__(self, nodes: Nodes, expected: Record, report: Report) -> None:
        super().__init__(nodes, expected, report)
        self.lost: str | None = expected.get("lost")
        self.members = [member for member in self.members if member != self.lost]
        # The checks add the messages that they publish. Messages with the same `order` must arrive in that order.
        self.readers: dict[str, Record] = copy.deepcopy(expected["readers"])

    def run(self) -> None:
        if self.lost:
            shutil.rmtree(self.nodes.folder / "data" / self.lost)
        self.nodes.start(*self.members)
        self.report.progress("started")
        if self.lost:
            self._remove_lost_member()
        for link in self.expected["links"]:
            self._raise_buffer_limit(link)
        self._extend_backlogs()
        self.report.progress("backlogs extended")

        # The restart shows that the build can read what it has migrated.
        self.nodes.stop_together(*self.members)
        with Receiver(self.nodes.ports.other("http")) as receiver:
            self.nodes.start(*self.members, *self.expected["remotes"])
            self.report.progress("restarted, with the remotes")
            self._probe_subscriptions()
            for name, keys in self._read(receiver).items():
                self._check_arrivals(name, keys)
        newest = self.expected["retained"]
        found = self.wait_for_retained(MQTT_REMOTE, "to-c/status/", newest)
        self.report.equal(found, newest, "the remote of the MQTT link retains the newest values")

    def _remove_lost_member(self) -> None:
        arguments = ("cluster", "remove", f"{self.lost}@127.0.0.1", "--yes")
        result = poll(
            lambda: self.nodes.run_command(self.members[0], None, *arguments), lambda result: result.returncode == 0
        )
        self.report.check(result.returncode == 0, "the lost member can be removed", result.stderr)
        self.nodes.wait_until_ready(*self.members)

    def _raise_buffer_limit(self, link: str) -> None:
        response = poll(
            lambda: self.edit_link(link, "buffer", disk_max_bytes="1GB"), lambda response: response.status == 200
        )
        self.report.check(response.status == 200, f"link {link}: its buffer limit can be raised", response)

    def _extend_backlogs(self) -> None:
        """Each persistent publisher adds messages, which must arrive after its recorded ones."""
        for publisher, node in zip(self.expected["publishers"], itertools.cycle(self.members)):
            for prefix, reader in self.expected["ordered"].items():
                self._send(node, publisher, f"{prefix}/{publisher}", reader, clean=False)

    def _probe_subscriptions(self) -> None:
        """One new message per session shows that the recorded subscriptions still route."""
        for name, reader in self.readers.items():
            if "probe" in reader:
                self._send(self.members[0], "prober", reader["probe"], name, clean=True)

    def _send(self, node: str, publisher: str, topic: str, reader: str, *, clean: bool) -> None:
        """Publishes a message that `reader` must receive. Retries after a refusal or a lost connection."""
        payload = f"{publisher} after the upgrade".encode()
        sessions_present = []

        def attempt() -> int | Exception:
            client = self.nodes.connect(node, publisher, clean=clean)
            try:
                if client.connack_code != 0:
                    return client.connack_code
                sessions_present.append(client.session_present)
                return client.publish(topic, payload)
            except (EOFError, OSError) as error:
                return error
            finally:
                client.disconnect()

        self.check_becomes(attempt, 0, f"{publisher}: a message on {topic} is accepted")
        if not clean:
            self.report.check(all(sessions_present), f"{publisher}: session is present", sessions_present)
        key = request_key(topic, payload, publisher, {}) if reader == HTTP_READER else session_key(topic, payload)
        self.readers[reader]["messages"].append({"key": key, "order": topic})

    def _read(self, receiver: Receiver) -> dict[str, list[str]]:
        """Returns the keys of the messages that each reader receives."""
        sessions = {
            name: SessionReader(partial(self.nodes.connect, reader["at"] or self.members[-1], name))
            for name, reader in self.readers.items()
            if name != HTTP_READER
        }
        readers: dict[str, SessionReader | RequestReader] = {**sessions, HTTP_READER: RequestReader(receiver)}
        concurrently(lambda name: readers[name].wait_for(required_keys(self.readers[name]["messages"])), readers)
        # An unexpected HTTP request has the same time to arrive.
        concurrently(SessionReader.finish, sessions.values())
        for name, session in sessions.items():
            for client in session.connections:
                self.check_resumed(client, name)
        return {name: reader.keys() for name, reader in readers.items()}

    def _check_arrivals(self, name: str, keys: list[str]) -> None:
        messages = self.readers[name]["messages"]
        positions = {key: position for position, key in enumerate(dict.fromkeys(keys))}
        required = required_keys(messages)
        lost = sorted(required - positions.keys())
        self.report.check(not lost, f"{name}: {len(required)} messages", f"{len(lost)} lost, such as {lost[:2]}")
        unexpected = sorted(positions.keys() - {message["key"] for message in messages})
        self.report.check(not unexpected, f"{name}: no other message", f"{len(unexpected)}, such as {unexpected[:2]}")

        sequences: dict[str, list[int]] = {}
        for message in messages:
            if message["order"] and message["key"] in positions:
                sequences.setdefault(message["order"], []).append(positions[message["key"]])
        reordered = [order for order, sequence in sequences.items() if sequence != sorted(sequence)]
        self.report.check(not reordered, f"{name}: order per publisher", reordered)
