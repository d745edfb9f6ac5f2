"""Checks of the backlogs of HTTP links, in the archives from 0.3.0 on."""

import base64
import hashlib
import hmac
import json
from collections.abc import Sequence
from operator import itemgetter
from typing import Any

from checks.common import ArchiveChecks, Record, items_of
from harness.receiver import Receiver, Request
from harness.waiting import poll

# The link `picky` posts to the publisher's client identifier. The publisher `stuck-NODE` had its messages refused.
STUCK_PATH = "/stuck-"


def posted_payload(message: Record) -> bytes:
    """The payload of a message in the default JSON body of an HTTP link."""
    text: str = message["payload"]
    return base64.b64decode(text) if message.get("payload_encoding") == "base64" else text.encode()


def distinct_messages(receiver: Receiver) -> list[list[Any]]:
    """The received messages in the form of expected.json. The first field is the path, which names the publisher."""
    by_id = {}
    for request in receiver.requests("/messages/"):
        message = json.loads(request.body)
        digest = hashlib.sha256(posted_payload(message)).hexdigest()
        properties = message["pub_props"].get("User-Property")
        by_id[message["id"]] = [request.path, message["username"], message["topic"], message["qos"], digest, properties]
    return list(by_id.values())


def wait_for_bodies(receiver: Receiver, path: str, count: int) -> list[str]:
    """Waits for `count` distinct request bodies. Returns their SHA-256 digests in the order of arrival."""

    def digests() -> list[str]:
        return list(dict.fromkeys(hashlib.sha256(request.body).hexdigest() for request in receiver.requests(path)))

    return poll(digests, lambda found: len(found) >= count)


def is_signed(request: Request, secret: str) -> bool:
    headers = request.headers
    content = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + request.body
    signature = base64.b64encode(hmac.digest(secret.encode(), content, "sha256")).decode()
    return headers["webhook-signature"] == f"v1,{signature}"


class HttpLinkChecks(ArchiveChecks):
    def check_http_messages(self, receiver: Receiver) -> None:
        recorded = self.expected["http"]
        wanted = sorted(recorded["messages"], key=itemgetter(0))
        found = poll(lambda: distinct_messages(receiver), lambda found: len(found) >= len(wanted))
        self.report.equal(sorted(found, key=itemgetter(0)), wanted, "HTTP link: backlog, in order per publisher")

        requests = receiver.requests("/messages/")
        times = [json.loads(request.body)["publish_received_at"] / 1000 for request in requests]
        wrong = [at for at in times if not recorded["since"] <= at <= recorded["until"]]
        self.report.check(not wrong, "HTTP link: times of publication", wrong)
        authentic = all(
            request.headers["authorization"] == recorded["authorization"]
            and is_signed(request, recorded["hmac_secret"])
            for request in requests
        )
        self.report.check(authentic, "HTTP link: authorization header and signature")

    def check_http_events(self, receiver: Receiver) -> None:
        def missing() -> list[list[str]]:
            batches = [json.loads(request.body) for request in receiver.requests("/events")]
            found = [[event["event"], event["clientid"]] for batch in batches for event in batch]
            return [event for event in self.expected["http"]["events"] if event not in found]

        self.report.equal(poll(missing, lambda events: not events), [], "HTTP link: no client event is missing")

    def check_http_lines(self, receiver: Receiver) -> None:
        def lines() -> set[str]:
            return {line for request in receiver.requests("/lines") for line in request.body.decode().splitlines()}

        wanted = set(self.expected["lines"])
        self.report.equal(poll(lines, wanted.issubset), wanted, "HTTP link: backlog in batches of lines")

    def check_stuck_messages_are_listed(self, members: Sequence[str]) -> None:
        def publishers() -> set[str]:
            return {
                item["clientid"] for item in items_of(self.nodes.api(members[0], "/cluster/links/link/picky/stuck"))
            }

        wanted = {f"stuck-{node}" for node in members}
        found = poll(publishers, wanted.issubset)
        self.report.check(wanted <= found, f"{members[0]}: stuck messages are listed", found)

    def check_stuck_messages_arrive(self, receiver: Receiver, nodes: Sequence[str]) -> None:
        """Makes the receiver accept everything. `nodes` has one member of each cluster with stuck messages."""
        receiver.refused_prefix = None
        for node in nodes:
            self.nodes.api(node, "/cluster/links/link/picky/resume", "POST")
        for node, wanted in self.expected["stuck"]["waiting"].items():
            found = wait_for_bodies(receiver, STUCK_PATH + node, len(wanted))
            self.report.equal(found, wanted, f"stuck messages of {node}: all arrive in order")
        # After a kill, the link may repeat messages that it had delivered.
        if "load" not in self.expected:
            repeated = [request.path for request in receiver.requests("/") if not request.path.startswith(STUCK_PATH)]
            self.report.equal(repeated, [], "messages that overtook the stuck ones are not sent again")
