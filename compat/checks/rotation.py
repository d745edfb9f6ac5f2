"""Checks of a rotation of the self-signed key that one site has not followed yet, in the archive `regions`."""

from checks.common import ArchiveChecks, matches

# Each site, and the prefix of its topics at the hub. s2 was down when the rotation began.
SITES = {"s1": "plants/1/", "s2": "plants/2/"}


class RotationChecks(ArchiveChecks):
    def check_rotation_is_pending(self) -> None:
        status, body = self.nodes.api(self.members[0], "/rotation")
        unchanged = status == 200 and matches(self.expected["rotation"], body)
        self.report.check(unchanged, "rotation: has both certificates and waits for s2", body)
        response = self.nodes.api(self.members[0], "/rotation/finish", "POST", {})
        self.report.check(400 <= response.status < 500, "rotation: cannot be finished without s2", response)

    def check_rotation_finishes(self) -> None:
        hub = self.members[0]

        def pending() -> object:
            response = self.nodes.api(hub, "/rotation")
            return response.body["pending"] if response.status == 200 else response

        self.check_becomes(pending, [], "rotation: s2 follows")
        status, body = self.nodes.api(hub, "/rotation/finish", "POST", {})
        self.report.check(status == 200 and len(body["certificates"]) == 1, "rotation: can be finished", body)

        # The restart forces a handshake with the new key.
        self.nodes.stop_together(*SITES)
        self.nodes.start(*SITES)
        for site, prefix in SITES.items():
            self.publish(site, "shared/rotated/1", "new key", retain=True)
            found = self.wait_for_retained(hub, f"{prefix}shared/rotated/", {"1": "new key"})
            self.report.equal(found, {"1": "new key"}, f"rotation: {site} connects with the new key")
