"""Measures a hub of three nodes with 1,000 site connections over TLS.

Usage: python3 bench/sites.py target/release/spanmq [SITES]
Needs Linux. docs/dev/field-tests.md describes the method.

A thousand site processes do not fit on one machine. Four nodes therefore hold the sites' links, each
link with the login of its own invitation.
"""

import base64
import json
import os
import pathlib
import resource
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

CARRIERS = 4
SECONDS = 20
KEY = "bench:bench-secret"


class Node:
    def __init__(self, folder, cluster, name, entry):
        self.folder = folder / f"{cluster}-{name}"
        self.words = [sys.argv[1], "start", "--dev", "--exit-with-stdin", "--cluster-name", cluster,
                      "--node-name", f"{name}@127.0.0.1", "--data-dir", self.folder, *entry]
        self.keys = folder / "keys"
        self.spawn(*["127.0.0.1:0"] * 4)
        self.wait()

    def spawn(self, *addresses):
        flags = ("--listen-mqtt", "--listen-mqtts", "--listen-api", "--listen-cluster")
        self.process = subprocess.Popen(
            self.words + [word for pair in zip(flags, addresses) for word in pair],
            env={**os.environ, "SPANMQ_API_KEY__BOOTSTRAP_FILE": f'"{self.keys}"'},
            stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=open(f"{self.folder}.log", "ab"))

    def wait(self):
        self.at = until(lambda: json.loads((self.folder / "addresses.json").read_text()))
        until(lambda: self.call("GET", "/cluster"))

    def respawn(self):
        mqtt = self.at["mqtt"]
        self.spawn(mqtt["tcp:default"], mqtt["ssl:default"], self.at["api"], self.at["cluster"])

    def call(self, method, path, body=None):
        headers = {"authorization": f"Basic {base64.b64encode(KEY.encode()).decode()}",
                   "content-type": "application/json"}
        data = body and json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.at['api']}/api/v5{path}", data, headers, method=method)
        return json.load(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request))

    def usage(self):
        """CPU seconds, and resident megabytes."""
        fields = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().split()
        ticks, pages = int(fields[13]) + int(fields[14]), int(fields[23])
        return ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE") / 1e6


class Client:
    """An MQTT 3.1.1 client that publishes at QoS 1 and counts the messages that it receives."""

    def __init__(self, node, wanted):
        host, port = node.at["mqtt"]["tcp:default"].split(":")
        self.socket, self.received = socket.create_connection((host, int(port))), 0
        self.send(0x10, string("MQTT") + b"\4\2\0\0" + string(""))
        self.send(0x82, b"\0\1" + string(wanted) + b"\0")
        threading.Thread(target=self.read, daemon=True).start()

    def send(self, first, body):
        self.socket.sendall(bytes([first, len(body)]) + body)

    def publish(self, topic, number):
        self.send(0x32, string(topic) + (number + 1).to_bytes(2, "big") + b"x" * 64)

    def read(self):
        stream = self.socket.makefile("rb")
        while head := stream.read(2):
            stream.read(head[1])
            self.received += head[0] >> 4 == 3


def string(text):
    return len(text).to_bytes(2, "big") + text.encode()


def until(attempt):
    for _ in range(1_200):
        try:
            if result := attempt():
                return result
        except (OSError, ValueError):
            pass
        time.sleep(0.1)
    return attempt() or sys.exit("timed out")


def add_site(hub, carrier, number):
    name, up, down = f"s{number}", [f"up/{number}"], [f"down/{number}"]
    token = until(lambda: hub.call("POST", "/sites", {"name": name, "from_site": up, "to_site": down}))["token"]
    it = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
    login, terms = f"spanmq-site:{name}", it["terms"]
    carrier.call("POST", "/cluster/links", {
        "name": name, "protocol": "mqtt", "server": terms["server"], "send": up, "topics": down,
        "clientid": login, "username": login,
        "password": f"site1.{it['hub_id']}.{it['issued_ms']}.{it['secret']}.key",
        "ssl": {"enable": True, "cacertfile": pem(terms["authorities"][0]),
                "server_name_indication": terms["server_name"]}})


def pem(certificate):
    return f"-----BEGIN CERTIFICATE-----\n{certificate}\n-----END CERTIFICATE-----\n"


def measure(title, hub, each_second):
    before, begun = [node.usage()[0] for node in hub], time.monotonic()
    for second in range(SECONDS):
        each_second(begun + second)
        time.sleep(max(0, begun + second + 1 - time.monotonic()))
    cpu = (sum(node.usage()[0] for node in hub) - sum(before)) / (time.monotonic() - begun)
    memory = ", ".join(f"{node.usage()[1]:.0f}" for node in hub)
    print(f"{title}: {cpu:.1%} of a core for all nodes; {memory} MB", flush=True)


def timed(title, action):
    begun = time.monotonic()
    action()
    print(f"{title}: {time.monotonic() - begun:.2f} s", flush=True)


def run(hub, carriers, count):
    def connected():
        return len(hub[0].call("GET", "/sites?limit=10000&status=connected")["data"]) == count

    measure("without sites", hub, lambda _: None)
    for number in range(count):
        add_site(hub[0], carriers[number % CARRIERS], number)
    until(connected)
    centre, devices = Client(hub[1], "up/#"), [Client(node, "down/#") for node in carriers]
    until(lambda: hub[1].call("GET", f"/routes?topic=down/{count - 1}")["data"])
    time.sleep(10)
    measure(f"{count} idle sites", hub, lambda _: None)

    def exchange(begun):
        for number in range(count):
            time.sleep(max(0, begun + number / count - time.monotonic()))
            devices[number % CARRIERS].publish(f"up/{number}", number)
            centre.publish(f"down/{number}", number)

    measure("one message a second to and from each", hub, exchange)
    until(lambda: centre.received == sum(it.received for it in devices) == count * SECONDS)
    timed("listing them", connected)
    hub[0].call("PUT", "/sites/s0", {"from_site": ["up/0", "more/#"]})
    timed("a site follows an edit", lambda: until(lambda: not hub[0].call("GET", "/sites?limit=1")["data"][0]["edit_pending"]))
    for node in hub:
        node.process.kill()
        node.process.wait()
    for node in hub:
        node.respawn()
    timed("all are back after the hub is killed", lambda: until(connected))


def main():
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory() as name:
        folder, nodes = pathlib.Path(name), []
        (folder / "keys").write_text(KEY)
        try:
            nodes.append(Node(folder, "hub", "n1", ["--init"]))
            nodes += [Node(folder, "hub", it, ["--join", nodes[0].at["cluster"]]) for it in ("n2", "n3")]
            nodes += [Node(folder, f"carrier{it}", "n1", ["--init"]) for it in range(CARRIERS)]
            run(nodes[:3], nodes[3:], int(sys.argv[2]) if sys.argv[2:] else 1_000)
        finally:
            for node in nodes:
                node.process.kill()
                node.process.wait()


main()
