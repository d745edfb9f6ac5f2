"""What a publisher writes on one route, and the record of what was acknowledged."""

from dataclasses import dataclass, field
from typing import NamedTuple

from upgrade.layout import Route


class Write(NamedTuple):
    number: int
    topic: str
    payload: bytes


@dataclass
class Stream:
    """Numbered messages on one topic, or numbered retained writes on several."""

    route: Route
    publisher: str
    qos: int
    retain: bool
    # Every write in order, including refused ones and the one in flight. A write's number is its index.
    sent: list[Write] = field(default_factory=list)
    acknowledged: list[Write] = field(default_factory=list)

    @property
    def name(self) -> str:
        """Also the topic, or the prefix of the topics."""
        return f"{self.route.name}/{self.publisher}/{'retained' if self.retain else 'numbers'}"

    def next_write(self) -> Write:
        number = len(self.sent)
        write = Write(number, self.name, b"%d" % number)
        if self.retain:
            write = self._retained_write(write)
        self.sent.append(write)
        return write

    def final_values(self) -> dict[str, set[bytes]]:
        """What each retained topic may hold: its last acknowledged write, or a later one. Empty means no value."""
        acknowledged = set(self.acknowledged)
        values: dict[str, set[bytes]] = {}
        for write in self.sent:
            if write in acknowledged:
                values[write.topic] = set()
            values.setdefault(write.topic, {b""}).add(write.payload)
        return values

    def _retained_write(self, write: Write) -> Write:
        """Every step of an upgrade meets values that stay, that are replaced, and that are deleted."""
        turn, step = divmod(write.number, 4)
        match step:
            case 0:
                return write._replace(topic=f"{self.name}/kept-{turn}")
            case 1:
                return write._replace(topic=f"{self.name}/replaced")
            case 2:
                return write._replace(topic=f"{self.name}/deleted-{turn + 2}")
            case _:
                return write._replace(topic=f"{self.name}/deleted-{turn}", payload=b"")
