"""The receiving ends of backlogs: persistent sessions, and the remote of an HTTP link.

Readers identify each message by the key that expected.json has for it.
"""

import hashlib
import json
from collections.abc import Callable
from typing import Any

from checks.common import LONG_QUIET
from checks.http_links import posted_payload
from harness.client import QUIET, Client
from harness.packets import Properties, stable_properties
from harness.receiver import Receiver
from harness.waiting import poll


def _key(topic: str, payload: bytes, details: Any) -> str:
    beginning = payload[:20].decode(errors="replace")
    digest = hashlib.sha256(payload).hexdigest()[:16]
    return json.dumps([topic, beginning, digest, details], ensure_ascii=False, sort_keys=True)


def session_key(topic: str, payload: bytes, properties: Properties = ()) -> str:
    return _key(topic, payload, stable_properties(properties))


def request_key(topic: str, payload: bytes, publisher: str, user_properties: dict[str, str]) -> str:
    return _key(topic, payload, [publisher, user_properties])


class RequestReader:
    def __init__(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._keys: list[str] = []

    def wait_for(self, wanted: set[str]) -> None:
        poll(self.keys, wanted.issubset)

    def keys(self) -> list[str]:
        """The messages so far, in the order of arrival."""
        for request in self._receiver.received[len(self._keys) :]:
            message = json.loads(request.body)
            properties = message["pub_props"].get("User-Property") or {}
            self._keys.append(request_key(message["topic"], posted_payload(message), message["clientid"], properties))
        return self._keys


class SessionReader:
    """Reconnects when its connection ends, because the session's home may move."""

    def __init__(self, connect: Callable[[], Client]) -> None:
        self._connect = connect
        self.connections = [connect()]

    def wait_for(self, wanted: set[str], quiet: float = QUIET) -> None:
        def receive() -> bool:
            client = self.connections[-1]
            if not client.resumed:
                return True
            try:
                client.receive_all(
                    wanted.difference(self.keys()),
                    lambda message: session_key(message.topic, message.payload, message.properties),
                    quiet,
                )
            except (EOFError, OSError):
                client.close()
                self.connections.append(self._connect())
                return False
            return True

        poll(receive)

    def finish(self) -> None:
        """Waits for unexpected messages, and disconnects."""
        self.wait_for(set(), LONG_QUIET)
        self.connections[-1].disconnect()

    def keys(self) -> list[str]:
        """The messages so far, in the order of arrival."""
        messages = [message for client in self.connections for message in client.messages]
        return [session_key(message.topic, message.payload, message.properties) for message in messages]
