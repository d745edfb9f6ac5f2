#!/usr/bin/env python3
"""Checks that a single node refuses a release of a lower feature level, and admits that node after its upgrade.

Uses the loopback ports 22330 to 22335.

Exit status: 0 if all checks pass, 1 if a check fails, 2 for wrong arguments or a port in use.
"""

import argparse
import shutil
import sys
from pathlib import Path

from checks.report import Report, print_line
from harness import processes
from harness.nodes import ADMIN_KEY, NodeError, Nodes, Ports, require_free
from harness.waiting import poll

PORTS = Ports(22330, ["seed", "joiner"])
REFUSAL = "is too old for this cluster"


def configure(folder: Path, node: str, start_mode: str) -> None:
    (folder / f"{node}.conf").write_text(f"""
        node {{ name = "{node}@127.0.0.1", data_dir = {node} }}
        cluster {{ listen = "127.0.0.1:{PORTS.cluster(node)}", {start_mode} }}
        listeners.tcp.default.bind = "127.0.0.1:{PORTS.mqtt(node)}"
        dashboard.listeners.http.bind = "127.0.0.1:{PORTS.api(node)}"
        api_key.bootstrap_file = keys
    """)


def check(current: Nodes, released: Nodes, report: Report) -> None:
    folder = current.folder
    (folder / "keys").write_text(f"{ADMIN_KEY}:administrator\n")
    configure(folder, "seed", "init = true")
    current.start("seed")
    token = current.api("seed", "/cluster/join_token", "POST", {}).body["token"]
    configure(folder, "joiner", f'join {{ seeds = ["127.0.0.1:{PORTS.cluster("seed")}"], token = "{token}" }}')

    joiner = released.spawn("joiner")
    report.check(poll(joiner.poll), "the release exits with an error")
    cluster = current.api("seed", "/cluster").body
    report.equal((cluster["nodes"], cluster["quorum"]), (["seed@127.0.0.1"], True), "members and quorum are unchanged")
    if report.failed:
        return
    for node in PORTS.nodes:
        report.check(poll(lambda node=node: REFUSAL in (folder / f"{node}.log").read_text()), f"the {node} logs why")

    current.start("joiner")
    report.equal(len(current.api("joiner", "/cluster").body["nodes"]), 2, "the node joins after its upgrade")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BIN", type=processes.executable, help="the spanmq binary to check")
    parser.add_argument("released", metavar="RELEASED", type=processes.executable, help="the binary of the release")
    options = parser.parse_args()
    try:
        require_free(PORTS.all())
    except NodeError as error:
        parser.exit(2, f"error: {error}\n")

    processes.clean_up_on_signals()
    report = Report(f"join of {options.released.name}", verbose=False)
    folder = processes.temporary_folder("spanmq-join-")
    try:
        with Nodes(options.binary, folder, PORTS) as current, Nodes(options.released, folder, PORTS) as released:
            check(current, released, report)
    except NodeError as error:
        report.fail("aborted", str(error))
    if report.failed:
        print_line(f"{report.summary()}; data and logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    print_line(report.summary())
    return 0


if __name__ == "__main__":
    sys.exit(main())
