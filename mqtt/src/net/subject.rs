//! Extracts the subject of a client's certificate, formatted as `mqtt.cert_subject_format`
//! specifies.

use std::sync::Arc;

use ntex_io::{Filter, Io, Layer};
use rustls::ServerConnection;
use spanmq_tls::TlsFilter;
use x509_parser::asn1_rs::{Any, Tag, ToDer as _};
use x509_parser::objects::oid_registry;
use x509_parser::prelude::{
    AttributeTypeAndValue, FromDer as _, RelativeDistinguishedName, X509Certificate, X509Name,
};

use crate::config::SubjectFormat;

/// Subject attributes as (OID, OpenSSL name, EMQX name if there is one).
const NAMES: &[(&str, &str, Option<&str>)] = &[
    ("2.5.4.3", "CN", Some("CN")),
    ("2.5.4.4", "SN", Some("SN")),
    ("2.5.4.5", "serialNumber", Some("SERIALNUMBER")),
    ("2.5.4.6", "C", Some("C")),
    ("2.5.4.7", "L", Some("L")),
    ("2.5.4.8", "ST", Some("ST")),
    ("2.5.4.9", "street", Some("STREET")),
    ("2.5.4.10", "O", Some("O")),
    ("2.5.4.11", "OU", Some("OU")),
    ("2.5.4.12", "title", Some("TITLE")),
    ("2.5.4.13", "description", None),
    ("2.5.4.15", "businessCategory", None),
    ("2.5.4.17", "postalCode", None),
    ("2.5.4.41", "name", None),
    ("2.5.4.42", "GN", Some("GIVENNAME")),
    ("2.5.4.43", "initials", Some("INITIALS")),
    ("2.5.4.44", "generationQualifier", Some("GENERATIONQUALIFIER")),
    ("2.5.4.46", "dnQualifier", Some("DNQUALIFIER")),
    ("2.5.4.65", "pseudonym", Some("PSEUDONYM")),
    ("2.5.4.72", "role", None),
    ("2.5.4.97", "organizationIdentifier", None),
    ("0.9.2342.19200300.100.1.1", "UID", None),
    ("0.9.2342.19200300.100.1.25", "DC", Some("DC")),
    ("1.2.840.113549.1.9.1", "emailAddress", Some("EMAILADDRESS")),
    ("1.2.840.113549.1.9.2", "unstructuredName", None),
];

/// The subject of a verified client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subject {
    /// The last common name, which is the most specific one.
    pub(crate) common_name: Option<Arc<str>>,
    /// The full distinguished name.
    pub(crate) distinguished_name: Arc<str>,
}

/// The subject of the client's certificate, if the client presented one.
pub(crate) fn subject<F: Filter>(
    io: &Io<Layer<TlsFilter<ServerConnection>, F>>,
    format: SubjectFormat,
) -> Option<Subject> {
    subject_of(io.filter().peer_certificates().first()?, format)
}

/// Parses the subject of an already verified certificate. Returns `None` if parsing fails.
fn subject_of(der: &[u8], format: SubjectFormat) -> Option<Subject> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let name = certificate.subject();
    let usable = |text: &&str| !text.is_empty() && !text.contains('\0');
    let common_name = name.iter_common_name().last().and_then(decoded);
    Some(Subject {
        common_name: common_name.as_deref().filter(usable).map(Arc::from),
        distinguished_name: match format {
            SubjectFormat::Spanmq => in_order(name).into(),
            SubjectFormat::Mosquitto | SubjectFormat::Emqx => rfc2253(name, format).into(),
        },
    })
}

/// The text of an attribute, in any string type of RFC 5280. `None` if it is malformed.
fn decoded(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        Tag::TeletexString => String::from_utf8(text(value)).ok(),
        Tag::BmpString => String::from_utf16be(value.data).ok(),
        Tag::UniversalString => {
            let letter = |bytes: &[u8]| char::from_u32(u32::from_be_bytes(bytes.try_into().ok()?));
            value.data.chunks(4).map(letter).collect()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

/// The format `spanmq`. x509-parser prints the same error text for all names that it cannot decode,
/// such as those with Latin-1 letters in a `TeletexString`, so these are converted first.
fn in_order(name: &X509Name<'_>) -> String {
    let printed = |name: &X509Name<'_>| name.to_string_with_registry(oid_registry()).ok();
    let converted = || {
        let texts: Vec<_> = name.iter_attributes().map(decoded).collect::<Option<_>>()?;
        let mut texts = texts.iter();
        let parts = name.iter().map(|part| {
            let attributes = part.iter().zip(&mut texts).map(|(attribute, text)| {
                let value = Any::from_tag_and_data(Tag::Utf8String, text.as_bytes());
                AttributeTypeAndValue::new(attribute.attr_type().clone(), value)
            });
            RelativeDistinguishedName::new(attributes.collect())
        });
        printed(&X509Name::new(parts.collect(), &[]))
    };
    printed(name).or_else(converted).unwrap_or_else(|| rfc2253(name, SubjectFormat::Mosquitto))
}

fn rfc2253(name: &X509Name<'_>, format: SubjectFormat) -> String {
    let part = |part: &RelativeDistinguishedName<'_>| {
        let mut all: Vec<_> = part.iter().map(|it| attribute(it, format)).collect();
        if format == SubjectFormat::Mosquitto {
            all.reverse();
        }
        all.join("+")
    };
    let mut parts: Vec<_> = name.iter().map(part).collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>, format: SubjectFormat) -> String {
    let (oid, value) = (attribute.attr_type().to_id_string(), attribute.attr_value());
    let names = NAMES.iter().find(|(known, ..)| *known == oid);
    match (format, names) {
        (SubjectFormat::Mosquitto, Some((_, name, _)))
        | (SubjectFormat::Emqx, Some((.., Some(name)))) => {
            format!("{name}={}", escaped(&text(value)))
        }
        (SubjectFormat::Mosquitto, None) => {
            let der = value.to_der_vec().unwrap_or_default();
            format!("{oid}=#{}", String::from_iter(der.iter().map(|byte| format!("{byte:02X}"))))
        }
        _ => format!("{oid}={}", escaped(&text(value))),
    }
}

/// Converts an ASN.1 string value to UTF-8.
fn text(value: &Any<'_>) -> Vec<u8> {
    match value.tag() {
        Tag::BmpString => String::from_utf16be_lossy(value.data).into_bytes(),
        Tag::TeletexString => {
            String::from_iter(value.data.iter().map(|byte| char::from(*byte))).into_bytes()
        }
        _ => value.data.to_vec(),
    }
}

fn escaped(text: &[u8]) -> String {
    let escape = |(at, byte): (usize, &u8)| match char::from(*byte) {
        c if ",+\"\\<>;".contains(c)
            || c == '#' && at == 0
            || c == ' ' && (at == 0 || at + 1 == text.len()) =>
        {
            format!("\\{c}")
        }
        c @ ' '..='~' => c.to_string(),
        _ => format!("\\{byte:02X}"),
    };
    text.iter().enumerate().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_is_extracted_from_a_certificate() {
        let mut params = rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "SpanMQ");
        params.distinguished_name.push(rcgen::DnType::CommonName, "sensor-7");
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let subject = subject_of(certificate.der(), SubjectFormat::Spanmq).unwrap();
        assert_eq!(subject.common_name.as_deref(), Some("sensor-7"));
        assert_eq!(&*subject.distinguished_name, "O=SpanMQ, CN=sensor-7");
    }

    #[test]
    fn mosquitto_and_emqx_subject_formats_reverse_and_escape_attributes() {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "Müller, Inc. ");
        params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 5]), "#7");
        params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![1, 2, 3]), "x");
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let written = |format| subject_of(certificate.der(), format).unwrap().distinguished_name;
        assert_eq!(
            &*written(SubjectFormat::Mosquitto),
            r"1.2.3=#0C0178,serialNumber=\#7,O=M\C3\BCller\, Inc.\ "
        );
        assert_eq!(
            &*written(SubjectFormat::Emqx),
            r"1.2.3=x,SERIALNUMBER=\#7,O=M\C3\BCller\, Inc.\ "
        );
    }

    /// The DER of a certificate with the subject `CN=Users, CN=` and `last`.
    fn below_users(last: rcgen::DnValue) -> Vec<u8> {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "Users");
        params.distinguished_name.push(rcgen::DnType::CommonName, last);
        params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn last_common_name_counts_in_every_string_type() {
        for last in [
            rcgen::DnValue::Utf8String("truck_7".into()),
            rcgen::DnValue::TeletexString("truck_7".try_into().unwrap()),
            rcgen::DnValue::BmpString("truck_7".try_into().unwrap()),
            rcgen::DnValue::UniversalString("truck_7".try_into().unwrap()),
        ] {
            let subject = subject_of(&below_users(last), SubjectFormat::Mosquitto).unwrap();
            assert_eq!(subject.common_name.as_deref(), Some("truck_7"));
        }
    }

    #[test]
    fn latin_1_is_decoded_and_a_malformed_name_is_not_replaced_by_an_earlier_one() {
        let with_umlaut = |last| {
            let mut der = below_users(last);
            let at = der.windows(6).rposition(|it| it == b"Muller").unwrap();
            der[at + 1] = 0xFC;
            subject_of(&der, SubjectFormat::Spanmq).unwrap()
        };
        let subject = with_umlaut(rcgen::DnValue::TeletexString("Muller".try_into().unwrap()));
        assert_eq!(subject.common_name.as_deref(), Some("Müller"));
        assert_eq!(&*subject.distinguished_name, "CN=Users, CN=Müller");
        let malformed = with_umlaut(rcgen::DnValue::Utf8String("Muller".into()));
        assert_eq!(malformed.common_name, None);
        assert_eq!(&*malformed.distinguished_name, r"CN=M\FCller,CN=Users");
    }

    #[test]
    fn truncated_certificate_has_no_subject() {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec!["localhost".into()]).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        for len in 0..certificate.der().len() {
            assert_eq!(
                subject_of(&certificate.der()[..len], SubjectFormat::Spanmq),
                None,
                "{len} bytes"
            );
        }
    }
}
