"""Checks of the users, rules and bans that the cluster has copied from another region, in the archive `regions`."""

from checks.common import ArchiveChecks
from harness.waiting import concurrently

USERS = "/authentication/password_based:built_in_database/users"


class CopiedLoginChecks(ArchiveChecks):
    def check_copied_logins(self) -> None:
        """The source is down, so the members depend on their stored copies."""
        concurrently(self._check_copies_at, self.members)
        body = {"password": "test-pw-other", "is_superuser": False}
        response = self.nodes.api(self.members[0], f"{USERS}/truck", "PUT", body)
        self.report.check(400 <= response.status < 500, "a copied user is read-only", response)

    def check_copies_follow_source(self) -> None:
        """The source has changed one user and deleted another while the regions were apart."""
        node = self.members[0]
        self.check_becomes(lambda: self._logs_in(node, "changed", "changed-later"), True, "a new password is copied")
        self.check_becomes(lambda: self._logs_in(node, "deleted", "deleted"), False, "a deletion is copied")
        self.report.check(self._logs_in(node, "both", "here"), "the local user stays")
        self.report.check(self._logs_in(node, "truck", "truck"), "the unchanged copy stays")

    def _check_copies_at(self, node: str) -> None:
        for user in ("truck", "changed", "deleted"):
            self.report.check(self._logs_in(node, user, user), f"{node}: the copied user {user} logs in")
        found = (self._logs_in(node, "both", "here"), self._logs_in(node, "both", "there"))
        self.report.equal(found, (True, False), f"{node}: a local user hides the copy with its name")
        self.report.check(not self._logs_in(node, "banned", "banned"), f"{node}: the copied ban applies")
        for user, topic, result in (
            ("truck", "will/1", "allow"),
            ("truck", "other", "deny"),
            ("changed", "by-the-cluster/1", "allow"),
        ):
            query = {"clientid": "c", "username": user, "action": "publish", "topic": topic}
            self.report.equal(self.authorization(node, query), result, f"{node}: copied rules for {user} on {topic}")

    def _logs_in(self, node: str, user: str, password_suffix: str) -> bool:
        return self.login_code(node, f"copied-{node}", user, f"test-pw-{password_suffix}") == 0
