//! The contexts file: named clusters with their credentials. Only its owner may read it. If other
//! users have access, commands fail before they send anything.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use spanmq_config::Secret;

use super::remote::{Credentials, DEFAULT_API, RemoteArgs, Target};
use crate::Exit;
use crate::terminal::failure::Failure;

const VERSION: u32 = 1;

/// The contents of the contexts file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Contexts {
    pub(crate) current: Option<String>,
    pub(crate) by_name: BTreeMap<String, Target>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    context: BTreeMap<String, StoredContext>,
}

/// One context as saved in the file. Does not derive `Debug`, because it holds plain-text secrets.
#[derive(Serialize, Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct StoredContext {
    api: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    cacert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_cert: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client_key: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    api_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    api_secret: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<String>,
}

/// The path of the contexts file: `$XDG_CONFIG_HOME/spanmq/contexts.toml`, or else under
/// `~/.config`.
///
/// # Errors
/// If neither `XDG_CONFIG_HOME` nor `HOME` is set.
pub(crate) fn path() -> Result<PathBuf, Failure> {
    let folder = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    // Ignore a relative `XDG_CONFIG_HOME`, as the XDG Base Directory Specification requires.
    let config = folder("XDG_CONFIG_HOME").filter(|folder| folder.is_absolute());
    let config = config.or_else(|| Some(folder("HOME")?.join(".config")));
    let config = config.ok_or_else(|| {
        Failure::new(Exit::Failed, "cannot locate the contexts file: set HOME or XDG_CONFIG_HOME")
    })?;
    Ok(config.join("spanmq").join("contexts.toml"))
}

impl Contexts {
    /// Loads the contexts file. A missing file yields no contexts.
    ///
    /// # Errors
    /// If the file cannot be read or parsed, or other users have access to it.
    pub(crate) fn load() -> Result<Self, Failure> {
        match path() {
            Ok(path) => Self::load_from(&path),
            Err(_) => Ok(Self::default()),
        }
    }

    fn load_from(path: &Path) -> Result<Self, Failure> {
        let bad = |what: String| Failure::new(Exit::Failed, format!("{}: {what}", path.display()));
        let text = match spanmq_text::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            text => text.map_err(|error| bad(error.to_string()))?,
        };
        let mode = std::fs::metadata(path).map_err(|error| bad(error.to_string()))?;
        let mode = mode.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            let what = format!(
                "other users can access this file, which holds secrets (mode {mode:03o}); \
                     run `chmod 600` on it"
            );
            return Err(bad(what));
        }
        Self::parse(&text).map_err(bad)
    }

    /// # Errors
    /// A description of the problem that quotes no value from `text`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // Keep only the parser's short message: the full error quotes the line, which may hold a
        // secret.
        let stored: Stored = toml::from_str(text).map_err(|error| error.message().to_owned())?;
        if stored.version != VERSION {
            return Err(format!(
                "unsupported file version {}; this build reads version {VERSION}",
                stored.version
            ));
        }
        let by_name = stored.context.into_iter();
        Ok(Self {
            current: stored.current,
            by_name: by_name
                .map(|(name, context)| Ok((name.clone(), context.target(&name)?)))
                .collect::<Result<_, String>>()?,
        })
    }

    /// Writes the file atomically, with mode 0600.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub(crate) fn store(&self) -> Result<PathBuf, Failure> {
        let path = path()?;
        self.store_to(&path)?;
        Ok(path)
    }

    fn store_to(&self, path: &Path) -> Result<(), Failure> {
        let failed = |error: std::io::Error| {
            Failure::new(Exit::Failed, format!("{}: {error}", path.display()))
        };
        let folder = path.parent().unwrap_or(Path::new("."));
        std::fs::create_dir_all(folder).map_err(failed)?;
        let context = self.by_name.iter().map(|(name, target)| (name.clone(), target.into()));
        let stored =
            Stored { version: VERSION, current: self.current.clone(), context: context.collect() };
        let text = toml::to_string(&stored).expect("all keys are strings");
        // `NamedTempFile` creates the file with mode 0600, so other users can never read it.
        let mut file = tempfile::NamedTempFile::new_in(folder).map_err(failed)?;
        file.write_all(text.as_bytes()).map_err(failed)?;
        file.as_file().sync_all().map_err(failed)?;
        file.persist(path).map_err(|error| failed(error.error))?;
        Ok(())
    }

    /// # Errors
    /// If no context has this name.
    pub(crate) fn target(&self, name: &str) -> Result<Target, Failure> {
        self.by_name.get(name).cloned().ok_or_else(|| {
            let known: Vec<_> = self.by_name.keys().map(String::as_str).collect();
            let known = match known.as_slice() {
                [] => "create one with `spanmq context add NAME --api URL --user admin`".to_owned(),
                known => format!("available contexts: {}", known.join(", ")),
            };
            Failure::new(Exit::NotFound, format!("context {name:?} does not exist; {known}"))
        })
    }

    /// The target of the context selected with `context use`, if any.
    ///
    /// # Errors
    /// If the selected context no longer exists.
    pub(crate) fn current_target(&self) -> Result<Option<Target>, Failure> {
        self.current.as_deref().map(|name| self.target(name)).transpose()
    }
}

impl StoredContext {
    fn target(self, name: &str) -> Result<Target, String> {
        let credentials = match (self.api_key, self.api_secret, self.user, self.password) {
            (None, None, None, None) => None,
            (Some(key), Some(secret), None, None) => {
                Some(Credentials::Key { key, secret: Secret::new(secret) })
            }
            (None, None, Some(name), Some(password)) => {
                Some(Credentials::User { name, password: Secret::new(password) })
            }
            _ => {
                return Err(format!(
                    "context {name:?} needs api_key with api_secret, or user with password"
                ));
            }
        };
        let Self { api, cacert, client_cert, client_key, .. } = self;
        Ok(Target { api, cacert, client_cert, client_key, credentials })
    }
}

impl From<&Target> for StoredContext {
    fn from(target: &Target) -> Self {
        let Target { api, cacert, client_cert, client_key, .. } = target.clone();
        let mut stored = Self { api, cacert, client_cert, client_key, ..Self::default() };
        match &target.credentials {
            Some(Credentials::Key { key, secret }) => {
                stored.api_key = Some(key.clone());
                stored.api_secret = Some(secret.reveal().to_owned());
            }
            Some(Credentials::User { name, password }) => {
                stored.user = Some(name.clone());
                stored.password = Some(password.reveal().to_owned());
            }
            None => {}
        }
        stored
    }
}

impl Target {
    /// # Errors
    /// If the arguments contradict each other or name an unknown context.
    pub(crate) fn of(args: &RemoteArgs) -> Result<Self, Failure> {
        Self::from(args, &Contexts::load()?)
    }

    /// Flags and environment variables override the context. With an explicit address, the context
    /// selected by `context use` is ignored, so that its credentials never go to another cluster.
    pub(super) fn from(args: &RemoteArgs, contexts: &Contexts) -> Result<Self, Failure> {
        let given = args.credentials()?;
        let context = match (&args.context, &args.api) {
            (Some(_), Some(_)) => {
                let what = "--api and --context (or SPANMQ_API and SPANMQ_CONTEXT) both select a \
                     cluster; use only one of them";
                return Err(Failure::new(Exit::Usage, what));
            }
            (Some(name), None) => Some(contexts.target(name)?),
            (None, Some(_)) => None,
            (None, None) => contexts.current_target()?,
        };
        let mut target = context.unwrap_or_else(|| Self {
            api: args.api.clone().unwrap_or_else(|| DEFAULT_API.to_owned()),
            cacert: None,
            client_cert: None,
            client_key: None,
            credentials: None,
        });
        target.cacert = args.cacert.clone().or(target.cacert);
        if args.client_cert.is_some() {
            (target.client_cert, target.client_key) = (args.client_cert.clone(), None);
        }
        target.client_key = args.client_key.clone().or(target.client_key);
        target.credentials = given.or(target.credentials);
        Ok(target)
    }

    /// The password, if the credentials are those of `user`.
    pub(crate) fn password_of(&self, user: &str) -> Option<&Secret> {
        match &self.credentials {
            Some(Credentials::User { name, password }) if name == user => Some(password),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contexts() -> Contexts {
        let key = Credentials::Key { key: "k".to_owned(), secret: Secret::new("s3cret \"#\n") };
        let user = Credentials::User { name: "ann".to_owned(), password: Secret::new("p") };
        let target = |credentials| Target {
            api: "https://h".to_owned(),
            cacert: Some("/ca.pem".into()),
            client_cert: Some("/me.pem".into()),
            client_key: None,
            credentials: Some(credentials),
        };
        Contexts {
            current: Some("a".to_owned()),
            by_name: [("a".to_owned(), target(key)), ("b c".to_owned(), target(user))].into(),
        }
    }

    #[test]
    fn contexts_file_round_trips_and_must_be_private() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("spanmq/contexts.toml");
        contexts().store_to(&path).unwrap();
        contexts().store_to(&path).unwrap();
        assert_eq!(Contexts::load_from(&path).unwrap(), contexts());
        let mode =
            |mode| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        mode(0o640);
        let refused = format!("{:?}", Contexts::load_from(&path).unwrap_err());
        assert!(refused.contains("chmod 600") && !refused.contains("s3cret"), "{refused}");
    }

    #[test]
    fn parse_errors_do_not_reveal_secrets() {
        for bad in [
            "version = 2\n",
            "version = 1\n[context.a]\napi = \"x\"\napi_secret = \"s3cret\"\n",
            "version = 1\n[context.a]\napi = 5 \"s3cret\"\n",
            "version = 1\n[context.a]\napi_secre = \"s3cret\"\n",
        ] {
            let problem = Contexts::parse(bad).unwrap_err();
            assert!(!problem.contains("s3cret") && !problem.is_empty(), "{problem}");
        }
        assert!(!format!("{:?}", contexts()).contains("s3cret"));
    }
}
