"""TLS connections to the listeners of a node."""

import hashlib
import socket
import ssl
from pathlib import Path

from harness.waiting import TIMEOUT


def client_context(certificate: Path | None = None) -> ssl.SSLContext:
    """A context that accepts any server. The key of the client `certificate` is in a `.key` file beside it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if certificate:
        context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    return context


def server_fingerprint(port: int) -> str:
    """The SHA-256 of the certificate that a loopback port presents, or the error if the handshake fails."""
    try:
        with socket.create_connection(("127.0.0.1", port), TIMEOUT) as tcp, client_context().wrap_socket(tcp) as tls:
            certificate = tls.getpeercert(binary_form=True)
            return hashlib.sha256(certificate).hexdigest() if certificate else "no certificate"
    except OSError as error:
        return repr(error)
