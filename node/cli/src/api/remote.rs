//! Connection arguments shared by all commands that talk to a running node.

use std::path::PathBuf;
use std::time::Duration;

use spanmq_config::Secret;

use crate::Exit;
use crate::terminal::advice::command;
use crate::terminal::failure::Failure;
use crate::terminal::out::Format;
use crate::terminal::prompt::SecretArg;

/// The default address of the management API.
pub(crate) const DEFAULT_API: &str = "http://127.0.0.1:18083";

/// The node to connect to, and the credentials to use.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct RemoteArgs {
    /// URL of the management API [default: from the context, or else http://127.0.0.1:18083]
    #[arg(long, value_name = "URL", env = "SPANMQ_API", global = true)]
    pub api: Option<String>,
    /// Context to use, see `spanmq context ls` [default: the one selected with `context use`]
    #[arg(long, value_name = "NAME", env = "SPANMQ_CONTEXT", global = true)]
    pub context: Option<String>,
    /// CA certificate (PEM) for verifying an https URL [default: the system's CAs]
    #[arg(long, value_name = "FILE", env = "SPANMQ_CACERT", global = true)]
    pub cacert: Option<PathBuf>,
    /// Client certificate (PEM), for an API that asks for one
    #[arg(long, value_name = "FILE", env = "SPANMQ_CLIENT_CERT", global = true)]
    pub client_cert: Option<PathBuf>,
    /// Private key of --client-cert [default: in that file]
    #[arg(long, value_name = "FILE", env = "SPANMQ_CLIENT_KEY", global = true)]
    pub client_key: Option<PathBuf>,
    /// API key
    #[arg(long, value_name = "KEY", env = "SPANMQ_API_KEY", global = true)]
    pub api_key: Option<String>,
    /// Secret of the API key; prefer setting SPANMQ_API_SECRET
    #[arg(
        long,
        value_name = "SECRET",
        env = "SPANMQ_API_SECRET",
        hide_env_values = true,
        global = true
    )]
    pub api_secret: Option<SecretArg>,
    /// Web UI user to log in as, instead of using an API key
    #[arg(
        long,
        value_name = "NAME",
        env = "SPANMQ_USER",
        conflicts_with = "api_key",
        global = true
    )]
    pub user: Option<String>,
    /// Password of the user; prefer setting SPANMQ_PASSWORD
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "SPANMQ_PASSWORD",
        hide_env_values = true,
        global = true
    )]
    pub password: Option<SecretArg>,
    /// How long to wait for a response, or for the --wait condition; at least 30s when changing or
    /// testing a link
    #[arg(
        long,
        value_name = "TIME",
        default_value = "10s",
        value_parser = humantime::parse_duration,
        global = true
    )]
    pub timeout: Duration,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    pub output: Format,
}

/// How the command logs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Credentials {
    Key { key: String, secret: Secret },
    User { name: String, password: Secret },
}

/// The API address and credentials, resolved from flags, environment variables and contexts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) api: String,
    pub(crate) cacert: Option<PathBuf>,
    pub(crate) client_cert: Option<PathBuf>,
    pub(crate) client_key: Option<PathBuf>,
    pub(crate) credentials: Option<Credentials>,
}

impl RemoteArgs {
    /// The credentials given by flags or environment variables.
    ///
    /// # Errors
    /// If a key lacks its secret, or a user lacks a password.
    pub(crate) fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        let usage = |what: &str| Failure::new(Exit::Usage, what);
        if let Some(key) = &self.api_key {
            let secret = self.api_secret.as_ref().ok_or_else(|| {
                usage("--api-key needs its secret: set SPANMQ_API_SECRET or give --api-secret")
            })?;
            return Ok(Some(Credentials::Key { key: key.clone(), secret: secret.0.clone() }));
        }
        let Some(name) = &self.user else { return Ok(None) };
        let password = self
            .password
            .as_ref()
            .ok_or_else(|| usage("--user needs a password: set SPANMQ_PASSWORD or --password"))?;
        Ok(Some(Credentials::User { name: name.clone(), password: password.0.clone() }))
    }
}

impl RemoteArgs {
    /// Formats a suggested `spanmq` command for the same cluster as the current command.
    /// Credentials are omitted, so a user who passed them as flags must add them again.
    pub(crate) fn command(&self, words: &[&str]) -> String {
        let [cacert, cert, key] = [&self.cacert, &self.client_cert, &self.client_key]
            .map(|file| file.as_ref().map(|file| file.to_string_lossy()));
        let given = [
            ("--api", self.api.as_deref()),
            ("--context", self.context.as_deref()),
            ("--cacert", cacert.as_deref()),
            ("--client-cert", cert.as_deref()),
            ("--client-key", key.as_deref()),
        ];
        let given = given.iter().filter_map(|(flag, value)| Some([*flag, (*value)?]));
        command(&[words, &given.flatten().collect::<Vec<_>>()].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::contexts::Contexts;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        remote: RemoteArgs,
    }

    fn target(line: &str) -> Result<Target, Failure> {
        let words = std::iter::once("x").chain(line.split_whitespace());
        let contexts = Contexts::parse(
            "version = 1\ncurrent = \"east\"\n\
             [context.east]\napi = \"https://east\"\napi_key = \"k\"\napi_secret = \"s\"\n\
             [context.west]\napi = \"https://west\"\ncacert = \"/ca\"\n",
        )
        .unwrap();
        Target::from(&Line::parse_from(words).remote, &contexts)
    }

    fn key(key: &str) -> Option<Credentials> {
        Some(Credentials::Key { key: key.to_owned(), secret: Secret::new("s") })
    }

    #[test]
    fn current_context_applies_unless_flags_override_it() {
        let east = target("").unwrap();
        assert_eq!((east.api.as_str(), east.credentials), ("https://east", key("k")));
        let west = target("--context west --api-key w --api-secret s").unwrap();
        assert_eq!((west.api.as_str(), west.credentials), ("https://west", key("w")));
        assert_eq!(west.cacert, Some("/ca".into()));
    }

    #[test]
    fn credentials_of_a_context_never_go_to_another_address() {
        let given = target("--api http://h").unwrap();
        assert_eq!((given.api.as_str(), given.credentials), ("http://h", None));
        assert_eq!(target("--api http://h --context east").unwrap_err().exit, Exit::Usage);
        assert_eq!(target("--context north").unwrap_err().exit, Exit::NotFound);
        assert_eq!(target("--user ann").unwrap_err().exit, Exit::Usage);
    }
}
