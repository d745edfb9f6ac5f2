"""The clusters of a run, their nodes, and the paths that messages take between them."""

from typing import NamedTuple

# The cluster that is upgraded, the cluster that is linked to it, and its site. A link bears its remote's name.
MAIN = "main"
LINKED = "linked"
SITE = "site"

MEMBERS = ("n1", "n2", "n3")
# A remote has one node, with the name of its cluster.
REMOTES = (LINKED, SITE)
NODES_OF = {MAIN: MEMBERS, LINKED: (LINKED,), SITE: (SITE,)}
# A node with an empty data folder, which asks to join the main cluster.
JOINER = "joiner"


class Route(NamedTuple):
    """Carries the topics below `name` from the publishers of one cluster to the subscribers of another, or its own."""

    name: str
    source: str
    sink: str

    @property
    def filter(self) -> str:
        return f"{self.name}/#"


WITHIN = Route("within", MAIN, MAIN)
TO_LINKED = Route("to-linked", MAIN, LINKED)
FROM_LINKED = Route("from-linked", LINKED, MAIN)
TO_SITE = Route("to-site", MAIN, SITE)
FROM_SITE = Route("from-site", SITE, MAIN)
ROUTES = (WITHIN, TO_LINKED, FROM_LINKED, TO_SITE, FROM_SITE)


def full_name(node: str) -> str:
    return f"{node}@127.0.0.1"
