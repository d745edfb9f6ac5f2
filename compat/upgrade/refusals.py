"""Checks of the nodes that must serve nobody: a new one that waits for a majority, and old ones after that."""

import contextlib
import json
import shutil

from checks.report import Report
from harness.client import Client
from harness.waiting import poll
from upgrade.layout import JOINER, full_name
from upgrade.programs import MixedNodes

# What a waiting node must mention: why it waits, and what to do.
ADVICE = ("majority", "full stop")
# What the old program says about a peer, and about a data folder, of the new one.
OTHER_PROTOCOL = "cluster protocol"
OTHER_FORMAT = "newer version"


def check_waiting(nodes: MixedNodes, report: Report, node: str) -> None:
    def advises(text: object) -> bool:
        return all(words in str(text) for words in ADVICE)

    details = poll(lambda: nodes.probe(node, "/readyz?verbose"), advises)
    report.check(advises(details), f"{node}: /readyz?verbose says why it waits and what to do", details)
    log = poll(lambda: nodes.log(node), advises)
    report.check(advises(log), f"{node}: the log says why it waits and what to do", log[-600:])
    report.equal(nodes.probe(node, "/livez").status, 200, f"{node}: /livez succeeds")
    doctor = nodes.command(node, "doctor", "--config", str(nodes.folder / f"{node}.conf"), "-o", "json")
    quorum = next(row for row in json.loads(doctor.stdout) if row["check"] == "quorum")
    report.check(quorum["result"] == "fail" and advises(quorum), f"{node}: doctor fails, and says why", quorum)
    check_serves_nobody(nodes, report, node)


def check_serves_nobody(nodes: MixedNodes, report: Report, node: str) -> None:
    report.equal(nodes.probe(node, "/readyz").status, 503, f"{node}: /readyz fails")
    # A client that is left without an answer would not try another node, so a timeout aborts the run.
    accepted = False
    with (
        contextlib.suppress(ConnectionError, EOFError),
        contextlib.closing(Client(nodes.ports.mqtt(node), "refused", clean=True)) as client,
    ):
        accepted = client.connack_code == 0
    report.check(not accepted, f"{node}: accepts no MQTT client")


def check_unchanged(nodes: MixedNodes, report: Report, node: str, before: dict[str, str], moment: str) -> None:
    """`before` holds the `data_digests` of the stopped node."""
    changed = sorted({name for name, _ in before.items() ^ nodes.data_digests(node).items()})
    report.check(before and not changed, f"{node}: its data folder is unchanged {moment}", changed)


def check_left_behind(nodes: MixedNodes, report: Report, node: str) -> None:
    """A member that runs the old program must find itself without a quorum."""
    status = poll(lambda: nodes.call(node, "/status"), lambda status: status["quorum"] is False)
    report.check(status["quorum"] is False, f"{node}: has no quorum", status)
    poll(lambda: nodes.probe(node, "/readyz").status == 503)
    check_serves_nobody(nodes, report, node)


def check_advice(nodes: MixedNodes, report: Report, node: str, old: str) -> None:
    """An upgraded node must tell the operator to upgrade the member `old`, and not to replace it."""

    def alarms() -> list[str]:
        return [item["message"] for item in nodes.call(node, "/alarms") if item["name"] == "member_unreachable"]

    messages = poll(alarms, bool)
    report.check(messages and "not been upgraded" in messages[0], f"the alarm asks to upgrade {old}", messages)

    def advice() -> set[str]:
        return {home["advice"] for home in nodes.call(node, "/cluster/homes")["homes"] if home.get("advice")}

    def asks(texts: set[str]) -> bool:
        return bool(texts) and all(f"upgrade of {full_name(old)}" in text for text in texts)

    texts = poll(advice, asks)
    report.check(asks(texts), f"the status of the homes asks to upgrade {old}", texts)


def check_old_joiner(nodes: MixedNodes, report: Report) -> None:
    _check_start_fails(nodes, report, JOINER, OTHER_PROTOCOL, "a new node with the old program cannot join")


def check_no_way_back(nodes: MixedNodes, report: Report, node: str) -> None:
    """Starts the old program on a copy of the folder of a stopped, upgraded node."""
    copy = f"{node}-copy"
    shutil.copytree(nodes.data_folder(node), nodes.data_folder(copy))
    shutil.copy(nodes.folder / f"{node}.conf", nodes.folder / f"{copy}.conf")
    nodes.add_setting(copy, f'node.data_dir = "{nodes.data_folder(copy)}"')
    _check_start_fails(nodes, report, copy, OTHER_FORMAT, f"the old program refuses the data folder of {node}")


def _check_start_fails(nodes: MixedNodes, report: Report, node: str, reason: str, name: str) -> None:
    nodes.spawn(node)
    status = nodes.wait_for_exit(node)
    nodes.kill(node)
    log = nodes.log(node)
    report.check(status and reason in log, name, f"exit status {status}: {log[-500:]}")
