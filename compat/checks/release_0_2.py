"""Checks of the archives from 0.2.0 on, which record_data.py writes.

Each recorded session has a turn. Turn 0 is read after the first start, turn 1 after a restart, and turn 2 after one
of three members has been killed. This shows that migrated data can be read again and that it is replicated.

The checks of each later release extend these by overriding the public methods.
"""

from functools import partial

from checks import backups
from checks.common import items_of, matches
from checks.deliveries import DeliveryChecks
from harness.nodes import BACKUP
from harness.packets import fingerprint_key
from harness.rest import Response, quote
from harness.waiting import concurrently, poll


def all_homes_ok(response: Response) -> bool:
    return response.status == 200 and all(home["state"] == "ok" for home in response.body["homes"])


class Release02Checks(DeliveryChecks):
    def run(self) -> None:
        # The archives set 3 s. On a busy machine, a member that restarts would then count as lost, and the others
        # would resend its link buffers. Only an archive that lacks a member needs the short time.
        if len(self.members) == len(self.expected["nodes"]):
            self.nodes.variables["SPANMQ_CLUSTER__LOST_AFTER"] = "1h"
        self.check_data_folders()
        if (self.nodes.folder / BACKUP).exists():
            self._check_restore()

    def check_data_folders(self) -> None:
        can_lose_member = len(self.members) == 3

        self._start(*self.members)
        self.report.progress("started")
        self.check_first_start()
        # After a restart the leader publishes wills with a delay of about 15 s, so they are checked last.
        early_wills = self.trigger_delayed_wills()
        self.check_replicated_state(self.members)
        self._check_records()
        self.report.progress("replicated state checked")
        emptied_sessions = self.check_queues([0], self.members)
        self.check_shared_group()
        self.check_unreleased_publishes()
        self.check_ended_sessions()
        self.check_load()
        self.check_wills(early_wills)
        self.check_before_restart()
        self.report.progress("sessions and wills checked")
        self.write_new_data(retain=True)

        self.nodes.stop(*self.members)
        self.report.progress("stopped")
        self._start(*self.members)
        self.report.progress("restarted")
        self.check_replicated_state(self.members[:1])
        self.check_queues([1] if can_lose_member else [1, 2], self.members)
        self.check_queues_are_empty(emptied_sessions)
        self._check_new_data()
        # The remotes start only now. Their QoS 0 backlog is sent once and is not stored again, so it would be
        # lost to a home that is still starting, or that fails over because its member was slow to start.
        self.nodes.start(*self.expected["remotes"])
        self.check_with_remotes()
        self.report.progress("links checked")

        if can_lose_member:
            self._check_failover()

    def check_first_start(self) -> None:
        """Further checks of a subclass, before anything is read or written."""

    def check_before_restart(self) -> None:
        """Further checks of a subclass, after the wills have been published."""

    def check_with_remotes(self) -> None:
        self._check_link_buffers()
        self._check_retained_sync()
        self._check_invitation()

    def check_restored_state(self) -> None:
        self.check_replicated_state(self.members)
        self._check_records()
        # The site still has the credentials that it received from the lost cluster.
        self.check_link_recovers("s1", "corpus-a")

    def _check_restore(self) -> None:
        """Replaces the cluster with one empty node and restores the backup into it. The remotes keep running."""
        self.nodes.kill(*filter(self.nodes.is_started, self.members))
        error = backups.restore(self.nodes, self.members[0])
        self.report.check(error is None, "the backup can be restored", error)
        if error is None:
            with self.report.section("restored"):
                expected = backups.expected_after_restore(self.expected)
                type(self)(self.nodes, expected, self.report).check_restored_state()
        self.report.progress("backup checked")

    def _start(self, *names: str) -> None:
        self.nodes.start(*names)
        for member in self.members:
            poll(partial(self._sees_all_members, member))

    def _sees_all_members(self, node: str) -> bool:
        status, body = self.nodes.api(node, "/nodes")
        return status == 200 and sum(item.get("node_status") == "running" for item in body) == len(self.members)

    def _check_records(self) -> None:
        """Checks the REST view of users, administrators, API keys, sites, retained messages and the audit log."""
        node = self.members[-1]
        credentials = {"username": "admin", "password": self.expected["web"][0][1]}
        status, body = self.nodes.api(node, "/login", "POST", credentials)
        token = body["token"] if status == 200 else None

        for path, name_field, records in self.expected["lists"]:
            response = self.nodes.api(node, path, token=token)
            found = {item[name_field]: item for item in items_of(response)}
            names = sorted(record[name_field] for record in records)
            self.report.check(sorted(found) == names, f"{path}: names", response)
            for record in records:
                name = record[name_field]
                self.report.check(matches(record, found.get(name)), f"{path}: {name}", (record, found.get(name)))

        for record in self.expected["retained_records"]:
            status, body = self.nodes.api(node, f"/retainer/message/{quote(record['topic'])}")
            name = f"retained {record['topic']}: publisher, times and link"
            self.report.check(status == 200 and matches(record, body), name, (record, body))

        status, body = self.nodes.api(node, "/audit?limit=1000", token=token)
        entries = body if status == 200 else []
        audit = self.expected["audit"]
        lost = [record for record in audit if not any(matches(record, entry) for entry in entries)]
        self.report.check(not lost, f"audit log: {len(audit)} records", f"{len(lost)} lost, such as {lost[:1]}")

    def _check_new_data(self) -> None:
        client = self.read_new_session()
        self.report.equal(
            (client.session_present, client.payloads(), self.nodes.retained_values(self.members[-1], "new/")),
            (True, [b"new"], {"1": "new"}),
            "the new session, message and retained value survive a restart",
        )

    def _check_link_buffers(self) -> None:
        """With the remotes running again, the buffered messages must arrive in both directions."""
        for link in self.expected["paused"]:
            response = self.nodes.api(self.members[0], f"/cluster/links/link/{link}/resume", "POST")
            self.report.check(response.status in (200, 204), f"link {link} can be resumed", response)
        sinks = self.expected["sinks"]
        clients = concurrently(lambda sink: self.resume(self.node_or_member(sink["at"]), sink, sink["messages"]), sinks)
        for sink, client in zip(sinks, clients, strict=True):
            # After a kill, a value that a class with `latest` had replaced may return.
            replaced = sink.get("replaced", ()) if "load" in self.expected else ()
            self.check_delivery(sink["what"], client, sink["messages"], allow_duplicates=True, optional=replaced)
            if "replaced" in sink:
                last = {message.topic: message.key for message in client.messages}
                newest = {message[0]: fingerprint_key(message) for _, message in sink["messages"]}
                self.report.equal(last, newest, f"{sink['what']}: the newest value of each topic arrives last")

    def _check_retained_sync(self) -> None:
        """Both sides changed retained values while the link was down. The later write must win."""
        for side in self.expected["synced"]:
            node = self.node_or_member(side["at"])
            found = self.wait_for_retained(node, side["prefix"], side["values"])
            for topic in sorted({*side["values"], *side["deleted"], *found}):
                name = f"retained sync: {side['prefix']}{topic} at {node}"
                self.report.equal(found.get(topic), side["values"].get(topic), name)

    def _check_invitation(self) -> None:
        invitation = self.expected["invitation"]
        if not self.invitation_is_valid(invitation, "the open invitation"):
            return
        response = self.nodes.api(invitation["at"], "/cluster/invitation", "POST", {"token": invitation["token"]})
        self.report.check(response.status in (200, 201), "the open invitation can be accepted", response)

    def _check_failover(self) -> None:
        """Kills the first member and reads the remaining sessions from the other two."""
        victim, *survivors = self.members
        homes = poll(lambda: self.nodes.api(survivors[0], "/cluster/homes"), all_homes_ok)
        self.report.check(all_homes_ok(homes), "all sessions are fully replicated", homes)
        self.nodes.kill(victim)

        def has_new_leader() -> bool:
            status, cluster = self.nodes.api(survivors[0], "/cluster")
            return status == 200 and cluster["quorum"] and cluster["leader"] not in (None, self.expected["nodes"][0])

        poll(has_new_leader)
        self.check_queues([2], survivors)
