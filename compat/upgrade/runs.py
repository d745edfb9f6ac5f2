"""The two ways through an upgrade, phase by phase."""

import contextlib
from collections.abc import Iterator

from checks.report import Report
from upgrade import forming, refusals, status
from upgrade.audit import audit
from upgrade.layout import MEMBERS, WITHIN
from upgrade.programs import MixedNodes
from upgrade.relay import Relay
from upgrade.traffic import Traffic

FIRST, SECOND, THIRD = MEMBERS


class PhaseError(Exception):
    """A check has failed, and the following phases would only wait for their timeouts."""


class Run:
    def __init__(self, nodes: MixedNodes, relay: Relay, traffic: Traffic, report: Report) -> None:
        self._nodes = nodes
        self._relay = relay
        self._traffic = traffic
        self._report = report

    def full_stop(self) -> None:
        """One node is upgraded by mistake and gets its old program back. Then all are upgraded in a full stop."""
        nodes, traffic, report = self._nodes, self._traffic, self._report
        self._begin()
        with self._phase("mistake"):
            before = self._upgrade_first_alone()
            nodes.stop(FIRST)
            refusals.check_unchanged(nodes, report, FIRST, before, "after it has stopped")
        with self._phase("old program back"):
            nodes.install(nodes.old, FIRST)
            nodes.start(FIRST)
            status.check_healthy(nodes, report)
            traffic.check_flow()
        with self._phase("lines cut"):
            self._relay.cut(*nodes.ports.nodes)
            traffic.check_flow(delivering=[WITHIN])
            status.check_backlogs(nodes, traffic, report)
        with self._phase("full stop"):
            nodes.stop_together(*MEMBERS)
            nodes.install(nodes.new, *MEMBERS)
            nodes.start(*MEMBERS)
            # With the lines still cut, only the stored routes can tell the new program what to buffer.
            traffic.check_flow(delivering=[WITHIN])
            status.check_backlogs(nodes, traffic, report)
        with self._phase("lines restored"):
            self._relay.restore()
            traffic.check_flow()
        self._end()

    def node_by_node(self) -> None:
        """The mistake goes on until a majority runs the new program. The last node follows later."""
        nodes, traffic, report = self._nodes, self._traffic, self._report
        self._begin()
        with self._phase("mistake"):
            self._upgrade_first_alone()
        with self._phase("majority"):
            nodes.stop(SECOND)
            nodes.install(nodes.new, SECOND)
            nodes.start(SECOND)
            nodes.wait_until_ready(FIRST)
            status.check_members(nodes, report, down=THIRD)
            refusals.check_left_behind(nodes, report, THIRD)
            # A node without a quorum keeps its connections. End them, as a load balancer does when /readyz fails.
            traffic.avoid(THIRD)
            self._relay.cut(THIRD)
            traffic.check_flow()
        with self._phase("old program refused"):
            refusals.check_advice(nodes, report, FIRST, THIRD)
            refusals.check_old_joiner(nodes, report)
            status.check_members(nodes, report, down=THIRD)
            nodes.stop(FIRST)
            refusals.check_no_way_back(nodes, report, FIRST)
            nodes.start(FIRST)
            traffic.check_flow()
        with self._phase("last node"):
            nodes.stop(THIRD)
            nodes.install(nodes.new, THIRD)
            nodes.start(THIRD)
            traffic.avoid()
            self._relay.restore()
            traffic.check_flow()
        self._end()

    def _begin(self) -> None:
        with self._phase("old cluster"):
            forming.form_clusters(self._nodes)
            forming.create_links(self._nodes, self._relay)
            self._traffic.start()
            status.check_healthy(self._nodes, self._report)
            status.check_links(self._nodes, self._report)
            self._traffic.check_flow()

    def _upgrade_first_alone(self) -> dict[str, str]:
        """Leaves the first node waiting. Returns the digests of its data folder as the old program left it."""
        nodes, report = self._nodes, self._report
        nodes.stop(FIRST)
        before = nodes.data_digests(FIRST)
        nodes.install(nodes.new, FIRST)
        nodes.spawn(FIRST)
        refusals.check_waiting(nodes, report, FIRST)
        status.check_members(nodes, report, down=FIRST)
        self._traffic.check_flow()
        refusals.check_serves_nobody(nodes, report, FIRST)
        refusals.check_unchanged(nodes, report, FIRST, before, "while it waits")
        return before

    def _end(self) -> None:
        with self._phase("end"):
            status.check_healthy(self._nodes, self._report)
            self._traffic.finish()
            audit(self._nodes, self._traffic, self._report)
            status.check_links(self._nodes, self._report)
            status.check_logs(self._nodes, self._report)

    @contextlib.contextmanager
    def _phase(self, name: str) -> Iterator[None]:
        self._report.progress(name)
        with self._report.section(name):
            yield
        if self._report.failed:
            raise PhaseError


RUNS = {"full-stop": Run.full_stop, "node-by-node": Run.node_by_node}
