"""Checks of the effects that deleted users and changed rules have on sessions, in the archive `regions`.

Each session has a user of the same name.
"""

from checks.common import LONG_QUIET, ArchiveChecks, items_of

USER_RULES = "/authorization/sources/built_in_database/rules/users"


class AccountChecks(ArchiveChecks):
    def check_accounts(self, age: str) -> None:
        node = self.members[0]
        self._check_client_id_is_free(node, f"gone-{age}")
        self._check_client_id_is_owned(node, f"staying-{age}")
        self._check_suspension(node, f"suspended-{age}")
        self._check_resumed_subscription(node, f"suspended-{age}")
        self._check_resumed_subscription(node, f"resumed-{age}")

        response = self.nodes.api(node, f"{USER_RULES}/worker-{age}")
        found = [rule["topic"] for rule in response.body["rules"]] if response.status == 200 else response
        self.report.equal(found, ["$share/crew/jobs/#"], f"worker-{age}: rule for a shared subscription")

    def _check_client_id_is_free(self, node: str, name: str) -> None:
        client = self.nodes.connect(node, name)
        if client.connack_code == 0:
            client.receive(quiet=LONG_QUIET)
        client.disconnect()
        found = (client.connack_code, client.session_present, client.payloads())
        self.report.equal(found, (0, False, []), f"{name}: a deleted user's client ID is free, without its queue")

    def _check_client_id_is_owned(self, node: str, name: str) -> None:
        client = self.nodes.connect(node, name)
        client.close()
        self.report.check(client.connack_code != 0, f"{name}: another user cannot take the client ID")

    def _check_suspension(self, node: str, name: str) -> None:
        """The rules of the user deny one of its two subscriptions. Allowing it again resumes it."""

        def suspended() -> dict[str, bool]:
            subscriptions = items_of(self.nodes.api(node, f"/clients/{name}/subscriptions"))
            return {item["topic"]: bool(item.get("suspended")) for item in subscriptions}

        allowed, denied = f"{name}/open/#", f"{name}/closed/#"
        self.check_becomes(suspended, {allowed: False, denied: True}, f"{name}: one subscription is suspended")
        self.publish(node, f"{name}/closed/missed", "missed")
        rule = {"permission": "allow", "action": "all", "topic": f"{name}/#"}
        response = self.nodes.api(node, f"{USER_RULES}/{name}", "PUT", {"rules": [rule]})
        self.report.check(response.status in (200, 204), f"{name}: its rules can be changed", response)
        self.check_becomes(suspended, {allowed: False, denied: False}, f"{name}: the subscription resumes")

    def _check_resumed_subscription(self, node: str, name: str) -> None:
        """Of the messages that were published during the suspension, the session receives only the retained one."""
        self.publish(node, f"{name}/closed/new", "new")
        wanted = {(f"{name}/open/queued", "queued"), (f"{name}/closed/kept", "retained"), (f"{name}/closed/new", "new")}
        self.check_queue_holds(node, name, wanted, username=name, password="test-pw-device")
