"""Encoding and decoding of the MQTT 3.1.1 and 5.0 packets that the checks use."""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

# First bytes of packets.
CONNECT = 0x10
CONNACK = 0x20
PUBLISH = 0x30
PUBACK = 0x40
PUBREC = 0x50
PUBREL = 0x62
PUBCOMP = 0x70
SUBSCRIBE = 0x82
SUBACK = 0x90
UNSUBSCRIBE = 0xA2
UNSUBACK = 0xB0
PINGREQ = 0xC0
PINGRESP = 0xD0
DISCONNECT = 0xE0

# Property identifiers.
PAYLOAD_FORMAT = 1
MESSAGE_EXPIRY = 2
CONTENT_TYPE = 3
RESPONSE_TOPIC = 8
CORRELATION_DATA = 9
SUBSCRIPTION_ID = 11
SESSION_EXPIRY = 17
WILL_DELAY = 24
USER_PROPERTY = 38

# Subscription options. The two lowest bits are the QoS.
QOS_MASK = 0x03
NO_LOCAL = 0x04
RETAIN_AS_PUBLISHED = 0x08
NO_RETAINED_ON_SUBSCRIBE = 0x20

# Property types (MQTT 5.0 §2.2.2.2). Binary data is treated as a string.
_STRING_PROPERTIES = {3, 8, 9, 18, 21, 22, 26, 28, 31}
_INTEGER_WIDTHS = {
    **dict.fromkeys((1, 23, 25, 36, 37, 40, 41, 42), 1),
    **dict.fromkeys((19, 33, 34, 35), 2),
    **dict.fromkeys((2, 17, 24, 39), 4),
}
_FINGERPRINTED = {PAYLOAD_FORMAT, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, SUBSCRIPTION_ID, USER_PROPERTY}

# `[identifier, value]` pairs, as in expected.json.
Properties = Sequence[list[Any]]
# `[topic, QoS, retain, SHA-256 of the payload, properties]`, as in expected.json.
Fingerprint = list[Any]


def encode_u16(value: int) -> bytes:
    return value.to_bytes(2, "big")


def decode_u16(data: bytes, offset: int = 0) -> int:
    return int.from_bytes(data[offset : offset + 2], "big")


def encode_string(value: str | bytes) -> bytes:
    data = value.encode() if isinstance(value, str) else value
    return encode_u16(len(data)) + data


def decode_string(data: bytes, offset: int) -> tuple[str, int]:
    """Returns the string and the offset after it. Bytes that are not UTF-8 become backslash escapes."""
    end = offset + 2 + decode_u16(data, offset)
    return data[offset + 2 : end].decode("utf-8", "backslashreplace"), end


def encode_varint(value: int) -> bytes:
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def decode_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Returns the value and the offset after it. Raises `IndexError` if the data is incomplete."""
    value = 0
    shift = 0
    while True:
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return value, offset


def encode_properties(properties: Properties) -> bytes:
    """Encodes a property section, including its length."""
    encoded = b""
    for identifier, value in properties:
        encoded += bytes([identifier])
        if identifier == SUBSCRIPTION_ID:
            encoded += encode_varint(value)
        elif identifier == USER_PROPERTY:
            encoded += encode_string(value[0]) + encode_string(value[1])
        elif identifier in _STRING_PROPERTIES:
            encoded += encode_string(value)
        else:
            encoded += value.to_bytes(_INTEGER_WIDTHS[identifier], "big")
    return encode_varint(len(encoded)) + encoded


def decode_properties(data: bytes, offset: int) -> tuple[Properties, int]:
    """Returns the property section at `offset` and the offset after it."""
    length, offset = decode_varint(data, offset)
    end = offset + length
    properties = []
    value: int | str | list[str]
    while offset < end:
        identifier = data[offset]
        offset += 1
        if identifier == SUBSCRIPTION_ID:
            value, offset = decode_varint(data, offset)
        elif identifier == USER_PROPERTY:
            name, offset = decode_string(data, offset)
            text, offset = decode_string(data, offset)
            value = [name, text]
        elif identifier in _STRING_PROPERTIES:
            value, offset = decode_string(data, offset)
        else:
            width = _INTEGER_WIDTHS[identifier]
            value = int.from_bytes(data[offset : offset + width], "big")
            offset += width
        properties.append([identifier, value])
    return properties, end


def stable_properties(properties: Properties) -> Properties:
    """The properties that no upgrade may change. Omits the user property `spanmq-via`, which links add."""
    kept = [
        [identifier, value]
        for identifier, value in properties
        if identifier in _FINGERPRINTED and not (identifier == USER_PROPERTY and value[0] == "spanmq-via")
    ]
    # The sort is stable, so user properties keep their order.
    return sorted(kept, key=lambda pair: pair[0])


def fingerprint(topic: str, payload: bytes, qos: int, properties: Properties = (), retain: bool = False) -> Fingerprint:
    """The parts of a message that no upgrade may change."""
    return [topic, qos, int(retain), hashlib.sha256(payload).hexdigest(), stable_properties(properties)]


def fingerprint_key(value: Fingerprint) -> str:
    """A fingerprint in a form that can be hashed and sorted."""
    return json.dumps(value, ensure_ascii=False)


@dataclass
class Message:
    """A received PUBLISH packet."""

    topic: str
    payload: bytes
    qos: int
    retain: bool
    dup: bool
    packet_id: int
    properties: Properties

    @cached_property
    def key(self) -> str:
        """The `fingerprint_key` of the message."""
        return fingerprint_key(fingerprint(self.topic, self.payload, self.qos, self.properties, self.retain))


def decode_publish(header: int, body: bytes, version: int) -> Message:
    qos = header >> 1 & 3
    topic, offset = decode_string(body, 0)
    packet_id = 0
    if qos:
        packet_id = decode_u16(body, offset)
        offset += 2
    properties: Properties = []
    if version == 5:
        properties, offset = decode_properties(body, offset)
    return Message(topic, body[offset:], qos, bool(header & 1), bool(header & 8), packet_id, properties)


def reason_code(acknowledgement: bytes) -> int:
    """The reason code in the body of a PUBACK, PUBREC or PUBCOMP. An omitted code means success."""
    return acknowledgement[2] if len(acknowledgement) > 2 else 0
