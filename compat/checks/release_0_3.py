"""Checks of the data that is new in 0.3.0: several homes per node, bans, mountpoints, join tokens and link features."""

import shutil

from checks.budgets import BudgetChecks
from checks.common import login_options
from checks.http_links import HttpLinkChecks
from checks.release_0_2 import Release02Checks
from harness import processes
from harness.nodes import Nodes
from harness.receiver import Receiver
from harness.waiting import poll

# The node that has a configuration in the archive, but no data.
JOINER = "j1"


class Release03Checks(Release02Checks, BudgetChecks, HttpLinkChecks):
    def run(self) -> None:
        self.disable_balancing()
        if self.has_expired_data():
            self._check_in_the_past()
        super().run()

    def has_expired_data(self) -> bool:
        return not self.is_recorded_month()

    def check_expiring_data(self) -> None:
        """Runs only if `has_expired_data`, on nodes whose clocks are set back."""
        self.check_volumes()

    def check_data_folders(self) -> None:
        super().check_data_folders()
        self._check_join_tokens()

    def check_first_start(self) -> None:
        status, body = self.nodes.api(self.members[0], "/cluster/homes")
        self.report.check(
            status == 200 and len(body["homes"]) > len(self.expected["nodes"]), "several homes per node", body
        )
        self.check_backlogs()
        self._check_tenants()
        self._check_bans()
        if self.is_recorded_month():
            self.check_volumes()

    def check_with_remotes(self) -> None:
        with Receiver(self.nodes.ports.other("http")) as receiver:
            self._check_bans()
            if self.is_recorded_month():
                self.check_volumes(may_have_grown=True)
                self.check_exempt_class()
            self.raise_volume()
            super().check_with_remotes()
            self.check_http_backlogs(receiver)

    def check_http_backlogs(self, receiver: Receiver) -> None:
        self.check_http_messages(receiver)
        self.check_http_events(receiver)

    def check_restored_state(self) -> None:
        super().check_restored_state()
        self._check_bans()

    def _check_in_the_past(self) -> None:
        """Starts a copy of the members with their clocks set back to the recording."""
        clock = processes.clock_variables(self.nodes.binary, self.expected["volume"]["at"] + 600)
        if not clock:
            self.report.skip("expired volumes and traces need libfaketime and a dynamically linked binary")
            return
        folder = shutil.copytree(self.nodes.folder, self.nodes.folder / "past")
        with Nodes(self.nodes.binary, folder, self.nodes.ports) as nodes, self.report.section("clock set back"):
            nodes.variables = self.nodes.variables | clock
            nodes.start(*self.members)
            type(self)(nodes, self.expected, self.report).check_expiring_data()

    def _check_tenants(self) -> None:
        for session in self.expected["sessions"]:
            if "mountpoint" in session:
                login = session["login"] | {"user": "device-1", "pw": "test-pw-1"}
                client = self.nodes.connect(self.members[0], session["id"], **login_options(login))
                client.close()
                self.report.check(client.connack_code != 0, f"session {session['id']}: another tenant cannot take it")

    def _check_bans(self) -> None:
        for node in self.members:
            for client_id, login, code in self.expected["bans"]:
                client = self.nodes.connect(node, client_id, clean=True, **login_options(login))
                client.close()
                self.report.equal(
                    client.connack_code, code, f"{node}: {client_id} is {'banned' if code else 'admitted'}"
                )

    def _check_join_tokens(self) -> None:
        tokens = self.expected["joining"]
        for name, token in tokens["refused"].items():
            self.report.check(not self._joins(token), f"no node joins with {name}")
        self.report.check(self._joins(tokens["valid"]), "a node joins with the valid token")

    def _joins(self, token: str) -> bool:
        def is_member() -> bool:
            return f"{JOINER}@127.0.0.1" in self.nodes.api(self.members[-1], "/cluster").body["nodes"]

        shutil.rmtree(self.nodes.folder / "data" / JOINER, ignore_errors=True)
        (self.nodes.folder / f"{JOINER}.token").write_text(token)
        process = self.nodes.spawn(JOINER)
        poll(lambda: process.poll() is not None or is_member())
        self.nodes.kill(JOINER)
        return is_member()
