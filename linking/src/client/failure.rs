//! Maps OS, TLS and MQTT errors to the reasons shown in a link's status.

use spanmq_link_protocol::reason::{CLOSED_EARLY, Reason, ReasonWord};
use spanmq_reason_code::ReasonCode;
use spanmq_tls::Flaw;
use std::io;

/// Maps the error of a failed TCP connect to the reason shown in the link's status.
pub(super) fn tcp(error: &io::Error) -> Reason {
    let word = match error.kind() {
        io::ErrorKind::ConnectionRefused => ReasonWord::ConnectionRefused,
        io::ErrorKind::TimedOut => ReasonWord::ConnectTimeout,
        io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable
        | io::ErrorKind::NetworkDown
        | io::ErrorKind::PermissionDenied
        | io::ErrorKind::AddrNotAvailable => ReasonWord::Unreachable,
        _ => ReasonWord::ConnectionLost,
    };
    Reason::with_detail(word, &error.to_string())
}

/// Maps a TLS error to the reason shown in the link's status. Specific causes are kept even after
/// the handshake, because with TLS 1.3 a client certificate is rejected only then.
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

/// The reason for a connection that was `lost` before CONNACK. The advice for [`CLOSED_EARLY`] is to
/// check whether both sides use TLS, so that detail is for a listener that has sent a TLS alert, or
/// is not known to match the link.
pub(super) fn closed_early(lost: &Reason, tls_matches: bool) -> Reason {
    let is_tls_alert = lost.detail.as_deref() == Some(CLOSED_EARLY);
    if is_tls_alert || !tls_matches {
        return Reason::with_detail(lost.word, CLOSED_EARLY);
    }
    let detail =
        format!("{CLOSED_EARLY}; the remote may be starting, draining or full, see its log");
    Reason::with_detail(lost.word, &detail)
}

// The CONNACK return codes of MQTT 3.1.1 (§3.2.2.3). A 5.0 CONNACK does not use these values.
const V3_IDENTIFIER_REJECTED: ReasonCode = ReasonCode::new(2);
const V3_SERVER_UNAVAILABLE: ReasonCode = ReasonCode::new(3);
const V3_BAD_USER_NAME_OR_PASSWORD: ReasonCode = ReasonCode::new(4);
const V3_NOT_AUTHORIZED: ReasonCode = ReasonCode::new(5);

/// Maps a CONNACK that refuses the connection to the reason shown in the link's status.
pub(super) fn connack(code: ReasonCode, text: Option<&str>) -> Reason {
    if let Some(word) = text.and_then(ReasonWord::parse).filter(|word| word.is_about_invitation()) {
        return word.into();
    }
    let word = match code {
        ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => ReasonWord::PeerNotMqtt5,
        ReasonCode::CLIENT_IDENTIFIER_NOT_VALID | V3_IDENTIFIER_REJECTED => {
            ReasonWord::ClientIdRefused
        }
        ReasonCode::BAD_USER_NAME_OR_PASSWORD
        | ReasonCode::NOT_AUTHORIZED
        | ReasonCode::BAD_AUTHENTICATION_METHOD
        | V3_BAD_USER_NAME_OR_PASSWORD
        | V3_NOT_AUTHORIZED => ReasonWord::LoginRefused,
        ReasonCode::SERVER_UNAVAILABLE | ReasonCode::SERVER_BUSY | V3_SERVER_UNAVAILABLE => {
            ReasonWord::ServerBusy
        }
        ReasonCode::BANNED => ReasonWord::Banned,
        ReasonCode::QUOTA_EXCEEDED | ReasonCode::CONNECTION_RATE_EXCEEDED => {
            ReasonWord::QuotaExceeded
        }
        _ => ReasonWord::ConnectRefused,
    };
    Reason::with_detail(word, &detail(code, text))
}

/// Whether [`connack`] has made `reason` of `code`, which must be one without a word of its own.
pub(super) fn is_connack(reason: &Reason, code: ReasonCode) -> bool {
    reason.word == ReasonWord::ConnectRefused
        && reason.detail.as_ref().is_some_and(|it| it.starts_with(&detail(code, None)))
}

/// Maps a DISCONNECT from the remote to the reason shown in the link's status.
pub(super) fn disconnected(code: ReasonCode, text: Option<&str>) -> Reason {
    let word = match code {
        ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR => ReasonWord::RemoteProtocolError,
        ReasonCode::NOT_AUTHORIZED => ReasonWord::AclDenied,
        ReasonCode::SERVER_UNAVAILABLE
        | ReasonCode::SERVER_BUSY
        | ReasonCode::SERVER_SHUTTING_DOWN => ReasonWord::ServerBusy,
        ReasonCode::KEEP_ALIVE_TIMEOUT => ReasonWord::KeepAliveTimeout,
        ReasonCode::SESSION_TAKEN_OVER => ReasonWord::ClientIdConflict,
        ReasonCode::PACKET_TOO_LARGE => ReasonWord::PacketTooLarge,
        ReasonCode::QUOTA_EXCEEDED | ReasonCode::CONNECTION_RATE_EXCEEDED => {
            ReasonWord::QuotaExceeded
        }
        _ => ReasonWord::SessionEnded,
    };
    Reason::with_detail(word, &detail(code, text))
}

fn detail(code: ReasonCode, text: Option<&str>) -> String {
    match text {
        Some(text) => format!("reason code 0x{code:02X}: {text}"),
        None => format!("reason code 0x{code:02X}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_connection_and_bad_certificates_give_distinct_link_status_reasons() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        assert_eq!(tcp(&refused).word, ReasonWord::ConnectionRefused);
        let expired = rustls::Error::InvalidCertificate(rustls::CertificateError::Expired);
        assert_eq!(tls(&expired, true).word, ReasonWord::TlsExpired);
        let unknown = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert_eq!(tls(&unknown, true).word, ReasonWord::TlsUntrusted);
    }

    #[test]
    fn early_close_suggests_tls_only_if_the_listener_may_not_match() {
        let suggests_tls = |detail, tls_matches| {
            let lost = Reason::with_detail(ReasonWord::ConnectionLost, detail);
            closed_early(&lost, tls_matches).detail.as_deref() == Some(CLOSED_EARLY)
        };
        assert!(suggests_tls("reset", false));
        assert!(!suggests_tls("reset", true));
        assert!(suggests_tls(CLOSED_EARLY, true), "the listener has changed to TLS");
    }

    // Link protocol rule W-4: DISCONNECT 0x8E means that another client uses the link's client ID.
    #[test]
    fn session_takeover_is_reported_as_a_client_id_conflict() {
        assert_eq!(disconnected(0x8e.into(), None).word, ReasonWord::ClientIdConflict);
    }
}
