"""Forms the three clusters with the old program, and links them."""

from harness import processes
from harness.nodes import ADMIN_KEY, NodeError
from harness.waiting import poll
from upgrade.layout import (
    FROM_LINKED,
    FROM_SITE,
    JOINER,
    LINKED,
    MAIN,
    MEMBERS,
    REMOTES,
    SITE,
    TO_LINKED,
    TO_SITE,
    full_name,
)
from upgrade.programs import MixedNodes
from upgrade.relay import Relay

USERS = "/authentication/password_based:built_in_database/users"


def form_clusters(nodes: MixedNodes) -> None:
    """The members share a secret and a member list, and `cluster init` creates their cluster."""
    (nodes.folder / "data").mkdir()
    (nodes.folder / "keys").write_text(f"{ADMIN_KEY}:administrator\n")
    secret = processes.output_of(nodes.old, "cluster", "secret").strip()
    seeds = ", ".join(f'"127.0.0.1:{nodes.ports.cluster(member)}"' for member in MEMBERS)
    for node in (*MEMBERS, JOINER):
        _write_config(nodes, node, MAIN, f'cluster.join {{ seeds = [{seeds}], token = "{secret}" }}')
    for remote in REMOTES:
        _write_config(nodes, remote, remote, "cluster.init = true")

    for node in (*MEMBERS, *REMOTES):
        nodes.spawn(node)
    init = poll(
        lambda: nodes.command(MEMBERS[0], "cluster", "init", "--data-dir", str(nodes.data_folder(MEMBERS[0]))),
        lambda result: result.returncode == 0,
    )
    if init.returncode != 0:
        raise NodeError(f"`cluster init` failed: {init.stderr}")
    nodes.wait_until_ready(*MEMBERS, *REMOTES)
    for node in (MEMBERS[0], *REMOTES):
        # The login that `Client` uses by default.
        nodes.call(node, USERS, "POST", {"user_id": "reader", "password": "test-pw-reader", "is_superuser": True})


def create_links(nodes: MixedNodes, relay: Relay) -> None:
    """Invites both remotes. The links use TLS, pass through the relay, and synchronise retained values."""
    common = {"server": relay.addresses(*MEMBERS), "sync_retained": True}
    invitation = {"name": LINKED, "topics": [FROM_LINKED.filter], "topics_back": [TO_LINKED.filter]}
    token = nodes.call(MEMBERS[0], "/cluster/invitations", "POST", common | invitation)["token"]
    nodes.call(LINKED, "/cluster/invitation", "POST", {"token": token, "server": relay.addresses(LINKED)})

    invitation = {"name": SITE, "from_site": [FROM_SITE.filter], "to_site": [TO_SITE.filter]}
    token = nodes.call(MEMBERS[0], "/sites", "POST", common | invitation)["token"]
    nodes.call(SITE, "/cluster/invitation", "POST", {"token": token})


def _write_config(nodes: MixedNodes, node: str, cluster: str, membership: str) -> None:
    ports = nodes.ports
    (nodes.folder / f"{node}.conf").write_text(f"""\
node {{ name = "{full_name(node)}", data_dir = "data/{node}" }}
cluster {{ name = {cluster}, listen = "127.0.0.1:{ports.cluster(node)}" }}
{membership}
listeners.tcp.default.bind = "127.0.0.1:{ports.mqtt(node)}"
listeners.ssl.default {{ bind = "127.0.0.1:{ports.other(f"tls-{node}")}", ssl_options.self_signed = true }}
dashboard.listeners.http.bind = "127.0.0.1:{ports.api(node)}"
api_key.bootstrap_file = keys
# A cheap hash, because the clients reconnect often.
authentication = [{{ mechanism = password_based, backend = built_in_database, password_hash_algorithm.name = sha256 }}]
# Far more than a run can publish. The same holds for the default size of a link's buffer.
limits {{ session_stored_messages = 10000000, session_stored_bytes = 1GB }}
""")
