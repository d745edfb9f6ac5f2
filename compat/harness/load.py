"""Payloads of the load that runs while nodes are killed. Recorded archives depend on this exact format."""


def load_payload(publisher: str, number: int) -> bytes:
    """Eight digits of the sequence number, then up to 49 bytes derived from it and from the publisher's name."""
    filler = bytes((number * 7 + ord(publisher[-1]) + offset) & 255 for offset in range(number % 50))
    return b"%08d" % number + filler


def load_number(payload: bytes) -> int:
    return int(payload[:8])


def load_qos(publisher: str) -> int:
    """A publisher's name ends with its QoS."""
    return int(publisher[-1])
