"""Forms the clusters and records users, rules, administrators, API keys and the audit log."""

from typing import Any

from harness import processes
from harness.nodes import ADMIN_KEY, BACKUP
from recorder.recording import PORTS, REMOTES, Recording, pick, require, wait_for

USERS = "/authentication/password_based:built_in_database/users"
DEVICE_RULE = '{allow, {clientid, {re, "^device-"}}, all, ["fleet/${clientid}/#"]}.'
RULES = (
    "%% für alle\n"
    '{allow, {user, "link"}, all, ["$LINK/#", "plant/#", "held/#"]}.\n'
    f"{DEVICE_RULE}\n"
    '{allow, {user, "reader"}, publish, ["will/#"]}.\n'
    '{allow, {user, "gerät-3"}, publish, ["büro/#"]}.\n'
)


def write_config(
    recording: Recording, node: str, extra: str = "", *, mqtt_port: int | None = None, lost_after: str = "1h"
) -> None:
    text = f"""\
# Recorded with spanmq {recording.version}. Uses the ports {PORTS.all()[0]} to {PORTS.all()[-1]}.
node {{ name = "{node}@127.0.0.1", data_dir = "data/{node}" }}
cluster {{ name = corpus-{node[0]}, listen = "127.0.0.1:{PORTS.cluster(node)}", lost_after = {lost_after} }}
listeners.tcp.default.bind = "127.0.0.1:{mqtt_port or PORTS.mqtt(node)}"
dashboard.listeners.http.bind = "127.0.0.1:{PORTS.api(node)}"
limits {{ session_expiry = 36500d, message_expiry = 36500d }}
mqtt.session_expiry_interval = 36500d
mqtt.max_inflight = 20
links.route_hold = 36500d
raft.snapshot_after = 400
authorization.no_match = deny
api_key.bootstrap_file = keys
dashboard.default_password = "test-Password-first"
authentication = [{{ mechanism = password_based, backend = built_in_database }}]
{extra}"""
    (recording.nodes.folder / f"{node}.conf").write_text(text)


def form_clusters(recording: Recording) -> None:
    """Starts the main cluster, and each remote as a cluster of its own."""
    nodes = recording.nodes
    (nodes.folder / "data").mkdir()
    (nodes.folder / "keys").write_text(f"{ADMIN_KEY}\ncorpus-viewer:test-secret-viewer:viewer\n")
    # With a cluster secret, the cluster's CA is valid until 2125.
    secret = processes.output_of(nodes.binary, "cluster", "secret").strip()
    token = f'cluster.join.token = "{secret}"\n'
    for node in ("a1", *REMOTES):
        write_config(recording, node, token + "cluster.init = true\n")
    nodes.start("a1", *REMOTES)
    for node in recording.members[1:]:
        write_config(recording, node, token + f'cluster.join.seeds = ["127.0.0.1:{PORTS.cluster("a1")}"]\n')
        nodes.start(node)

    wait_for(
        "all members",
        lambda: recording.call("a1", "/cluster"),
        lambda cluster: cluster["settled"] and len(cluster["nodes"]) == len(recording.members),
    )
    copies = recording.expected["copies"]
    wait_for(
        "session replication",
        lambda: recording.call("a1", "/cluster/homes"),
        lambda body: body["copies"] == copies and (copies == 1 or [h["state"] for h in body["homes"]] == ["ok"] * 3),
    )
    for node in recording.members + REMOTES:
        write_config(recording, node)
    recording.call("a1", "/cluster", "PUT", {"description": recording.expected["description"]})


def record_users_and_rules(recording: Recording) -> None:
    for node in ("a1", *REMOTES):
        for user in ("reader", "link"):
            body = {"user_id": user, "password": f"test-pw-{user}", "is_superuser": user == "reader"}
            recording.call(node, USERS, "POST", body)
        recording.call(node, "/authorization/rules", "PUT", {"text": RULES})
    passwords = {"device-1": "test-pw-1", "device-2": "test-pw-2", "gerät-3": "test-pw-käse", "gone": "test-pw-gone"}
    for user, password in passwords.items():
        recording.call("a1", USERS, "POST", {"user_id": user, "password": password})
    recording.call("a1", f"{USERS}/device-2", "PUT", {"password": "test-pw-2-new", "is_superuser": False})
    recording.call("a1", f"{USERS}/gone", "DELETE")

    # The check searches for the rule in the JSON text of the response.
    recording.expected["rules"] = DEVICE_RULE.replace('"', '\\"')
    # Client identifier, user name, password, CONNACK code.
    recording.expected["logins"] = [
        ["l1", "device-1", "test-pw-1", 0],
        ["l2", "device-2", "test-pw-2-new", 0],
        ["l3", "device-2", "test-pw-2", 4],
        ["l4", "gerät-3", "test-pw-käse", 0],
        ["l5", "gone", "test-pw-gone", 4],
    ]
    recording.expected["access"] = [
        [{"clientid": "device-7", "username": "x", "action": "publish", "topic": "fleet/device-7/p"}, "allow"],
        [{"clientid": "device-7", "username": "x", "action": "publish", "topic": "fleet/device-8/p"}, "deny"],
        [{"clientid": "c", "username": "gerät-3", "action": "publish", "topic": "büro/1"}, "allow"],
        [{"clientid": "c", "username": "gerät-3", "action": "subscribe", "topic": "büro/1"}, "deny"],
    ]


def record_administrators(recording: Recording) -> None:
    def log_in(password: str) -> None:
        credentials = {"username": "admin", "password": password}
        recording.admin_token = recording.call("a1", "/login", "POST", credentials)["token"]

    log_in("test-Password-first")
    change = {"old_pwd": "test-Password-first", "new_pwd": "test-Password-admin"}
    recording.call("a1", "/users/admin/change_pwd", "POST", change, as_admin=True)
    log_in("test-Password-admin")
    for user, role in (("web-second", "administrator"), ("web-viewer", "viewer")):
        body = {"username": user, "password": f"test-Password-{role}", "role": role, "description": f"{role}, geprüft"}
        recording.call("a1", "/users", "POST", body, as_admin=True)
    # User name, password, status of the login. The check logs in with the first entry.
    recording.expected["web"] = [
        ["admin", "test-Password-admin", 200],
        ["web-second", "test-Password-administrator", 200],
        ["web-viewer", "test-Password-viewer", 200],
        ["admin", "test-Password-first", 401],
    ]


def record_api_keys(recording: Recording) -> None:
    def create_key(name: str, **settings: Any) -> str:
        created = recording.call("a1", "/api_key", "POST", {"name": name, **settings}, as_admin=True)
        return f"{created['api_key']}:{created['api_secret']}"

    administrator = create_key("made-admin", desc="over REST")
    viewer = create_key("made-viewer", role="viewer")
    disabled = create_key("made-off", enable=False)
    scoped = create_key("made-scoped", scopes=["access_control"], expired_at="2999-01-01T00:00:00Z")
    deleted = create_key("made-gone")
    recording.call("a1", "/api_key/made-gone", "DELETE", as_admin=True)
    recording.expected["keys"] = [
        [administrator, "GET", "/nodes", 200],
        [viewer, "GET", "/nodes", 200],
        [viewer, "POST", "/cluster/links", 403],
        [disabled, "GET", "/nodes", 401],
        [scoped, "GET", "/sites", 200],
        [scoped, "GET", "/clients", 403],
        [deleted, "GET", "/nodes", 401],
    ]


def record_backup(recording: Recording) -> None:
    """Writes the backup. The check compares it with expected.json, so the replicated state must be complete."""
    result = recording.nodes.run_command("a1", "test-Password-admin", "backup", BACKUP)
    require(result.returncode == 0, f"the backup failed: {result.stderr}")


def record_listings(recording: Recording) -> None:
    """Saves the REST view of links, users, administrators, API keys, sites and the audit log."""
    link_fields = (
        "name enable server clientid username topics protocol send mqtt local_prefix remote_prefix retained transit "
        "ssl pool_size max_inflight buffer inbound paused"
    )
    links = recording.call("a1", "/cluster/links")
    recording.expected["links"] = {link["name"]: pick(link, link_fields) for link in links}

    users = [pick(user, "user_id is_superuser") for user in recording.call("a1", USERS)["data"]]
    administrators = [pick(user, "username role description") for user in recording.call("a1", "/users", as_admin=True)]
    keys = []
    for key in recording.call("a1", "/api_key", as_admin=True):
        # The creation time is compared only for keys created over REST, not for those from the bootstrap file.
        extra = "created_at" if key["name"].startswith("made-") else ""
        keys.append(pick(key, f"name desc enable role scopes expired_at {extra}"))
    sites = []
    for site in recording.call("a1", "/sites")["data"]:
        # The status of the open invitation changes when it expires.
        extra = "status" if site["name"] == "plant-17" else ""
        sites.append(pick(site, f"name clientid server tls to_site from_site prefix sync_retained expires_at {extra}"))
    # Route, name field, records.
    recording.expected["lists"] = [
        [USERS, "user_id", users],
        ["/users", "username", administrators],
        ["/api_key", "name", keys],
        ["/sites", "name", sites],
    ]

    recording.expected["audit"] = [
        pick(entry, "created_at node from http_method operation http_status_code")
        for entry in recording.call("a1", "/audit?limit=1000", as_admin=True)
        if entry["http_status_code"] < 300
    ]
