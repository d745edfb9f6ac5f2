"""Records links, sites and the messages that are buffered for them."""

import time
from collections.abc import Sequence
from typing import Any, NamedTuple

from harness import packets
from harness.packets import fingerprint
from recorder.recording import (
    LIFETIME,
    PORTS,
    UNUSED_PORT,
    Record,
    Recording,
    pick,
    require,
    sample_properties,
    wait_for,
)

LONG_SESSION = {"session_expiry": "36500d"}
# Ten years, the longest validity that an invitation can have.
INVITATION_SECONDS = 3653 * 86400


class Route(NamedTuple):
    """One direction of a link. A `sink` of `None` is the main cluster."""

    description: str
    source: str
    sink: str | None
    source_prefix: str
    sink_prefix: str
    version: int = 5


ROUTES = {
    "to-b": Route("buffer of the cluster link", "a1", "b1", "to-b/", "to-b/"),
    "from-b": Route("buffer of the cluster link's remote", "b1", None, "from-b/", "from-b/"),
    "to-c": Route("buffer of the MQTT link", "a1", "c1", "data/", "plant/data/"),
    "from-c": Route("session at the MQTT link's remote", "c1", None, "plant/cmd/", "cmd/"),
    "held": Route("buffer of the paused MQTT link", "a1", "c1", "here/held/", "held/", version=4),
    "to-site": Route("queue for the site", "a1", "s1", "plants/17/orders/", "orders/"),
    "from-site": Route("buffer of the site", "s1", None, "readings/", "plants/17/readings/"),
}


def mqtt_addresses(*nodes: str) -> str:
    return ",".join(f"127.0.0.1:{PORTS.mqtt(node)}" for node in nodes)


def create_links(recording: Recording) -> None:
    def create(node: str, **settings: Any) -> None:
        recording.call(node, "/cluster/links", "POST", {"username": "link", "password": "test-pw-link", **settings})

    create(
        "a1",
        name="corpus-b",
        server=mqtt_addresses("b1"),
        clientid="corpus-a-b-",
        topics=["from-b/#"],
        pool_size=2,
        inbound={"username": "link"},
    )
    create(
        "b1", name="corpus-a", server=mqtt_addresses("a1", "a2"), clientid="corpus-b-a-", topics=["to-b/#"], pool_size=2
    )
    create(
        "a1",
        name="corpus-c",
        protocol="mqtt",
        server=mqtt_addresses("c1"),
        clientid="corpus-a-c",
        topics=["cmd/#", "sync/#"],
        send=["data/#", "sync/#"],
        remote_prefix="plant/",
        retained="sync",
        mqtt=LONG_SESSION,
    )
    create(
        "a1",
        name="held",
        protocol="mqtt",
        server=mqtt_addresses("c1"),
        clientid="corpus-a-held",
        topics=[],
        send=["held/#"],
        local_prefix="here/",
        mqtt={**LONG_SESSION, "version": "3.1.1", "keepalive": "45s"},
    )
    create(
        "a1",
        name="disabled",
        protocol="mqtt",
        enable=False,
        server=f"127.0.0.1:{UNUSED_PORT}",
        clientid="für-später",
        topics=["x/#", "büro/+/测试"],
        send=["y/#"],
        transit=True,
        mqtt={"version": "5.0", "bridge": False, "retain": False, "max_subscriptions": 7, "websocket_path": "/mqtt"},
        ssl={"enable": True, "alpn": ["mqtt"], "server_name_indication": "corpus.test"},
        buffer={"disk_max_bytes": "12MB", "max_age": "5d", "overflow": "drop_newest", "replay_rate": 200},
    )


def create_sites(recording: Recording) -> None:
    """Creates one accepted, one open and one revoked invitation."""

    def invite(name: str, **settings: Any) -> str:
        body = {"name": name, "server": mqtt_addresses("a2", "a1"), "trust": "plaintext", "valid_s": INVITATION_SECONDS}
        return str(recording.call("a1", "/sites", "POST", {**body, **settings})["token"])

    token = invite(
        "plant-17", to_site=["orders/#", "setup/#"], from_site=["readings/#"], prefix="plants/17/", sync_retained=True
    )
    recording.call("s1", "/cluster/invitation", "POST", {"token": token})
    # By default the hub keeps a site's queue for only one day.
    link = pick(
        recording.call("s1", "/cluster/links/link/corpus-a"),
        "server clientid username password topics protocol send mqtt local_prefix remote_prefix retained ssl enable",
    )
    link["mqtt"].update(LONG_SESSION)
    recording.call("s1", "/cluster/links/link/corpus-a", "PUT", link)

    recording.expected["invitation"] = {
        "at": "c1",
        "token": invite("plant-18", to_site=["plants/18/#"], from_site=[]),
        "expires": int(time.time()) + INVITATION_SECONDS,
    }
    invite("revoked", to_site=["plants/19/#"], from_site=[])
    recording.call("a1", "/sites/revoked", "DELETE")


def create_sinks(recording: Recording) -> None:
    """Creates a subscriber at the end of each route and waits until the route carries messages."""
    recording.expected["sinks"] = []
    for name, route in ROUTES.items():
        client_id = f"sink-{name}"
        sink: Record = {
            "id": client_id,
            "what": route.description,
            "at": route.sink,
            "v": route.version,
            "messages": [],
        }
        recording.expected["sinks"].append(sink)
        _subscribe_and_probe(recording, route, client_id)


def _subscribe_and_probe(recording: Recording, route: Route, client_id: str) -> None:
    client = recording.nodes.connect(route.sink or "a1", client_id, version=route.version)
    require(client.subscribe([(route.sink_prefix + "#", 1)]) == [1], f"{client_id} cannot subscribe")

    def probe_arrives() -> bool:
        recording.publish(route.source, route.source_prefix + "first", b"first")
        return bool(client.receive(quiet=0.5))

    wait_for(route.description, probe_arrives)
    client.receive(quiet=1)
    client.disconnect()


def pause_link(recording: Recording) -> None:
    recording.call("a1", "/cluster/links/link/held/pause", "POST")
    recording.expected["paused"] = ["held"]


def send_over(recording: Recording, route_name: str, node: str, count: int) -> None:
    """Publishes messages at `node` that the route's subscriber must receive later."""
    route = ROUTES[route_name]
    sink = next(sink for sink in recording.expected["sinks"] if sink["id"] == f"sink-{route_name}")
    for index in range(count):
        payload = recording.unique_payload(index * 37 % 900)
        properties = sample_properties(index)
        if index % 4 == 3:
            properties = [*properties, [packets.MESSAGE_EXPIRY, LIFETIME]]
        recording.publish(node, route.source_prefix + node, payload, 1, properties)
        delivered = fingerprint(route.sink_prefix + node, payload, 1, properties if route.version == 5 else [])
        sink["messages"].append([node, delivered])


def send_to_remotes(recording: Recording, members: Sequence[str]) -> None:
    for route_name in ("to-b", "to-c", "held", "to-site"):
        for node in members:
            send_over(recording, route_name, node, 12)
