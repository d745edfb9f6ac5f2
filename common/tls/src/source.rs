//! Where certificates and keys come from, and what can be wrong there.

use std::io;
use std::path::Path;

/// A file, or the text itself.
#[derive(Debug, Clone, Copy, derive_more::Display)]
pub enum Source<'a> {
    /// Read each time it is asked for.
    #[display("{}", _0.display())]
    File(&'a Path),
    /// PEM text. No error shows it.
    #[display("(text)")]
    Text(&'a str),
}

impl<'a> Source<'a> {
    /// What a setting means that takes a path or PEM text.
    #[must_use]
    pub fn of(setting: &'a str) -> Self {
        if setting.contains("-----BEGIN") {
            Self::Text(setting)
        } else {
            Self::File(Path::new(setting))
        }
    }

    pub(crate) fn read(self) -> Result<Vec<u8>, BadFile> {
        match self {
            Self::File(path) => {
                std::fs::read(path).map_err(|error| self.bad(Problem::Unreadable(error)))
            }
            Self::Text(text) => Ok(text.as_bytes().to_vec()),
        }
    }

    pub(crate) fn bad(self, problem: Problem) -> BadFile {
        BadFile { place: self.to_string(), problem }
    }
}

/// A file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct BadFile {
    /// Its path.
    pub place: String,
    /// What is wrong, and the way out.
    pub problem: Problem,
}

/// Keys are often for root only, and nodes run as somebody else.
fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; the user that runs this program must be able to read it"
        }
        _ => "",
    }
}

/// What is wrong with a file.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The system does not give it.
    #[error("{0}{hint}", hint = hint(.0))]
    Unreadable(io::Error),
    /// Nothing in it that is PEM.
    #[error("holds no PEM text (a line -----BEGIN …----- with its end)")]
    NotPem,
    /// Something that holds certificates, but in another format.
    #[error("is {what}; `{command}` makes a file that can be used")]
    Convert {
        /// The format.
        what: &'static str,
        /// What turns it into PEM.
        command: &'static str,
    },
    /// PEM, but of other things.
    #[error("holds no {wanted}, only: {found}")]
    Other {
        /// What was looked for.
        wanted: &'static str,
        /// The labels in it.
        found: String,
    },
    /// The file ends too early, or lines are missing.
    #[error("is cut off or damaged: {0}")]
    Damaged(String),
    /// A revocation list that is not the authority's.
    #[error("the authority of the certificate has not signed this revocation list")]
    NotSigned,
    /// A key that needs a password that is not given.
    #[error(
        "the key is encrypted; set `password` beside it, or decrypt it: `openssl pkey -in OLD -out NEW`"
    )]
    Encrypted,
    /// The password does not fit, or the way of encryption is not known.
    #[error(
        "the key cannot be decrypted with the `password` beside it ({0}); `openssl pkey -in OLD -out NEW` decrypts it"
    )]
    Undecipherable(String),
    /// Encrypted in the way of old versions of OpenSSL.
    #[error(
        "the key is encrypted in an old way; `openssl pkey -in OLD -out NEW` decrypts it, `openssl pkcs8 -topk8 -in OLD -out NEW` encrypts it in one that can be read"
    )]
    OldEncryption,
    /// A kind of key that cannot be used here.
    #[error(
        "the key cannot be used ({0}); use RSA from 2048 bits, ECDSA with P-256 or P-384, or Ed25519"
    )]
    UnusableKey(String),
    /// The key belongs to another certificate.
    #[error(
        "the key does not belong to the certificate in {certificate}; `openssl pkey -in KEY -pubout` and `openssl x509 -in CERTIFICATE -noout -pubkey` print the same for two that fit"
    )]
    OtherKey {
        /// Where the certificate is.
        certificate: String,
    },
    /// The library cannot use the certificate.
    #[error("the certificate cannot be used: {0}")]
    UnusableCertificate(rustls::Error),
}
