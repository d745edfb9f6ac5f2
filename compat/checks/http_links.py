"""Checks of the backlogs of HTTP links, in the archives from 0.3.0 on."""

import base64
import hashlib
import hmac
import json
from operator import itemgetter
from typing import Any

from checks.common import ArchiveChecks
from harness.receiver import Receiver, Request
from harness.waiting import poll


def distinct_messages(receiver: Receiver) -> list[list[Any]]:
    """The received messages in the form of expected.json. The first field is the path, which names the publisher."""
    by_id = {}
    for request in receiver.requests("/messages/"):
        message = json.loads(request.body)
        is_binary = message.get("payload_encoding") == "base64"
        payload = base64.b64decode(message["payload"]) if is_binary else message["payload"].encode()
        digest = hashlib.sha256(payload).hexdigest()
        properties = message["pub_props"].get("User-Property")
        by_id[message["id"]] = [request.path, message["username"], message["topic"], message["qos"], digest, properties]
    return list(by_id.values())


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
