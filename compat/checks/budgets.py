"""Checks of the traffic classes and monthly volumes of links, in the archives from 0.3.0 on."""

import time

from checks.common import ArchiveChecks, Record
from harness.waiting import poll


class BudgetChecks(ArchiveChecks):
    def is_recorded_month(self) -> bool:
        """Whether the recorded volumes still count, and will for the rest of this run."""
        return time.time() < float(self.expected["volume"]["until"]) - 3600

    def check_backlogs(self) -> None:
        for link, counts in self.expected["backlogs"].items():
            self._check_backlog(link, counts)

    def check_volumes(self, *, may_have_grown: bool = False) -> None:
        for link, used in self.expected["volume"]["used"].items():
            self._check_volume(link, used, may_have_grown)

    def check_exempt_class(self) -> None:
        found = poll(lambda: self._backlog("metered"), lambda found: found.get("alarms") == 0)
        is_held = found.get("readings", 0) >= self.expected["backlogs"]["metered"]["readings"]
        self.report.check(found.get("alarms") == 0 and is_held, "link metered: only the exempt class is sent", found)

    def raise_volume(self) -> None:
        """Lets the link whose volume is used up send its backlog."""
        response = self.edit_link("metered", "cap", volume="100MB/month")
        self.report.check(response.status == 200, "link metered: its volume can be raised", response)

    def _check_backlog(self, link: str, counts: dict[str, int]) -> None:
        def is_complete(found: dict[str, int]) -> bool:
            # After a kill, the backlog of the lost member may come on top.
            if "load" in self.expected:
                return all(found.get(name, 0) >= count for name, count in counts.items())
            return counts.items() <= found.items()

        found = poll(lambda: self._backlog(link), is_complete)
        self.report.check(is_complete(found), f"link {link}: size of the backlog", (found, counts))

    def _check_volume(self, link: str, used: int, may_have_grown: bool) -> None:
        def is_kept(volume: Record | None) -> bool:
            if not volume:
                return False
            # Each node stores its count after a thousandth of the volume, so that much may be missing.
            least = used - len(self.expected["nodes"]) * volume["limit"] / 1000
            return least <= volume["used"] and (may_have_grown or volume["used"] < used * 1.5)

        volume = poll(lambda: self._metrics(link).get("volume"), is_kept)
        self.report.check(is_kept(volume), f"link {link}: used volume", (volume, used))

    def _backlog(self, link: str) -> dict[str, int]:
        """The number of buffered messages by class. The key "" has that of the whole link."""
        metrics = self._metrics(link)
        parts = [metrics, *metrics.get("classes", [])] if metrics else []
        return {part.get("name", ""): part["buffer"]["messages"] for part in parts}

    def _metrics(self, link: str) -> Record:
        status, body = self.nodes.api(self.members[0], f"/cluster/links/link/{link}/metrics")
        return body["metrics"] if status == 200 else {}
