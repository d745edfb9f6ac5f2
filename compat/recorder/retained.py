"""Records retained messages, including those that links synchronise."""

import time

from harness import packets
from harness.packets import Fingerprint, Properties, fingerprint
from harness.rest import quote
from recorder.recording import LIFETIME, Recording, pick, require, sample_properties, wait_for

# Values below sync/ while the link is up. "here" is the main cluster and "there" is c1.
SYNCED_TOPICS = (
    "kept",
    "changed-there",
    "deleted-there",
    "deleted-here",
    "later-here",
    "later-there",
    "deleted-later-here",
    "deleted-later-there",
)
# Node, topic and value of the writes while the link is down, in order. An empty value deletes.
CONFLICTING_WRITES = (
    ("c1", "changed-there", b"there"),
    ("c1", "deleted-there", b""),
    ("c1", "new-there", b"there"),
    ("a1", "deleted-here", b""),
    ("a1", "new-here", b"here"),
    ("c1", "later-here", b"there"),
    ("a1", "later-here", b"here"),
    ("a1", "later-there", b"here"),
    ("c1", "later-there", b"there"),
    ("c1", "deleted-later-here", b"there"),
    ("a1", "deleted-later-here", b""),
    ("a1", "deleted-later-there", b"here"),
    ("c1", "deleted-later-there", b""),
)
SYNC_PREFIXES = {"a1": "sync/", "c1": "plant/sync/", "s1": "setup/"}


def write_synced_values(recording: Recording) -> None:
    """Writes retained values while the links are up, and waits until both sides have them."""
    for topic in SYNCED_TOPICS:
        recording.publish("c1", f"plant/sync/{topic}", b"first", retain=True)
    recording.publish("a1", "sync/own", b"first", retain=True)
    for topic in ("kept", "changed", "deleted"):
        recording.publish("a1", f"plants/17/setup/{topic}", b"first", retain=True)

    def counts() -> dict[str, int]:
        return {node: len(recording.nodes.retained_values(node, prefix)) for node, prefix in SYNC_PREFIXES.items()}

    wait_for("retained sync", counts, lambda found: found == {"a1": 9, "c1": 9, "s1": 3})


def write_conflicting_values(recording: Recording) -> None:
    """Writes on both sides while the links are down. The later write must win when they reconnect."""
    values = dict.fromkeys((*SYNCED_TOPICS, "own"), "first")
    for node, topic, value in CONFLICTING_WRITES:
        # The pause gives each write a later timestamp than the previous one.
        time.sleep(0.05)
        recording.publish(node, SYNC_PREFIXES[node] + topic, value, retain=True)
        values[topic] = value.decode()
    recording.publish("a1", "plants/17/setup/changed", b"second", retain=True)
    recording.publish("a1", "plants/17/setup/deleted", b"", retain=True)

    outcome = {
        "values": {topic: value for topic, value in values.items() if value},
        "deleted": [topic for topic, value in values.items() if not value],
    }
    recording.expected["synced"] = [
        {"at": None, "prefix": "sync/", **outcome},
        {"at": "c1", "prefix": "plant/sync/", **outcome},
        {"at": "s1", "prefix": "setup/", "values": {"kept": "first", "changed": "second"}, "deleted": ["deleted"]},
    ]


def record_retained_messages(recording: Recording) -> None:
    """Writes enough retained messages to cause a Raft snapshot, and a few more that are only in the log."""
    retained: dict[str, Fingerprint] = {}

    def retain(node: str, topic: str, payload: bytes, qos: int = 1, properties: Properties = ()) -> None:
        recording.publish(node, topic, payload, qos, properties, retain=True)
        if payload:
            retained[topic] = fingerprint(topic, payload, qos, properties, retain=True)
        else:
            del retained[topic]

    retain("a1", "r/large", recording.unique_payload(900_000))
    text_properties: Properties = [[packets.PAYLOAD_FORMAT, 1], [packets.RESPONSE_TOPIC, "reply/ü"]]
    retain("a2", "r/äöü/测试/🚚", "Käse 测试".encode(), 2, text_properties)
    retain("a1", "büro/1", bytes(range(256)))
    retain("a1", "r/expires", recording.unique_payload(9), 1, [[packets.MESSAGE_EXPIRY, LIFETIME]])
    retain("a1", "r/qos0", recording.unique_payload(3), 0)
    retain("a1", "r/gone", b"x")
    retain("a2", "r/gone", b"")
    retain("a1", "r//empty level/", b"x")
    for index in range(420):
        node = recording.members[index % len(recording.members)]
        payload = recording.unique_payload(index * 37 % 500)
        retain(node, f"r/{index % 12}/{index}", payload, 1 + index % 2, sample_properties(index // 2))
    retain("a1", "r/0/0", b"")
    retain("a2", "r/1/1", b"changed", 2, sample_properties(2))
    retain("a1", "r/late", recording.unique_payload(70_000), 1, sample_properties(2))
    recording.expected["retained"] = sorted(retained.values())

    fields = "topic qos publish_at from_clientid from_username link expiry_at payload_bytes"
    records = {
        topic: pick(recording.call("a1", f"/retainer/message/{quote(topic)}"), fields)
        for topic in ("r/large", "r/expires", "r/late", "r/2/2", "sync/kept", "sync/own")
    }
    require(records["sync/kept"]["link"] == "corpus-c", "sync/kept does not name the link that delivered it")
    recording.expected["retained_records"] = list(records.values())
