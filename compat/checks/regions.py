"""Checks of the archive `regions`.

The cluster forms a region with b1, copies its logins, and is the hub of the sites s1 and s2. They were recorded while
apart. The cluster starts alone, then the remotes start alone, and then all meet.

Most things exist in two ages: `early` ones are in Raft snapshots, `late` ones only in logs and link buffers.
"""

from checks.accounts import AccountChecks
from checks.common import matches
from checks.copied_logins import CopiedLoginChecks
from checks.moved_clients import MovedClientChecks
from checks.retained_order import RetainedOrderChecks
from checks.rotation import RotationChecks
from harness.waiting import concurrently

# One node of each region, and its link to the other.
REGION_LINKS = {"a1": "corpus-b1", "b1": "corpus-a"}


class RegionChecks(AccountChecks, CopiedLoginChecks, MovedClientChecks, RetainedOrderChecks, RotationChecks):
    def run(self) -> None:
        remotes = self.expected["remotes"]
        self.disable_balancing()

        self.nodes.start(*self.members)
        self.report.progress("started")
        self._check_region_settings()
        self.check_copied_logins()
        concurrently(self.check_accounts, self.expected["ages"])
        self.check_rotation_is_pending()
        self.overwrite_retained_at_hub()
        self.nodes.stop_together(*self.members)
        self.report.progress("cluster checked alone")

        self.nodes.start(*remotes)
        self.overwrite_retained_at_remotes()
        self.nodes.stop_together(*remotes)

        self.nodes.start(*self.members, *remotes)
        self.report.progress("restarted, with the remotes")
        self.check_retained_order()
        self.check_copies_follow_source()
        self.report.progress("retained values and logins checked")
        for node, link in REGION_LINKS.items():
            self._check_region_is_active(node, link)
        self.check_wills_of_moved_clients(REGION_LINKS)
        self.report.progress("wills checked")
        self.check_rotation_finishes()

    def _check_region_settings(self) -> None:
        status, body = self.nodes.api("a1", f"/cluster/links/link/{REGION_LINKS['a1']}")
        unchanged = status == 200 and matches(self.expected["region"], body.get("region"))
        self.report.check(unchanged, "region settings of the link", body)

    def _check_region_is_active(self, node: str, link: str) -> None:
        def state_and_pending() -> tuple[str | None, int | None]:
            status, body = self.nodes.api(node, f"/cluster/links/link/{link}")
            region = (body.get("region_status") if status == 200 else None) or {}
            return region.get("state"), region.get("pending")

        self.check_becomes(state_and_pending, ("active", 0), f"{node}: the other region has all changes")
