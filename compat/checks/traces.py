"""Checks of the running trace, in the archives from 0.4.0 on."""

import time

from checks.common import ArchiveChecks, items_of, matches
from harness.waiting import poll


class TraceChecks(ArchiveChecks):
    def is_trace_running(self) -> bool:
        """Whether the recorded trace, which lasts an hour, has enough time left for its check."""
        return time.time() < float(self.expected["trace"]["until"]) - 600

    def check_trace(self) -> None:
        trace = self.expected["trace"]["view"]
        node = self.members[-1]
        response = self.nodes.api(node, "/traces")
        is_listed = any(matches(trace, item) for item in items_of(response))
        self.report.check(is_listed, "trace: is listed", (trace, response))
        if not is_listed:
            return
        publisher = self.nodes.connect(node, "traced", clean=True)

        def records_a_message() -> bool:
            publisher.publish("traced/1", b"x")
            return "traced/1" in str(self.nodes.api(node, f"/traces/{trace['id']}").body)

        self.report.check(poll(records_a_message), "trace: records new messages")
        publisher.disconnect()
