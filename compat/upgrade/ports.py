"""Finds free loopback ports for a run."""

import contextlib
import socket
from collections.abc import Iterator

from harness.nodes import NodeError, Ports, require_free
from upgrade.layout import JOINER, MEMBERS, REMOTES

# The system never assigns ports in this range by itself, so a stopped node finds its ports free again.
_BLOCKS = range(4200, 5000, 40)
_NODES = [*MEMBERS, *REMOTES, JOINER]
# The TLS listeners for links, and the relays in front of them.
_OTHERS = [f"{kind}-{node}" for kind in ("tls", "relay") for node in _NODES]


@contextlib.contextmanager
def reserve_ports() -> Iterator[Ports]:
    """Yields a block of free ports. Listens on the port before it, so that concurrent runs skip the block."""
    for first in _BLOCKS:
        ports = Ports(first + 1, _NODES, _OTHERS)
        with contextlib.ExitStack() as reservation:
            try:
                reservation.enter_context(socket.create_server(("127.0.0.1", first)))
                require_free(ports.all())
            except (OSError, NodeError):
                continue
            yield ports
            return
    raise NodeError(f"no block of {_BLOCKS.step} ports from {_BLOCKS.start} to {_BLOCKS.stop} is free on 127.0.0.1")
