"""A small blocking MQTT client."""

import contextlib
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from harness import packets
from harness.packets import Message, Properties, encode_string, encode_u16
from harness.waiting import TIMEOUT, concurrently, poll

# Seconds of silence after the expected messages that show that no further message follows.
QUIET = 0.3
KEEP_ALIVE = 600
NEVER_EXPIRES = 0xFFFFFFFF


@dataclass
class Will:
    topic: str
    payload: bytes
    qos: int
    properties: Properties


class Client:
    """One connection. Collects incoming messages and acknowledges them unless `manual_acks` is set."""

    def __init__(
        self,
        port: int,
        client_id: str,
        *,
        version: int = 5,
        clean: bool = False,
        username: str = "reader",
        password: str = "test-pw-reader",
        session_expiry: int = NEVER_EXPIRES,
        will: Will | None = None,
        manual_acks: bool = False,
        source: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Connects and reads the CONNACK. `version` is the protocol level: 4 for MQTT 3.1.1, or 5."""
        self.version = version
        self.messages: list[Message] = []
        self.pubrel_ids: list[int] = []
        self._manual_acks = manual_acks
        self._awaiting_pubrel: set[int] = set()
        self._buffer = b""
        self._last_packet_id = 0

        flags = 0xC0  # user name and password
        if clean:
            flags |= 0x02
        if will:
            flags |= 0x04 | will.qos << 3
        body = encode_string("MQTT") + bytes([version, flags]) + encode_u16(KEEP_ALIVE)
        body += self._properties([[packets.SESSION_EXPIRY, 0 if clean else session_expiry]])
        body += encode_string(client_id)
        if will:
            body += self._properties(will.properties) + encode_string(will.topic) + encode_string(will.payload)
        body += encode_string(username) + encode_string(password)

        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT, (source, 0) if source else None)
        try:
            # Small packets would otherwise wait for the broker's delayed TCP acknowledgement.
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls:
                self._socket = tls.wrap_socket(self._socket)
            self.send_packet(packets.CONNECT, body)
            connack = self.expect_packet(packets.CONNACK)
        except BaseException:
            self.close()
            raise
        self.session_present = bool(connack[0] & 1)
        self.connack_code = connack[1]

    @property
    def resumed(self) -> bool:
        """Whether the broker accepted the connection and had a session for it."""
        return self.connack_code == 0 and self.session_present

    def message_keys(self) -> list[str]:
        """The fingerprint keys of the received messages, in order."""
        return [message.key for message in self.messages]

    def payloads(self) -> list[bytes]:
        return [message.payload for message in self.messages]

    def send_packet(self, header: int, body: bytes = b"") -> None:
        self._socket.settimeout(TIMEOUT)
        self._socket.sendall(bytes([header]) + packets.encode_varint(len(body)) + body)

    def read_packet(self, timeout: float = TIMEOUT) -> tuple[int, bytes]:
        """Returns the first byte and the body of the next packet. Raises `TimeoutError` or `EOFError`."""
        self._socket.settimeout(timeout)
        while True:
            with contextlib.suppress(IndexError):
                length, start = packets.decode_varint(self._buffer, 1)
                end = start + length
                if len(self._buffer) >= end:
                    packet = self._buffer[0], self._buffer[start:end]
                    self._buffer = self._buffer[end:]
                    return packet
            data = self._socket.recv(1 << 16)
            if not data:
                raise EOFError("the broker closed the connection")
            self._buffer += data

    def expect_packet(self, expected_header: int) -> bytes:
        """Returns the body of the next packet, which must be of the given type."""
        header, body = self.read_packet()
        if header != expected_header:
            raise RuntimeError(f"expected packet {expected_header:#x}, received {header:#x}")
        return body

    def receive(self, until: Callable[[], bool] = lambda: True, quiet: float = QUIET) -> list[Message]:
        """Receives until the condition holds, all QoS 2 flows are complete and `quiet` seconds pass in silence.

        Gives up after `TIMEOUT` seconds of silence; the caller's check then reports the missing messages.
        """
        deadline = time.monotonic() + 5 * TIMEOUT
        while time.monotonic() < deadline:
            complete = until() and not self._awaiting_pubrel
            try:
                packet = self.read_packet(quiet if complete else TIMEOUT)
            except TimeoutError:
                return self.messages
            self._handle(*packet)
        raise RuntimeError("the broker does not stop sending")

    def receive_count(self, count: int, quiet: float = QUIET) -> list[Message]:
        """Like `receive`, until there are `count` messages."""
        return self.receive(lambda: len(self.messages) >= count, quiet)

    def receive_all(
        self,
        wanted: Iterable[object],
        identify: Callable[[Message], object] = lambda message: message.key,
        quiet: float = QUIET,
    ) -> list[Message]:
        """Like `receive`, until every wanted message has arrived. By default `wanted` holds fingerprint keys."""
        missing = set(wanted)
        examined = 0

        def all_arrived() -> bool:
            nonlocal examined
            missing.difference_update(map(identify, self.messages[examined:]))
            examined = len(self.messages)
            return not missing

        return self.receive(all_arrived, quiet)

    def subscribe(self, filters: Sequence[tuple[str, int]], subscription_id: int | None = None) -> list[int]:
        """Subscribes to `(filter, options)` pairs and returns the reason codes."""
        body = encode_u16(self._next_packet_id())
        body += self._properties([[packets.SUBSCRIPTION_ID, subscription_id]] if subscription_id else [])
        for topic_filter, options in filters:
            body += encode_string(topic_filter) + bytes([options])
        self.send_packet(packets.SUBSCRIBE, body)
        while True:
            header, body = self.read_packet()
            if header == packets.SUBACK:
                start = packets.decode_properties(body, 2)[1] if self.version == 5 else 2
                return list(body[start:])
            self._handle(header, body)

    def unsubscribe(self, topic_filter: str) -> None:
        body = encode_u16(self._next_packet_id()) + self._properties([]) + encode_string(topic_filter)
        self.send_packet(packets.UNSUBSCRIBE, body)
        self.expect_packet(packets.UNSUBACK)

    def send_publish(
        self,
        topic: str,
        payload: bytes,
        qos: int = 1,
        properties: Properties = (),
        retain: bool = False,
        *,
        packet_id: int | None = None,
        dup: bool = False,
    ) -> int:
        """Sends a PUBLISH without waiting for the acknowledgement. Returns its packet identifier."""
        packet_id = packet_id or self._next_packet_id()
        body = encode_string(topic)
        if qos:
            body += encode_u16(packet_id)
        body += self._properties(properties) + payload
        self.send_packet(packets.PUBLISH | dup << 3 | qos << 1 | retain, body)
        return packet_id

    def publish(
        self, topic: str, payload: bytes, qos: int = 1, properties: Properties = (), retain: bool = False
    ) -> int:
        """Publishes and completes the acknowledgement flow. Returns 0, or the reason code of a refusal."""
        self.send_publish(topic, payload, qos, properties, retain)
        if qos == 0:
            return 0
        while True:
            header, body = self.read_packet()
            if header in (packets.PUBACK, packets.PUBREC) and packets.reason_code(body) >= 0x80:
                return packets.reason_code(body)
            if header in (packets.PUBACK, packets.PUBCOMP):
                return 0
            if header == packets.PUBREC:
                self.send_packet(packets.PUBREL, body[:2])
            else:
                self._handle(header, body)

    def disconnect(self) -> None:
        """Sends DISCONNECT and waits for the broker to close the connection."""
        with contextlib.suppress(OSError):
            self.send_packet(packets.DISCONNECT)
            self._socket.shutdown(socket.SHUT_WR)
            while self._socket.recv(1 << 16):
                pass
        self.close()

    def close(self) -> None:
        """Closes the connection without DISCONNECT."""
        self._socket.close()

    def _properties(self, properties: Properties) -> bytes:
        return packets.encode_properties(properties) if self.version == 5 else b""

    def _next_packet_id(self) -> int:
        self._last_packet_id = self._last_packet_id % 0xFFFF + 1
        return self._last_packet_id

    def _handle(self, header: int, body: bytes) -> None:
        if header & 0xF0 == packets.PUBLISH:
            self._handle_publish(packets.decode_publish(header, body, self.version))
        elif header == packets.PUBREL:
            packet_id = packets.decode_u16(body)
            self.pubrel_ids.append(packet_id)
            self._awaiting_pubrel.discard(packet_id)
            if not self._manual_acks:
                self.send_packet(packets.PUBCOMP, encode_u16(packet_id))

    def _handle_publish(self, message: Message) -> None:
        retransmitted = message.qos == 2 and message.packet_id in self._awaiting_pubrel
        if not retransmitted:
            self.messages.append(message)
        if self._manual_acks:
            return
        if message.qos == 1:
            self.send_packet(packets.PUBACK, encode_u16(message.packet_id))
        elif message.qos == 2:
            self._awaiting_pubrel.add(message.packet_id)
            self.send_packet(packets.PUBREC, encode_u16(message.packet_id))


def receive_shared(members: Sequence[Client], count: int, quiet: float = QUIET) -> list[str]:
    """Receives until the members of a shared subscription have `count` messages in total. Returns the sorted keys."""
    poll(lambda: sum(concurrently(lambda member: len(member.receive()), members)), lambda total: total >= count)
    concurrently(lambda member: member.receive(quiet=quiet), members)
    return sorted(key for member in members for key in member.message_keys())
