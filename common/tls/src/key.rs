//! Reads private keys in PKCS #1, SEC 1 and PKCS #8 format, including encrypted PKCS #8.

use pkcs8::{EncryptedPrivateKeyInfoOwned, SecretDocument};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use crate::pem::{Section, sections};
use crate::source::{BadFile, Problem, Source};

/// The first private key of a source.
///
/// # Errors
/// The source has no private key, or the key cannot be decrypted.
pub fn private_key(
    source: Source<'_>,
    password: Option<&str>,
) -> Result<PrivateKeyDer<'static>, BadFile> {
    let bytes = source.read()?;
    key_in(&bytes, password).map_err(|problem| source.bad(problem))
}

fn key_in(bytes: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>, Problem> {
    let mut others = Vec::new();
    let sections = match sections(bytes) {
        Ok(sections) => sections,
        // Not PEM, so try DER, where the structure identifies the key format.
        Err(problem) => return PrivateKeyDer::try_from(bytes.to_vec()).map_err(|_| problem),
    };
    for section in sections {
        let section = section?;
        match section.label.as_str() {
            "ENCRYPTED PRIVATE KEY" => return decrypt(&section, password),
            "RSA PRIVATE KEY" | "EC PRIVATE KEY" | "PRIVATE KEY"
                if section.body.contains("Proc-Type: 4,ENCRYPTED") =>
            {
                return Err(Problem::OldEncryption);
            }
            "RSA PRIVATE KEY" | "EC PRIVATE KEY" | "PRIVATE KEY" => {
                return section.decode(&section.label);
            }
            "OPENSSH PRIVATE KEY" => {
                return Err(Problem::Convert {
                    what: "an OpenSSH key",
                    command: "ssh-keygen -p -N '' -m PKCS8 -f COPY-OF-IT",
                });
            }
            _ => others.push(section.label),
        }
    }
    Err(Problem::Other { wanted: "private key", found: others.join(", ") })
}

fn decrypt(section: &Section, password: Option<&str>) -> Result<PrivateKeyDer<'static>, Problem> {
    let password = password.ok_or(Problem::Encrypted)?;
    // Decode as a plain key to get the DER bytes; the PEM label only selects the result type.
    let encrypted: PrivatePkcs8KeyDer<'_> = section.decode("PRIVATE KEY")?;
    let open = || -> pkcs8::Result<SecretDocument> {
        EncryptedPrivateKeyInfoOwned::try_from(encrypted.secret_pkcs8_der())?.decrypt(password)
    };
    let key = open().map_err(|error| Problem::Undecipherable(error.to_string()))?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}
