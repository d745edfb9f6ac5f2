"""Checks of what the clusters report about their members, links and backlogs, and of their logs."""

from typing import Any

from checks.report import Report
from harness import processes
from harness.waiting import poll
from upgrade.layout import LINKED, MAIN, MEMBERS, SITE, full_name
from upgrade.programs import MixedNodes
from upgrade.progress import wait_for_zero
from upgrade.traffic import Traffic

# Each half of a link: a node of its cluster, and its name there.
HALVES = ((MEMBERS[0], LINKED), (LINKED, MAIN), (SITE, MAIN))
# The number of messages that count as a backlog. It exceeds a session's window of messages in flight.
BACKLOG = 50


def check_healthy(nodes: MixedNodes, report: Report) -> None:
    """All members must be running their installed program, and have all their copies."""
    check_members(nodes, report)
    result = nodes.command(MEMBERS[0], "cluster", "status", "--wait", "healthy")
    report.check(result.returncode == 0, "the cluster is healthy", result.stderr + result.stdout)
    for item in nodes.call(MEMBERS[0], "/nodes"):
        member = item["node"].partition("@")[0]
        installed = processes.output_of(nodes.program(member), "--version").split()[1]
        report.equal(item["version"], installed, f"{member} reports version {installed}")


def check_members(nodes: MixedNodes, report: Report, down: str | None = None) -> None:
    """Each running member must list exactly the three members, and show only `down` as stopped."""
    expected = {full_name(member): "stopped" if member == down else "running" for member in MEMBERS}

    def view(member: str) -> dict[str, str]:
        return {item["node"]: item["node_status"] for item in nodes.call(member, "/nodes")}

    views = poll(
        lambda: [view(member) for member in MEMBERS if member != down],
        lambda views: all(view == expected for view in views),
    )
    name = f"three members, of which {down or 'none'} is down"
    report.check(all(view == expected for view in views), name, views)


def check_links(nodes: MixedNodes, report: Report) -> None:
    def check(node: str, name: str) -> None:
        link = poll(lambda: nodes.call(node, f"/cluster/links/{name}"), lambda link: link["status"] == "running")
        report.check(link["status"] == "running", f"{node}: the link to {name} is running", link["node_status"])

    for half in HALVES:
        check(*half)
    site = poll(lambda: _site(nodes), lambda site: site["status"] == "connected")
    report.equal(site["status"], "connected", "the hub shows its site as connected")


def check_backlogs(nodes: MixedNodes, traffic: Traffic, report: Report) -> None:
    """Waits until both links have a backlog in both directions, and each offline session of the members has one."""

    def listed(node: str, path: str) -> int:
        return len(nodes.call(node, f"{path}?limit={BACKLOG}")["data"])

    def sizes() -> dict[str, int]:
        found = {"the hub's queue for its site": _site(nodes)["queued"]}
        for node, name in HALVES:
            found[f"the buffer for {name} at {node}"] = listed(node, f"/cluster/links/link/{name}/buffer")
        for subscriber in traffic.offline:
            if subscriber.cluster == MAIN:
                found[subscriber.name] = listed(MEMBERS[0], f"/clients/{subscriber.name}/mqueue_messages")
        return found

    wait_for_zero(lambda: sum(max(0, BACKLOG - size) for size in sizes().values()), interval=0.5)
    found = sizes()
    report.check(min(found.values()) >= BACKLOG, "backlogs wait in sessions, and for both links at both ends", found)


def check_logs(nodes: MixedNodes, report: Report) -> None:
    """A node survives some panics, such as one while it serves a client."""
    lines = [line for member in MEMBERS for line in nodes.log(member, whole=True).splitlines() if "panicked" in line]
    report.check(not lines, "no member has panicked", lines)


def _site(nodes: MixedNodes) -> Any:
    return nodes.call(MEMBERS[0], "/sites")["data"][0]
