"""The steps of a recording, and its three endings: clean stop, kill under load, and kill while spooling."""

import contextlib
import shutil
import threading
import time

from harness.client import Client
from harness.load import load_payload, load_qos
from harness.rest import Response
from recorder import cluster, links, retained
from recorder.recording import DETACHED_PORT, REMOTES, Record, Recording, wait_for
from recorder.sessions import SessionRecorder

# The subscribers that receive the load: each one's home node and its entry in expected.json.
LOAD_READERS: list[tuple[str, Record]] = [
    ("a3", {"id": "k-two", "v": 5, "qos": 2}),
    ("a1", {"id": "k-one", "v": 4, "qos": 1}),
]


def run(recording: Recording) -> None:
    """Fills the data folders. All nodes have exited when this returns."""
    members = recording.members
    sessions = SessionRecorder(recording)

    cluster.form_clusters(recording)
    cluster.record_users_and_rules(recording)
    cluster.record_administrators(recording)
    cluster.record_api_keys(recording)
    links.create_links(recording)
    links.create_sites(recording)
    links.create_sinks(recording)
    retained.write_synced_values(recording)
    sessions.create_all_kinds()
    sessions.create_wills()
    sessions.send_round(members)
    sessions.force_compaction(members[-1])
    if recording.kind == "killed":
        for node, reader in LOAD_READERS:
            recording.create_session(node, reader["id"], [("k/#", reader["qos"])], version=reader["v"])

    _detach_remotes(recording)
    retained.write_conflicting_values(recording)
    links.send_over(recording, "from-c", "c1", 20)
    retained.record_retained_messages(recording)
    links.send_to_remotes(recording, members)
    cluster.record_listings(recording)
    cluster.record_backup(recording)
    time.sleep(2)

    endings = {"stopped": _stop_cleanly, "killed": _fail_over_and_kill, "one-copy": _spool_and_kill}
    endings[recording.kind](recording, sessions)
    _fill_remote_buffers(recording)


def _detach_remotes(recording: Recording) -> None:
    """Takes all links down. c1 restarts on another port, where only its publisher reaches it."""
    links.pause_link(recording)
    time.sleep(1)
    recording.stop(*REMOTES)
    cluster.write_config(recording, "c1", mqtt_port=DETACHED_PORT)
    recording.nodes.start("c1")
    time.sleep(1)
    recording.publishers["c1"] = Client(DETACHED_PORT, "send-aside", clean=True)


def _stop_cleanly(recording: Recording, sessions: SessionRecorder) -> None:
    sessions.send_round(recording.members)
    time.sleep(1)
    recording.stop(*reversed(recording.members))


def _fail_over_and_kill(recording: Recording, sessions: SessionRecorder) -> None:
    """a3 is killed and loses its folder. The other two take over its sessions and are then killed under load."""
    survivors = recording.archived_members
    recording.kill("a3")
    shutil.rmtree(recording.nodes.folder / "data/a3")
    (recording.nodes.folder / "a3.conf").unlink()

    def failed_over(response: Response) -> bool:
        return response.status == 200 and all(
            home["state"] == "degraded" and home["server"].split("@")[0] in survivors for home in response.body["homes"]
        )

    wait_for("the failover", lambda: recording.nodes.api("a1", "/cluster/homes"), failed_over)
    for node in survivors:
        recording.publishers.pop(node).close()
    sessions.create("after", "a1")
    sessions.create("after-too", "a2", version=4)
    sessions.send_round(survivors)
    links.send_to_remotes(recording, survivors)
    _kill_under_load(recording, survivors)


def _kill_under_load(recording: Recording, members: list[str]) -> None:
    clients = {
        f"{node}-{qos}": recording.nodes.connect(node, f"k-{node}-{qos}", clean=True)
        for node in members
        for qos in (1, 2)
    }
    acknowledged = dict.fromkeys(clients, 0)

    def publish_until_killed(name: str) -> None:
        with contextlib.suppress(OSError, EOFError):
            while clients[name].publish(f"k/{name}", load_payload(name, acknowledged[name]), load_qos(name)) == 0:
                acknowledged[name] += 1
                time.sleep(0.003)

    threads = [threading.Thread(target=publish_until_killed, args=(name,)) for name in clients]
    for thread in threads:
        thread.start()
    wait_for("the load", lambda: min(acknowledged.values()) > 100)
    recording.kill(*members)
    for thread in threads:
        thread.join()
    recording.expected["load"] = {"readers": [reader for _, reader in LOAD_READERS], "acked": acknowledged}


def _spool_and_kill(recording: Recording, sessions: SessionRecorder) -> None:
    """a2 is killed. a1 spools messages for the sessions of a2 and is then killed too."""
    recording.kill("a2")
    time.sleep(3)
    # Without a quorum, a1 delays each acknowledgement by a second and cannot store retained messages.
    recording.start_pipelining()
    sessions.send_round(["a1"], retain=False)
    links.send_to_remotes(recording, ["a1"])
    recording.finish_pipelining("a1")
    time.sleep(1)
    recording.publishers.pop("a1").close()
    recording.kill("a1")


def _fill_remote_buffers(recording: Recording) -> None:
    """Publishes at the remotes while the main cluster is down."""
    recording.nodes.start("b1", "s1")
    time.sleep(1)
    links.send_over(recording, "from-b", "b1", 20)
    links.send_over(recording, "from-site", "s1", 20)
    time.sleep(1)
    if recording.kind == "stopped":
        recording.stop(*REMOTES)
    else:
        recording.kill(*REMOTES)
