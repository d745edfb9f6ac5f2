"""Checks of the delayed wills of clients that changed region while the regions were apart, in the archive `regions`."""

from collections.abc import Collection
from functools import partial

from checks.common import ArchiveChecks
from harness.waiting import concurrently


class MovedClientChecks(ArchiveChecks):
    def check_wills_of_moved_clients(self, regions: Collection[str]) -> None:
        """Ending a session publishes its will, unless the client has since connected to the other region.

        A region is named by one of its nodes, and that name is the payload of its wills.
        """
        visits: dict[str, list[str]] = self.expected["trucks"]
        for client_id, (*left, _) in visits.items():
            for node in left:
                self.check_becomes(partial(self._has_departed, node, client_id), True, f"{node}: {client_id} has left")
                self.delete_session(node, client_id)
        for client_id, (*_, last) in visits.items():
            self.delete_session(last, client_id)

        def check(node: str) -> None:
            wanted = {(f"will/{client_id}", node) for client_id, (*_, last) in visits.items() if last == node}
            self.check_queue_holds(node, "will-reader", wanted)

        concurrently(check, regions)

    def _has_departed(self, node: str, client_id: str) -> bool:
        status, body = self.nodes.api(node, f"/clients/{client_id}")
        return status == 200 and bool(body.get("departed"))
