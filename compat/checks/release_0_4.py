"""Checks of the data that is new in 0.4.0: rule sets, traces, certificates, hand-overs, will dates and link state.

The archives `stopped` and `killed` of 0.5.0 hold the same kinds of data.
"""

from datetime import datetime

from checks.certificates import CertificateChecks
from checks.common import Record, matches
from checks.http_links import STUCK_PATH
from checks.release_0_3 import Release03Checks
from checks.sites import SiteChecks
from checks.traces import TraceChecks
from harness.receiver import Receiver
from harness.rest import quote
from harness.waiting import poll

# The remote with stuck messages and a hand-over of its own. As a single node, it cannot recover them from copies.
SINGLE_NODE = "b1"


class Release04Checks(Release03Checks, CertificateChecks, SiteChecks, TraceChecks):
    # The remote of the link `picky`. As in the recording, it refuses the stuck messages at first.
    picky: Receiver

    def has_expired_data(self) -> bool:
        return super().has_expired_data() or not self.is_trace_running()

    def check_expiring_data(self) -> None:
        super().check_expiring_data()
        self.check_trace()

    def check_data_folders(self) -> None:
        with Receiver(self.nodes.ports.other("picky"), refused_prefix=STUCK_PATH) as self.picky:
            super().check_data_folders()

    def check_first_start(self) -> None:
        super().check_first_start()
        self._check_new_replicated_state()
        self._check_hand_overs(None)
        self.check_stuck_messages_are_listed(self.members)
        if self.is_trace_running():
            self.check_trace()
        self.check_revocation_lists()
        # Ending these sessions publishes their wills, which `check_before_restart` examines.
        for client_id in self.expected["dated"]:
            self.delete_session(self.members[-1], client_id)

    def check_before_restart(self) -> None:
        """A retained will has the date at which its connection ended, so it replaces only an older value."""
        wills = self.expected["dated"]
        values = {client_id: will["value"] for client_id, will in wills.items()}
        found = self.wait_for_retained(self.members[0], "dated/", values)
        for client_id, will in wills.items():
            status, body = self.nodes.api(self.members[0], f"/retainer/message/{quote(f'dated/{client_id}')}")
            has_date = status == 200 and abs(datetime.fromisoformat(body["publish_at"]).timestamp() - will["at"]) < 3
            name = f"retained will of {client_id}: the newer value and its date"
            self.report.check(has_date and found.get(client_id) == will["value"], name, (will, body))

    def check_with_remotes(self) -> None:
        super().check_with_remotes()
        self._check_hand_overs(SINGLE_NODE)
        self.check_stuck_messages_are_listed([SINGLE_NODE])
        self.check_stuck_messages_arrive(self.picky, [self.members[0], SINGLE_NODE])
        self.check_site_edits()
        self.check_new_site()
        self.check_cluster_invitation()

    def check_http_backlogs(self, receiver: Receiver) -> None:
        super().check_http_backlogs(receiver)
        self.check_http_lines(receiver)

    def check_restored_state(self) -> None:
        super().check_restored_state()
        self._check_new_replicated_state()
        # Each of the two clusters has pinned the other's certificate.
        self.check_link_recovers("d1", "corpus-a")
        self.check_link_recovers(self.members[0], "corpus-d")

    def _check_new_replicated_state(self) -> None:
        self.check_self_signed_certificate()
        for path, document in self.expected["documents"]:
            status, body = self.nodes.api(self.members[-1], path)
            self.report.check(status == 200 and matches(document, body), path, body)
        value = self.nodes.retained_value(self.members[-1], "$corpus/kept")
        self.report.equal(value, "dollar", "retained message on a topic that starts with $")

    def _check_hand_overs(self, location: str | None) -> None:
        """Checks the session state that only a clean stop preserves, such as QoS 0 queues."""
        for session in self.expected["handed_over"]:
            if session["at"] == location:
                self._check_hand_over(self.node_or_member(location), session)

    def _check_hand_over(self, node: str, session: Record) -> None:
        name = f"hand-over of {session['id']}"
        path = f"/clients/{quote(session['id'])}"
        status, body = poll(lambda: self.nodes.api(node, path), lambda response: response.status == 200)
        unchanged = status == 200 and matches(session["client"], body)
        self.report.check(unchanged, f"{name}: last login, drops and denied actions", (session["client"], body))
        self.check_delivery(name, self.resume(node, session, session["messages"]), session["messages"])
