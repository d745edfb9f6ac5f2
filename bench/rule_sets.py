"""Measures the CPU time of a publish on a real node, with one user's rules and with 100,000.

Usage: python3 bench/rule_sets.py target/release/spanmq
Needs Linux. Fails if the ratio exceeds 1.1. docs/provisioning.md describes the method.
"""

import json
import pathlib
import socket
import statistics
import subprocess
import sys
import tempfile
import time

USERS = 100_000
PUBLISHES = 10_000
ROUNDS = 21
RATIO_MAX = 1.1
CONFIG = "authorization.sources = [{ type = built_in_database, bootstrap_file = rules.json }]"


def rule_set(name):
    topics = [f"fleet/{name}/{part}/#" for part in ("status", "alarm", "log", "reply", "data")]
    rules = [{"permission": "allow", "action": "publish", "topic": topic} for topic in topics]
    return {"username": name, "rules": rules}


def start(binary, folder, users):
    """Starts a node. Returns the process and its MQTT port."""
    folder.mkdir()
    sets = [rule_set(f"u{number}") for number in range(users)]
    (folder / "rules.json").write_text(json.dumps({"users": sets}))
    (folder / "spanmq.conf").write_text(CONFIG)
    addresses = folder / "data" / "addresses.json"
    node = subprocess.Popen(
        [binary, "start", "--dev", "--init", "--exit-with-stdin", "--node-name", "n@127.0.0.1",
         "--config", folder / "spanmq.conf", "--data-dir", folder / "data",
         "--listen-mqtt", "127.0.0.1:0", "--listen-api", "127.0.0.1:0",
         "--listen-cluster", "127.0.0.1:0"],
        stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=open(folder / "log", "wb"),
    )
    while node.poll() is None:
        try:
            return node, int(json.loads(addresses.read_text())["mqtt"]["tcp:default"].split(":")[1])
        except (OSError, ValueError):
            time.sleep(0.2)
    sys.exit((folder / "log").read_text())


def string(text):
    return len(text).to_bytes(2, "big") + text.encode()


def packet(first, body):
    return bytes([first, len(body)]) + body


def publish(stream, count):
    """Alternates between two topics, because a connection caches the decision for its last one."""
    topics = [string(f"fleet/u0/data/{last}") for last in "ab"]
    pair = b"".join(packet(0x30, topic + b"\0" + b"x" * 64) for topic in topics)
    stream.write(pair * (count // 2) + packet(0x32, topics[0] + b"\0\1\0"))
    stream.flush()
    assert reply(stream)[2] == 0x10, "expected an allowed publish without subscribers"


def reply(stream):
    return stream.read(stream.read(2)[1])


def connect(port):
    stream = socket.create_connection(("127.0.0.1", port)).makefile("rwb")
    stream.write(packet(0x10, string("MQTT") + b"\5\x82\0\0\0" + string("c") + string("u0")))
    stream.flush()
    assert reply(stream)[1] == 0, "the client was refused"
    return stream


def workers_ns(node):
    threads = pathlib.Path(f"/proc/{node.pid}/task").iterdir()
    workers = [it for it in threads if (it / "comm").read_text().startswith("mqtt")]
    return sum(int((it / "schedstat").read_text().split()[0]) for it in workers)


def publish_ns(node, stream):
    before = workers_ns(node)
    publish(stream, PUBLISHES)
    # The kernel updates a thread's time when it goes to sleep.
    time.sleep(0.05)
    return (workers_ns(node) - before) / PUBLISHES


def main():
    with tempfile.TemporaryDirectory() as folder:
        nodes = [start(sys.argv[1], pathlib.Path(folder, str(n)), n) for n in (1, USERS)]
        clients = [(node, connect(port)) for node, port in nodes]
        rounds = [[publish_ns(*client) for client in clients] for _ in range(ROUNDS)]
        for node, _ in nodes:
            node.kill()
            node.wait()
    for users, times in zip((1, USERS), zip(*rounds)):
        print(f"users: {users}, ns per publish: {statistics.median(times):.0f}")
    low, ratio, high = statistics.quantiles(many / one for one, many in rounds)
    print(f"ratio: {ratio:.3f} (quartiles {low:.3f} and {high:.3f})")
    sys.exit(ratio > RATIO_MAX)


main()
