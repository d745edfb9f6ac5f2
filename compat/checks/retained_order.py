"""Checks of retained values that both sides of a link changed while they were apart, in the archive `regions`.

The latest write, deletion or expired will must win on both sides. In topics, `here` is the hub and `there` the remote.
"""

from checks.common import ArchiveChecks

# For each remote, the prefixes of the synchronised topics at the hub and at that remote.
PREFIXES = {"b1": ("status/", "status/"), "s1": ("plants/1/shared/", "shared/")}
# The build writes this value before the sides meet. It must win against the value that the other side has stored.
NEW_VALUE = "upgraded"


class RetainedOrderChecks(ArchiveChecks):
    def overwrite_retained_at_hub(self) -> None:
        for prefix, _ in PREFIXES.values():
            for topic in self._overwritten("here"):
                self.publish(self.members[0], prefix + topic, NEW_VALUE, retain=True)

    def overwrite_retained_at_remotes(self) -> None:
        for remote, (_, prefix) in PREFIXES.items():
            for topic in self._overwritten("there"):
                self.publish(remote, prefix + topic, NEW_VALUE, retain=True)

    def check_retained_order(self) -> None:
        # A deleted topic has the value "".
        values = self.expected["retained"] | dict.fromkeys(self._overwritten("here", "there"), NEW_VALUE)
        present = {topic: value for topic, value in values.items() if value}
        for remote, prefixes in PREFIXES.items():
            sides = list(zip((self.members[0], remote), prefixes, strict=True))
            for node, prefix in sides:
                self.wait_for_retained(node, prefix, present)
            # Reads again, because the side that was right first could have taken an outdated value since.
            for node, prefix in sides:
                found = self.nodes.retained_values(node, prefix)
                for topic in sorted({*values, *found}):
                    self.report.equal(found.get(topic), present.get(topic), f"retained sync: {prefix}{topic} at {node}")

    def _overwritten(self, *sides: str) -> list[str]:
        return [f"{age}/upgraded-{side}" for age in self.expected["ages"] for side in sides]
