"""Checks of the self-signed certificate and the stored revocation lists, in the archives from 0.4.0 on."""

from functools import partial

from checks.common import ArchiveChecks
from harness import tls
from harness.client import Client
from harness.waiting import poll


class CertificateChecks(ArchiveChecks):
    def check_self_signed_certificate(self) -> None:
        """Linked clusters have pinned this certificate, so it must not change."""
        for node in self.members:
            port = self.nodes.ports.other(f"tls-{node}")
            # Retries a failed handshake; a fingerprint consists of hexadecimal digits only.
            found = poll(partial(tls.server_fingerprint, port), str.isalnum)
            self.report.equal(found, self.expected["certificate"], f"{node}: self-signed certificate")

    def check_revocation_lists(self) -> None:
        """Nothing serves the revocation list any more, so each node depends on its stored copy."""
        for node in self.members:
            self.report.check(poll(partial(self._admits, node, "good")), f"{node}: valid client certificate")
            self.report.check(not self._admits(node, "revoked"), f"{node}: revoked client certificate is refused")

    def _admits(self, node: str, name: str) -> bool:
        context = tls.client_context(self.nodes.folder / "certs" / f"{name}.pem")
        try:
            client = Client(self.nodes.ports.other(f"certs-{node}"), f"certificate-{name}", clean=True, tls=context)
        except (OSError, EOFError):
            return False
        client.close()
        return client.connack_code == 0
