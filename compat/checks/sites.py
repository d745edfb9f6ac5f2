"""Checks of site edits, new sites and cluster invitations, in the archives from 0.4.0 on."""

from checks.common import ArchiveChecks, Record
from harness.waiting import poll

# The site whose hubs have edited its links.
SITE = "s1"
# The hub of the site that was created while its hub was down.
NEW_SITE_HUB = "b1"
# The node of the invited cluster. It has a configuration in the archive, but no data.
INVITED = "e1"


class SiteChecks(ArchiveChecks):
    def check_site_edits(self) -> None:
        """A pending edit must be applied. An applied one must not be repeated, because the site changed it since."""
        for edit in self.expected["edits"]:
            self._check_edit(edit)

    def check_new_site(self) -> None:
        """A new site sends its older retained values, but only for topics of which the hub has none."""
        recorded = self.expected["initial"]
        if self.invitation_is_valid(recorded, "the invitation of the new site"):
            found = self.wait_for_retained(NEW_SITE_HUB, "early/", recorded["values"])
            self.report.equal(found, recorded["values"], "new site: sends the retained values that its hub lacks")

    def check_cluster_invitation(self) -> None:
        invitation = self.expected["cluster_invitation"]
        if not self.invitation_is_valid(invitation, "the open invitation of a cluster"):
            return
        address = f"127.0.0.1:{self.nodes.ports.other('aside')}"
        self.nodes.add_setting(INVITED, f'listeners.ssl.links {{ bind = "{address}", ssl_options.self_signed = true }}')
        self.nodes.start(INVITED)
        body = {"token": invitation["token"], "server": address}
        response = self.nodes.api(INVITED, "/cluster/invitation", "POST", body)
        accepted = response.status in (200, 201)
        self.report.check(accepted, "the open invitation of a cluster can be accepted", response)
        if accepted:
            self.check_link_runs(self.members[0], "corpus-e")
        self.nodes.kill(INVITED)

    def _check_edit(self, edit: Record) -> None:
        hub, name = self.node_or_member(edit["hub"]), edit["name"]
        site = poll(
            lambda: self._site(hub, name), lambda site: site.get("status") == "connected" and not site["edit_pending"]
        )
        link = self.nodes.api(SITE, f"/cluster/links/link/{edit['link']}").body
        found = (site.get("edit_pending"), link.get("send"))
        self.report.equal(found, (False, edit["send"]), f"site {name}: each edit is applied once")
        if "state_topic" in edit:
            state = poll(lambda: self.nodes.retained_value(hub, edit["state_topic"]), lambda state: state == "1")
            self.report.equal(state, "1", f"site {name}: state topic")

    def _site(self, hub: str, name: str) -> Record:
        status, body = self.nodes.api(hub, "/sites")
        sites = body["data"] if status == 200 else []
        return next((site for site in sites if site["name"] == name), {})
