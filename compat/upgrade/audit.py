"""Compares what has arrived with what was acknowledged, by the promises of docs/guarantees.md."""

import functools
import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping

from checks.report import Report
from harness.nodes import Nodes
from harness.waiting import concurrently, poll
from upgrade.findings import conclude
from upgrade.layout import NODES_OF, WITHIN
from upgrade.progress import wait_for_zero
from upgrade.streams import Stream
from upgrade.subscriber import Subscriber
from upgrade.traffic import Traffic

# Describes each way in which the deliveries of a stream to a subscriber break a promise.
Rule = Callable[[Stream, Subscriber], Iterable[str]]


def audit(nodes: Nodes, traffic: Traffic, report: Report) -> None:
    """Call it after `Traffic.finish`."""
    subscribers = traffic.connected + traffic.offline
    pairs = [(stream, to) for stream in traffic.streams for to in subscribers if stream.route in to.routes]

    def violations(rule: Rule) -> list[str]:
        return [f"{stream.name} at {to.name}: {text}" for stream, to in pairs for text in rule(stream, to)]

    wait_for_zero(lambda: sum(len(_missing_numbers(*pair)) for pair in pairs) + len(violations(_outdated)), 0.5)
    conclude(
        report, "each node has the last acknowledged retained values", _wrong_stored_values(nodes, traffic.streams)
    )
    total = sum(len(stream.acknowledged) for stream in traffic.streams)
    conclude(report, f"all {total} acknowledged messages have reached each of their subscribers", violations(_missing))
    conclude(report, "each subscriber has ended with the last retained values", violations(_outdated))
    conclude(report, "no QoS 2 message has come twice within the cluster", violations(_repeated))
    conclude(report, "each publisher's messages have kept their order", violations(_overtaken))
    conclude(report, "no message has been altered", violations(_unknown))
    conclude(report, "each client has kept its session", traffic.faults)


def _missing_numbers(stream: Stream, subscriber: Subscriber) -> list[int]:
    received = functools.cache(lambda topic: set(subscriber.received(topic)))
    return [write.number for write in stream.acknowledged if write.payload not in received(write.topic)]


def _missing(stream: Stream, subscriber: Subscriber) -> Iterator[str]:
    if missing := _missing_numbers(stream, subscriber):
        yield f"{len(missing)} of {len(stream.acknowledged)} are missing: {_ranges(missing)}"


def _outdated(stream: Stream, subscriber: Subscriber) -> Iterator[str]:
    if stream.retain:
        values = stream.final_values()
        yield from _differences(values, {topic: (subscriber.received(topic) or [b""])[-1] for topic in values})


def _repeated(stream: Stream, subscriber: Subscriber) -> Iterator[str]:
    """QoS 1 and links deliver at least once."""
    if stream.qos == 2 and stream.route == WITHIN:
        counts = Counter(subscriber.received(stream.name))
        if repeated := [int(payload) for payload, count in counts.items() if count > 1]:
            yield _ranges(repeated)


def _overtaken(stream: Stream, subscriber: Subscriber) -> Iterator[str]:
    """A message that comes again can follow newer ones, so only its first arrival counts."""
    if not stream.retain:
        acknowledged = {write.payload for write in stream.acknowledged}
        numbers = [
            int(payload) for payload in dict.fromkeys(subscriber.received(stream.name)) if payload in acknowledged
        ]
        yield from (f"{late} after {early}" for early, late in itertools.pairwise(numbers) if late < early)


def _unknown(stream: Stream, subscriber: Subscriber) -> Iterator[str]:
    sent = {(write.topic, write.payload) for write in stream.sent}
    for topic in {topic for topic, _ in sent}:
        yield from (f"{payload!r} on {topic}" for payload in subscriber.received(topic) if (topic, payload) not in sent)


def _wrong_stored_values(nodes: Nodes, streams: list[Stream]) -> list[str]:
    """A new subscriber at any node at either end of a route must get the route's final values."""

    def read(node: str, cluster: str) -> list[str]:
        expected: dict[str, set[bytes]] = {}
        for stream in streams:
            if stream.retain and cluster in (stream.route.source, stream.route.sink):
                expected |= stream.final_values()
        client = nodes.connect(node, f"{node}-new", clean=True)
        client.subscribe([("+/+/retained/#", 1)])
        messages = client.receive_all(
            (topic for topic, allowed in expected.items() if b"" not in allowed), lambda message: message.topic
        )
        client.disconnect()
        stored = {message.topic: message.payload for message in messages if message.retain}
        return [f"{node}: {text}" for text in _differences(expected, stored)]

    places = [(node, cluster) for cluster, names in NODES_OF.items() for node in names]
    results = concurrently(lambda place: poll(lambda: read(*place), lambda wrong: not wrong), places)
    return [line for wrong in results for line in wrong]


def _differences(expected: Mapping[str, set[bytes]], found: Mapping[str, bytes]) -> Iterator[str]:
    for topic, allowed in expected.items():
        if (value := found.get(topic, b"")) not in allowed:
            yield f"{topic} is {value!r} instead of {' or '.join(map(repr, sorted(allowed)))}"


def _ranges(numbers: list[int]) -> str:
    """Writes [1, 2, 3, 7] as "1-3, 7"."""
    groups = itertools.groupby(enumerate(sorted(numbers)), lambda pair: pair[1] - pair[0])
    runs = [[number for _, number in group] for _, group in groups]
    return ", ".join(f"{run[0]}-{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs)
