"""Restores the backup of an archive into a new cluster of one node."""

import shutil

from checks.common import Record
from harness.nodes import BACKUP, Nodes

# `dashboard.default_password` in the archives' configurations.
INITIAL_PASSWORD = "test-Password-first"
# These fields of a site depend on its connection to the hub, which it may have re-established after the restore.
SITE_CONNECTION_FIELDS = ("status", "edit_pending", "expires_at")


def restore(nodes: Nodes, node: str) -> str | None:
    """Starts a stopped node with an empty data folder and restores the backup. Returns the error, if any."""
    shutil.rmtree(nodes.folder / "data" / node)
    nodes.add_setting(node, "cluster.init = true")
    nodes.start(node)
    result = nodes.run_command(node, INITIAL_PASSWORD, "restore", BACKUP, "--yes")
    if result.returncode != 0:
        return f"exit status {result.returncode}: {result.stderr}"
    # The node presents the restored self-signed certificate only after a restart.
    nodes.stop(node)
    nodes.start(node)
    return None


def expected_after_restore(expected: Record) -> Record:
    """The contents of expected.json that apply after a restore into the first member."""
    lists = []
    for path, name_field, records in expected["lists"]:
        omitted = SITE_CONNECTION_FIELDS if path == "/sites" else ()
        kept = [{field: value for field, value in record.items() if field not in omitted} for record in records]
        lists.append([path, name_field, kept])
    return expected | {
        "members": expected["members"][:1],
        "nodes": expected["nodes"][:1],
        "lists": lists,
        # A backup has no audit log.
        "audit": [],
        # The links may have overwritten the retained messages that they synchronise.
        "retained_records": [record for record in expected["retained_records"] if record["topic"].startswith("r/")],
    }
