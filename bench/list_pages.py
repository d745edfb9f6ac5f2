"""Measures a page of each paged REST list on two nodes, one with ten times the rows of the other.

Usage: python3 bench/list_pages.py target/release/spanmq [--size ROWS]
A ratio near 1 means that a list costs its page, and one near 10 that it costs all its rows.
docs/dev/performance.md describes the method.
"""

import argparse
import base64
import contextlib
import http.client
import json
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any

FACTOR = 10
PAGE = 100
ROUNDS = 15
# A hub has far fewer sites than clients, and each takes a request of its own.
ROWS_PER_SITE = 40
ROWS_PER_IMPORT = 5_000
CONNECTS_AT_ONCE = 250
TIMEOUT_S = 120
KEY = "bench:bench-secret"
CONFIG = """
api_key.bootstrap_file = keys
banned.bootstrap_file = bans.csv
authorization.sources = [{ type = built_in_database, bootstrap_file = rules.json }]
"""
USERS = "/authentication/password_based:built_in_database/users"
RULES = "/authorization/sources/built_in_database/rules"
LISTS = [
    USERS,
    f"{RULES}/users",
    f"{RULES}/clients",
    "/banned",
    "/sites",
    "/clients",
    "/subscriptions",
    "/routes",
    "/topics",
    "/retainer/messages",
    "/mqtt/retainer/messages",
]
SEARCHES = [
    f"{USERS}?like_user_id=7",
    f"{USERS}?is_superuser=false",
    f"{RULES}/users?like_username=7",
    "/banned?like_who=77",
    "/sites?status=invited",
    "/routes?topic=fleet/7",
    "/topics?topic=fleet/7",
    "/retainer/messages?link=peer",
    "/clients?sort=messages",
    "/clients?sort=reconnects",
]


class Node:
    """A cluster of one node, which starts with `size` bans and rule sets of each kind."""

    def __init__(self, binary: str, folder: pathlib.Path, size: int) -> None:
        self.name, self.folder, self.size = folder.name, folder, size
        folder.mkdir()
        rules = [{"permission": "allow", "action": "all", "topic": topic} for topic in ("#", "$LINK/#")]
        sets = {
            scope: [{field: f"d{number}", "rules": rules[:1]} for number in range(size)]
            for scope, field in (("users", "username"), ("clients", "clientid"))
        }
        (folder / "rules.json").write_text(json.dumps({**sets, "all": {"rules": rules}}))
        (folder / "bans.csv").write_text("as,who\n" + "".join(f"clientid,b{number}\n" for number in range(size)))
        (folder / "keys").write_text(KEY)
        (folder / "spanmq.conf").write_text(CONFIG)
        words = [binary, "start", "--dev", "--init", "--exit-with-stdin", "--cluster-name", self.name]
        words += ["--node-name", "n@127.0.0.1", "--config", f"{folder}/spanmq.conf", "--data-dir", f"{folder}/data"]
        words += [f"--listen-{listener}=127.0.0.1:0" for listener in ("mqtt", "api", "cluster")]
        with (folder / "log").open("wb") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=log)

    def wait(self) -> None:
        def is_ready() -> bool:
            if self.process.poll() is not None:
                sys.exit((self.folder / "log").read_text())
            with contextlib.suppress(OSError, ValueError):
                addresses = json.loads((self.folder / "data" / "addresses.json").read_text())
                self.api, self.mqtt = addresses["api"], addresses["mqtt"]["tcp:default"]
                return True
            return False

        until(f"{self.name} to start", is_ready)

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()

    def timed(self, path: str, body: Any = None) -> tuple[float, Any]:
        """Sends a GET, or with a body a POST. Returns the seconds until its last byte, and the response."""
        headers = {
            "authorization": f"Basic {base64.b64encode(KEY.encode()).decode()}",
            "content-type": "application/json",
        }
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        with contextlib.closing(http.client.HTTPConnection(self.api, timeout=TIMEOUT_S)) as connection:
            connection.connect()
            begun = time.perf_counter()
            connection.request(method, f"/api/v5{path}", data, headers)
            response = connection.getresponse()
            text = response.read()
            seconds = time.perf_counter() - begun
        if response.status >= 300:
            sys.exit(f"{method} {path}: {response.status} {text.decode()}")
        return seconds, json.loads(text)

    def call(self, path: str, body: Any = None) -> Any:
        return self.timed(path, body)[1]

    def exchange(self, requests: list[bytes], reply: bytes) -> None:
        """Sends each request on a connection of its own, and disconnects after a response that ends with `reply`."""
        host, port = self.mqtt.split(":")
        streams = [socket.create_connection((host, int(port)), TIMEOUT_S) for _ in requests]
        for stream, request in zip(streams, requests, strict=True):
            stream.sendall(request)
        for stream in streams:
            received = b""
            while not received.endswith(reply):
                received += stream.recv(64) or sys.exit(f"{self.name} closed a connection after {received!r}")
            stream.sendall(packet(0xE0, b""))
        for stream in streams:
            # The node closes first, so that the local port is free again at once.
            with stream, contextlib.suppress(ConnectionResetError):
                stream.recv(1)


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.1)


def batches(total: int, size: int) -> Iterator[range]:
    return (range(first, min(first + size, total)) for first in range(0, total, size))


def string(text: str) -> bytes:
    return len(text).to_bytes(2, "big") + text.encode()


def packet(first: int, body: bytes) -> bytes:
    return bytes([first, len(body)]) + body


def connect(client_id: str, *, clean: bool) -> bytes:
    return packet(0x10, string("MQTT") + bytes([4, 2 * clean, 0, 0]) + string(client_id))


def fill(node: Node) -> None:
    """Adds retained topics, offline sessions with a subscription each, sites and users."""
    for numbers in batches(node.size, ROWS_PER_IMPORT):
        publishes = (
            packet(0x33, string(f"state/{it}") + (it - numbers.start + 1).to_bytes(2) + b"1") for it in numbers
        )
        last_puback = packet(0x40, len(numbers).to_bytes(2))
        node.exchange([connect("publisher", clean=True) + b"".join(publishes)], last_puback)
    # The last tenth of the clients connect twice, for the list by reconnects.
    clients = list(batches(node.size, CONNECTS_AT_ONCE))
    for numbers in clients + clients[len(clients) * 9 // 10 :]:
        requests = [
            connect(f"d{it}", clean=False) + packet(0x82, b"\0\1" + string(f"fleet/{it}") + b"\1") for it in numbers
        ]
        node.exchange(requests, packet(0x90, b"\0\1\1"))
    for number in range(node.size // ROWS_PER_SITE):
        node.call("/sites", {"name": f"s{number}", "to_site": ["down/#"], "server": node.mqtt, "trust": "plaintext"})
    for numbers in batches(node.size, ROWS_PER_IMPORT):
        users = [{"user_id": f"d{it}", "password_hash": "0" * 64, "salt": "s"} for it in numbers]
        node.call(USERS.replace("/users", "/import_users"), users)


def link(node: Node, peer: Node) -> None:
    for here, there, topics in ((peer, node, []), (node, peer, ["fleet/#"])):
        here.call("/cluster/links", {"name": there.name, "server": there.mqtt, "topics": topics})


def routes_from(node: Node) -> str:
    return f"/cluster/links/link/{node.name}/routes"


def page_ms(node: Node, path: str, field: str) -> tuple[float, int]:
    """Requests a page. Returns the time and the number of rows in `field`."""
    seconds, page = node.timed(f"{path}{'&' if '?' in path else '?'}limit={PAGE}")
    return seconds * 1_000, len(page[field])


def compare(title: str, sides: list[tuple[Node, str]], field: str = "data") -> None:
    rounds = [[page_ms(node, path, field) for node, path in sides] for _ in range(ROUNDS)]
    usual, large = (statistics.median(ms for ms, _ in side) for side in zip(*rounds, strict=True))
    rows = [count for _, count in rounds[-1]]
    note = "" if rows == [PAGE, PAGE] else f" ({rows[0]} and {rows[1]} rows)"
    print(f"{usual:9.2f} {large:9.2f} {large / usual:6.1f}  {title}{note}", flush=True)


def run(nodes: list[Node], peer: Node) -> None:
    """`peer` has no rows of its own. It learns the routes of both nodes, each over a link."""
    for node in (*nodes, peer):
        node.wait()
    for node in nodes:
        link(node, peer)
        fill(node)
    for node in nodes:
        until("the routes", lambda it=node: peer.call(routes_from(it))["meta"]["learnt_count"] >= it.size)
    print(f"median ms for a page of {PAGE}, with {nodes[0].size:,} and with {nodes[1].size:,} rows, and their ratio")
    for path in LISTS:
        compare(path, [(node, path) for node in nodes])
        cursors = [node.call(f"{path}?limit={PAGE}")["meta"].get("cursor") for node in nodes]
        if all(cursors):
            paths = [f"{path}?cursor={urllib.parse.quote(str(it))}" for it in cursors]
            compare("  the next page, by cursor", list(zip(nodes, paths, strict=True)))
    compare("a link's routes, sent", [(node, routes_from(peer)) for node in nodes], "sent")
    compare("a link's routes, learnt", [(peer, routes_from(node)) for node in nodes], "learnt")
    print("searches and rankings, which may read all rows")
    for path in SEARCHES:
        compare(path, [(node, path) for node in nodes])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--size", type=int, default=10_000, help="rows per list on the smaller node (default: 10,000)")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as running:
        nodes = []
        for name, size in (("usual", arguments.size), ("large", FACTOR * arguments.size), ("peer", 0)):
            nodes.append(Node(arguments.binary, pathlib.Path(folder, name), size))
            running.callback(nodes[-1].stop)
        run(nodes[:2], nodes[2])


if __name__ == "__main__":
    main()
