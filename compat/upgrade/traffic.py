"""The clients of a run, and the checks that their messages keep flowing."""

from collections.abc import Iterator, Sequence

from checks.report import Report
from harness.nodes import NodeError, Nodes
from harness.waiting import poll
from upgrade.findings import conclude
from upgrade.layout import MEMBERS, NODES_OF, ROUTES, Route
from upgrade.progress import wait_for_zero
from upgrade.publisher import Publisher
from upgrade.session import Session
from upgrade.streams import Stream
from upgrade.subscriber import Subscriber

# The number of new messages that each stream must have acknowledged in each phase. It covers all retained steps.
PHASE_MESSAGES = 4


class Traffic:
    """Each node starts with a publisher for each QoS, a connected subscriber and an offline one."""

    def __init__(self, nodes: Nodes, report: Report) -> None:
        self.publishers: list[Publisher] = []
        self.connected: list[Subscriber] = []
        self.offline: list[Subscriber] = []
        self._nodes = nodes
        self._report = report

    def __enter__(self) -> "Traffic":
        return self

    def __exit__(self, *_exception: object) -> None:
        for session in self.sessions:
            session.stop()

    @property
    def streams(self) -> list[Stream]:
        return [stream for publisher in self.publishers for stream in publisher.streams]

    @property
    def sessions(self) -> list[Session]:
        return [*self.publishers, *self.connected, *self.offline]

    @property
    def faults(self) -> list[str]:
        return [f"{session.name}: {fault}" for session in self.sessions for fault in session.faults]

    def start(self) -> None:
        for cluster, nodes in NODES_OF.items():
            for node in nodes:
                # The clients of one member use MQTT 3.1.1.
                version = 4 if node == MEMBERS[1] else 5
                self.publishers += [Publisher(self._nodes.ports, cluster, node, qos, version) for qos in (1, 2)]
                self.connected.append(Subscriber(self._nodes, cluster, node, "connected", version))
                self.offline.append(Subscriber(self._nodes, cluster, node, "offline", version))
        for subscriber in self.connected:
            subscriber.start()
        for route in ROUTES:
            for node in NODES_OF[route.source]:
                self._wait_for_route(route, node)
        for publisher in self.publishers:
            publisher.start()

    def avoid(self, *nodes: str) -> None:
        """Makes all clients leave these nodes, and no others."""
        for session in self.sessions:
            session.avoided = frozenset(nodes)

    def check_flow(self, delivering: Sequence[Route] = ROUTES) -> None:
        """New messages must be acknowledged on all routes, and reach the connected subscribers of `delivering`."""
        firsts = [(stream, len(stream.sent)) for stream in self.streams]

        def stalls() -> Iterator[str]:
            for stream, first in firsts:
                new = [write for write in stream.acknowledged if write.number >= first][:PHASE_MESSAGES]
                if len(new) < PHASE_MESSAGES:
                    yield f"{stream.name} is not acknowledged"
                elif stream.route in delivering and not stream.retain:
                    for subscriber in self.connected:
                        if stream.route in subscriber.routes and new[-1].payload not in subscriber.received(
                            stream.name
                        ):
                            yield f"{stream.name} does not reach {subscriber.name} at {subscriber.node}"

        wait_for_zero(lambda: 0 if self.faults else len(list(stalls())))
        problems = self.faults or list(stalls())
        name = f"messages are acknowledged on all routes, and delivered on {', '.join(r.name for r in delivering)}"
        conclude(self._report, name, problems)

    def finish(self) -> None:
        """Ends the publishing, and connects the offline subscribers."""
        for publisher in self.publishers:
            publisher.finish()
        for subscriber in self.offline:
            subscriber.start()
        busy = poll(
            lambda: [publisher.name for publisher in self.publishers if not publisher.finished.is_set()],
            lambda busy: not busy,
        )
        self._report.check(not busy, "each publisher's last message is answered", busy)

    def _wait_for_route(self, route: Route, node: str) -> None:
        """A new link carries a route only once it has announced the subscription."""
        topic = f"{route.name}/probe/{node}"
        client = self._nodes.connect(node, "probe", clean=True)

        def probe_arrives() -> bool:
            client.publish(topic, b"probe")
            return all(subscriber.received(topic) for subscriber in self.connected if route in subscriber.routes)

        if not poll(probe_arrives, interval=0.05):
            raise NodeError(f"the route {route.name} carries no message from {node}")
        client.disconnect()
