//! Maps OS, TLS and MQTT errors to the reasons shown in a link's status.

use spanmq_link_protocol::reason::{Reason, ReasonWord};
use spanmq_tls::Flaw;
use std::io;

/// The reason for a failed TCP connect.
pub(super) fn tcp(error: &io::Error) -> Reason {
    let word = match error.kind() {
        io::ErrorKind::ConnectionRefused => ReasonWord::ConnectionRefused,
        io::ErrorKind::TimedOut => ReasonWord::ConnectTimeout,
        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
            ReasonWord::Unreachable
        }
        _ => ReasonWord::ConnectionLost,
    };
    Reason::with_detail(word, &error.to_string())
}

/// The reason for a TLS error. With TLS 1.3, a client certificate is rejected only after the
/// handshake.
pub(super) fn tls(error: &rustls::Error, is_handshaking: bool) -> Reason {
    let word = match tls_word(error) {
        ReasonWord::TlsFailed if !is_handshaking => ReasonWord::ConnectionLost,
        word => word,
    };
    Reason::with_detail(word, &spanmq_tls::explain(error))
}

fn tls_word(error: &rustls::Error) -> ReasonWord {
    use rustls::{AlertDescription, CertificateError as Bad, Error as E};
    match error {
        E::InvalidCertificate(Bad::Expired | Bad::ExpiredContext { .. })
        | E::InvalidCertificate(Bad::NotValidYet | Bad::NotValidYetContext { .. }) => {
            ReasonWord::TlsExpired
        }
        E::InvalidCertificate(Bad::NotValidForName | Bad::NotValidForNameContext { .. }) => {
            ReasonWord::TlsNameMismatch
        }
        E::InvalidCertificate(Bad::Other(other)) => match other.0.downcast_ref() {
            Some(Flaw::Version1) => ReasonWord::TlsVersion1,
            Some(Flaw::NoNames) => ReasonWord::TlsNoNames,
            None => ReasonWord::TlsUntrusted,
        },
        E::InvalidCertificate(_) => ReasonWord::TlsUntrusted,
        E::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateExpired
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied,
        ) => ReasonWord::TlsClientCertificate,
        E::InvalidMessage(_) | E::AlertReceived(AlertDescription::UnexpectedMessage) => {
            ReasonWord::NotTls
        }
        _ => ReasonWord::TlsFailed,
    }
}

/// The reason for a CONNACK that refuses the connection.
pub(super) fn connack(code: u8, text: Option<&str>) -> Reason {
    if let Some(word) = text.and_then(ReasonWord::parse).filter(|word| word.is_about_invitation()) {
        return word.into();
    }
    let word = match code {
        0x84 => ReasonWord::PeerNotMqtt5,
        0x85 | 0x02 => ReasonWord::ClientIdRefused,
        0x86 | 0x87 | 0x8c | 0x04 | 0x05 => ReasonWord::LoginRefused,
        0x88 | 0x89 | 0x03 => ReasonWord::ServerBusy,
        0x8a => ReasonWord::Banned,
        0x97 | 0x9f => ReasonWord::QuotaExceeded,
        _ => ReasonWord::ConnectRefused,
    };
    Reason::with_detail(word, &detail(code, text))
}

/// The reason for a DISCONNECT sent by the remote.
pub(super) fn disconnected(code: u8, text: Option<&str>) -> Reason {
    let word = match code {
        0x83 => ReasonWord::RemoteProtocolError,
        0x87 => ReasonWord::AclDenied,
        0x88 | 0x89 | 0x8b => ReasonWord::ServerBusy,
        0x8d => ReasonWord::KeepAliveTimeout,
        0x8e => ReasonWord::ClientIdConflict,
        0x95 => ReasonWord::PacketTooLarge,
        0x97 | 0x9f => ReasonWord::QuotaExceeded,
        _ => ReasonWord::SessionEnded,
    };
    Reason::with_detail(word, &detail(code, text))
}

fn detail(code: u8, text: Option<&str>) -> String {
    match text {
        Some(text) => format!("reason code 0x{code:02X}: {text}"),
        None => format!("reason code 0x{code:02X}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_port_and_bad_certificates_map_to_distinct_reasons() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        assert_eq!(tcp(&refused).word, ReasonWord::ConnectionRefused);
        let expired = rustls::Error::InvalidCertificate(rustls::CertificateError::Expired);
        assert_eq!(tls(&expired, true).word, ReasonWord::TlsExpired);
        let unknown = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert_eq!(tls(&unknown, true).word, ReasonWord::TlsUntrusted);
    }

    // W-4
    #[test]
    fn session_takeover_is_reported_as_a_client_id_conflict() {
        assert_eq!(disconnected(0x8e, None).word, ReasonWord::ClientIdConflict);
    }
}
