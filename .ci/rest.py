"""Runs Schemathesis on a real node: each response must match docs/openapi.json and not be a 5xx.

Usage: python .ci/rest.py target/debug/spanmq [ARGUMENTS FOR SCHEMATHESIS]
The seed is fixed; the run takes less than 90 s. Needs .ci/requirements.txt.
"""

import json
import pathlib
import subprocess
import sys
import tempfile
import time
import urllib.request

import paho.mqtt.client as mqtt

ROOT = pathlib.Path(__file__).resolve().parent.parent
# Skip this check: a request that fits the schema may still conflict with the state or be invalid.
UNCHECKED = "positive_data_acceptance"
# The two event streams never end, and logging out would invalidate the run's own token.
EXCLUDED = ["/events", "/console/subscribe", "/logout"]
# An empty value of these query parameters counts as absent (api/model/src/parameter.rs). utoipa
# cannot write `allowEmptyValue`, so the document does not say so.
MAY_BE_EMPTY = ["clean_start", "page", "proto_ver", "qos"]
PASSWORD = "of-the-schemathesis-run"
KNOWN = [f"known{n}" for n in range(1, 6)]
USERS = "/authentication/password_based:built_in_database/users"


def start(binary, folder):
    """Starts a node with one administrator. Returns the process and the addresses it listens on."""
    node = subprocess.Popen(
        [binary, "start", "--dev", "--init", "--exit-with-stdin", "--node-name", "s1@127.0.0.1",
         "--cluster-name", "schemathesis", "--data-dir", folder / "data",
         "--listen-mqtt", "127.0.0.1:0", "--listen-api", "127.0.0.1:0",
         "--listen-cluster", "127.0.0.1:0"],
        stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=open(folder / "log", "wb"),
        env={"SPANMQ_DASHBOARD__DEFAULT_PASSWORD": PASSWORD},
    )
    deadline = time.monotonic() + 30
    while time.monotonic() < deadline and node.poll() is None:
        try:
            return node, json.loads((folder / "data" / "addresses.json").read_text())
        except (OSError, ValueError):
            time.sleep(0.05)
    node.kill()
    sys.exit(f"the node did not start:\n{(folder / 'log').read_text()}")


class Rest:
    def __init__(self, address):
        self.base = f"http://{address}/api/v5"
        self.token = None
        login = self.post("/login", {"username": "admin", "password": PASSWORD})
        self.token = login["token"]

    def post(self, path, body):
        headers = {"content-type": "application/json"}
        if self.token:
            headers["authorization"] = f"Bearer {self.token}"
        request = urllib.request.Request(self.base + path, json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=10) as answer:
            return json.loads(answer.read() or "null")


def make_known_things(rest, port):
    """Creates links, sites, users, keys, retained messages and sessions named as in rest.toml."""
    for name in KNOWN:
        rest.post("/cluster/links", {"name": name, "server": "127.0.0.1:1", "clientid": name,
                                     "topics": [f"{name}/#"], "enable": False})
        rest.post("/sites", {"name": name, "to_site": [name], "server": "127.0.0.1:1",
                             "trust": "plaintext"})
        rest.post("/users", {"username": name, "password": PASSWORD, "role": "viewer"})
        rest.post("/api_key", {"name": name, "enable": True})
        rest.post(USERS, {"user_id": name, "password": PASSWORD})
        rest.post("/publish", {"topic": name, "payload": "x", "retain": True, "qos": 1})
        client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, name, clean_session=False)
        client.connect("127.0.0.1", port)
        client.subscribe(f"{name}/+", 1)
        client.loop_start()
        yield client


def write_document(path):
    """Writes docs/openapi.json to `path`, with the parameters that may be empty marked as such."""
    document = json.loads((ROOT / "docs" / "openapi.json").read_text())
    for operations in document["paths"].values():
        for operation in operations.values():
            for parameter in operation.get("parameters", []):
                if parameter["in"] == "query" and parameter["name"] in MAY_BE_EMPTY:
                    parameter["allowEmptyValue"] = True
    path.write_text(json.dumps(document))


def main():
    binary, more = sys.argv[1], sys.argv[2:]
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        write_document(folder / "openapi.json")
        node, addresses = start(binary, folder)
        try:
            rest = Rest(addresses["api"])
            port = int(addresses["mqtt"]["tcp:default"].rsplit(":", 1)[1])
            clients = list(make_known_things(rest, port))
            excluded = [word for path in EXCLUDED for word in ("--exclude-path", path)]
            code = subprocess.run(
                ["schemathesis",
                 "--config-file", ROOT / ".ci" / "rest.toml", "run",
                 folder / "openapi.json", "--url", rest.base,
                 "--header", f"Authorization: Bearer {rest.token}",
                 "--phases", "examples,coverage,fuzzing,stateful", "--exclude-checks", UNCHECKED,
                 "--max-examples", "20", "--seed", "1", "--continue-on-failure", "--workers", "2",
                 "--warnings", "off", "--no-color", *excluded, *more],
                cwd=folder, timeout=900,
            ).returncode
            for client in clients:
                client.loop_stop()
            alive = node.poll() is None
            log = (folder / "log").read_text()
        finally:
            node.kill()
            node.wait()
    if not alive or "panicked at" in log:
        sys.exit(f"the node {'panicked' if alive else 'exited'}:\n{log[-4000:]}")
    sys.exit(code)


main()
