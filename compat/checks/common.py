"""Checks that apply to the archives of every release."""

import json
import time
import urllib.parse
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any

from checks.report import Report
from harness import packets
from harness.client import Client
from harness.nodes import Nodes
from harness.packets import Message, fingerprint_key
from harness.rest import Response
from harness.waiting import concurrently, poll

# An object from expected.json.
Record = dict[str, Any]
# Like `client.QUIET`, for messages that would have to cross a link or wait for a decision of the cluster.
LONG_QUIET = 1.5


def matches(expected: Any, found: Any) -> bool:
    """Whether every recorded field still has its value. Objects may have gained fields."""
    if isinstance(expected, list):
        return isinstance(found, list) and len(found) == len(expected) and all(map(matches, expected, found))
    if not isinstance(expected, dict):
        return bool(expected == found)
    return isinstance(found, dict) and all(
        name in found and matches(value, found[name]) for name, value in expected.items()
    )


def items_of(response: Response) -> list[Record]:
    """The items of a REST list, paged or not. Empty if the request failed."""
    if response.status != 200:
        return []
    items: list[Record] = response.body["data"] if isinstance(response.body, dict) else response.body
    return items


def login_options(login: Record) -> Record:
    """The options of `Nodes.connect` for a recorded login."""
    names = {"user": "username", "pw": "password"}
    return {names.get(name, name): value for name, value in login.items()}


def describe_difference(found: Sequence[str], expected: Sequence[str]) -> str:
    """Summarises how two lists of fingerprint keys differ."""
    missing = sorted(set(expected) - set(found))
    unexpected = sorted(set(found) - set(expected))
    return f"received {len(found)} of {len(expected)}; missing {missing[:2]}, unexpected {unexpected[:2]}"


def repeat_qos2_publish(client: Client, topic: str, payload: bytes, packet_id: int) -> list[tuple[int, bytes]]:
    """Retransmits a QoS 2 PUBLISH and releases it. Returns the broker's two responses."""
    client.send_publish(topic, payload, 2, packet_id=packet_id, dup=True)
    first = client.read_packet()
    client.send_packet(packets.PUBREL, first[1][:2])
    return [first, client.read_packet()]


class ArchiveChecks(ABC):
    """Base class of the checks: holds an unpacked archive's nodes, its `expected.json` and the report."""

    def __init__(self, nodes: Nodes, expected: Record, report: Report) -> None:
        self.nodes = nodes
        self.expected = expected
        self.report = report
        self.members: list[str] = expected["members"]

    @abstractmethod
    def run(self) -> None:
        """Starts the nodes and runs all checks of the archive."""

    def check_becomes(self, ask: Callable[[], object], expected: object, name: str) -> None:
        """Waits until `ask` returns the expected value."""
        self.report.equal(poll(ask, lambda found: found == expected), expected, name)

    def check_replicated_state(self, members: Sequence[str]) -> None:
        """Checks the state that Raft replicates, at each of the given members."""

        def check(node: str) -> None:
            self._check_cluster(node)
            self._check_links(node)
            self._check_credentials(node)
            self._check_authorization(node)
            self._check_retained(node)

        concurrently(check, members)

    def check_resumed(self, client: Client, name: str) -> None:
        detail = f"CONNACK code {client.connack_code}, session present: {client.session_present}"
        self.report.check(client.resumed, f"{name}: session is present", detail)

    def check_link_runs(self, node: str, link: str) -> None:
        """Looks only at the given node, because the link as a whole is `inconsistent` while a member is down."""

        def is_running(response: Response) -> bool:
            return response.status == 200 and any(
                item["node"].startswith(f"{node}@") and item["status"] in ("running", "connected")
                for item in response.body["node_status"]
            )

        response = poll(lambda: self.nodes.api(node, f"/cluster/links/link/{link}"), is_running)
        self.report.check(is_running(response), f"{node}: link {link} is running", response)

    def check_link_recovers(self, node: str, link: str) -> None:
        # Resuming makes the link connect at once, instead of after its retry interval.
        self.nodes.api(node, f"/cluster/links/link/{link}/resume", "POST")
        self.check_link_runs(node, link)

    def invitation_is_valid(self, invitation: Record, name: str) -> bool:
        """Whether the invitation is valid for at least another day. If not, reports its check as skipped."""
        is_valid: bool = time.time() < invitation["expires"] - 86400
        if not is_valid:
            self.report.skip(f"{name} has reached the end of its ten years")
        return is_valid

    def node_or_member(self, node: str | None) -> str:
        """In expected.json, a node of `null` means any member of the cluster."""
        return node or self.members[0]

    def wait_for_retained(self, node: str, prefix: str, values: dict[str, str]) -> dict[str, str]:
        return poll(lambda: self.nodes.retained_values(node, prefix), lambda found: found == values)

    def disable_balancing(self) -> None:
        """Applies to the nodes that start later. A home that moves would disconnect the clients of the checks."""
        self.nodes.variables["SPANMQ_SESSION__BALANCE"] = "false"

    def edit_link(self, link: str, section: str, **settings: str) -> Response:
        """Changes settings in one section of a link of the cluster. Returns the last response."""
        path = f"/cluster/links/link/{link}"
        response = self.nodes.api(self.members[0], path)
        if response.status != 200:
            return response
        del response.body["name"]
        response.body[section] |= settings
        return self.nodes.api(self.members[0], path, "PUT", response.body)

    def login_code(self, node: str, client_id: str, username: str, password: str) -> int:
        """The CONNACK code of MQTT 3.1.1 for a login with a clean session."""
        client = self.nodes.connect(node, client_id, version=4, clean=True, username=username, password=password)
        client.close()
        return client.connack_code

    def authorization(self, node: str, query: Record) -> str:
        """The result of the authorization rules for a query, or the failed response."""
        response = self.nodes.api(node, "/authorization/check?" + urllib.parse.urlencode(query))
        return str(response.body["result"] if response.status == 200 else response)

    def publish(self, node: str, topic: str, payload: str, *, retain: bool = False) -> None:
        """Publishes one message. The topic names the publisher, so that threads can publish on different topics."""
        client = self.nodes.connect(node, f"publisher-{node}-{topic}", clean=True)
        code = client.connack_code or client.publish(topic, payload.encode(), retain=retain)
        client.disconnect()
        self.report.equal(code, 0, f"{node}: a message on {topic} is accepted")

    def delete_session(self, node: str, client_id: str) -> None:
        response = self.nodes.api(node, f"/clients/{client_id}", "DELETE")
        self.report.check(response.status == 204, f"{client_id}: session can be deleted", response)

    def check_queue_holds(self, node: str, client_id: str, wanted: set[tuple[str, str]], **login: str) -> None:
        """Resumes a session, which must receive exactly the wanted `(topic, payload)` pairs."""

        def content(message: Message) -> tuple[str, str]:
            return message.topic, message.payload.decode()

        client = self.nodes.connect(node, client_id, **login)
        self.check_resumed(client, f"{node}: {client_id}")
        if client.resumed:
            client.receive_all(wanted, content, LONG_QUIET)
        client.disconnect()
        self.report.equal(set(map(content, client.messages)), wanted, f"{node}: {client_id}: messages")

    def write_new_data(self, retain: bool) -> None:
        """Creates the session `new-session` and queues one message for it, to be read after a restart."""
        subscriber = self.nodes.connect(self.members[-1], "new-session")
        self.report.equal(subscriber.subscribe([("new/#", 1)]), [1], "a new subscription is accepted")
        subscriber.disconnect()
        publisher = self.nodes.connect(self.members[0], "new-publisher", clean=True)
        self.report.equal(publisher.publish("new/1", b"new", retain=retain), 0, "a new message is accepted")
        publisher.disconnect()

    def read_new_session(self) -> Client:
        """Resumes the session of `write_new_data` and receives its queue."""
        client = self.nodes.connect(self.members[0], "new-session")
        if client.resumed:
            client.receive_count(1)
        client.disconnect()
        return client

    def _check_cluster(self, node: str) -> None:
        status, cluster = self.nodes.api(node, "/cluster")
        unchanged = (
            status == 200
            and cluster["name"] == self.expected["cluster"]
            and sorted(cluster["nodes"]) == sorted(self.expected["nodes"])
            and cluster.get("description") == self.expected["description"]
        )
        self.report.check(unchanged, f"{node}: cluster name, members and description", cluster)

    def _check_links(self, node: str) -> None:
        status, body = self.nodes.api(node, "/cluster/links")
        links = {link["name"]: link for link in body} if status == 200 else {}
        for name, recorded in self.expected["links"].items():
            found = links.get(name, {})
            changed = [
                (field, value, found.get(field))
                for field, value in recorded.items()
                if not matches(value, found.get(field))
            ]
            self.report.check(matches(recorded, links.get(name)), f"{node}: link {name}", changed)
        self.report.equal(len(links), len(self.expected["links"]), f"{node}: number of links")

    def _check_credentials(self, node: str) -> None:
        for client_id, username, password, code in self.expected["logins"]:
            # The members are checked concurrently, so each needs its own client identifiers.
            found = self.login_code(node, f"{client_id}-{node}", username, password)
            self.report.equal(found, code, f"{node}: MQTT login of {username}")
        for key, method, path, status in self.expected["keys"]:
            response = self.nodes.api(node, path, method, None if method == "GET" else {}, key=key)
            self.report.equal(response.status, status, f"{node}: API key {key.split(':')[0]}, {method} {path}")
        for username, password, status in self.expected["web"]:
            response = self.nodes.api(node, "/login", "POST", {"username": username, "password": password})
            self.report.equal(response.status, status, f"{node}: web login of {username}")

    def _check_authorization(self, node: str) -> None:
        for query, result in self.expected["access"]:
            self.report.equal(self.authorization(node, query), result, f"{node}: authorization of {query}")
        status, body = self.nodes.api(node, "/authorization/rules")
        present = status == 200 and self.expected["rules"] in json.dumps(body, ensure_ascii=False)
        self.report.check(present, f"{node}: authorization rules", body)

    def _check_retained(self, node: str) -> None:
        wanted = sorted(map(fingerprint_key, self.expected["retained"]))
        client = self.nodes.connect(node, f"retained-{node}", clean=True)
        client.subscribe([("r/#", 2), ("büro/#", 2)])
        client.receive_count(len(wanted))
        client.disconnect()
        found = sorted(client.message_keys())
        self.report.check(found == wanted, f"{node}: retained messages", describe_difference(found, wanted))
