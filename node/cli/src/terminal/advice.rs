//! Formats suggested commands in full, so that users can paste them into a shell.

use serde_json::Value;

use crate::terminal::out::printable;

/// Formats `spanmq WORDS`, quoting words for the shell where necessary.
pub(crate) fn command(words: &[&str]) -> String {
    let quoted = words.iter().map(|word| shlex::try_quote(word).unwrap_or((*word).into()));
    quoted.fold("spanmq".to_owned(), |line, word| line + " " + &printable(&word))
}

/// Returns the command that fixes the problem `code` of the link `name`, if a single command can.
/// Upper-case words in the command are placeholders for the user. `advice` is the server's help
/// text. If it ends with a setting to add, as JSON, the command adds that setting.
pub(crate) fn for_link(name: &str, code: &str, advice: &str) -> Option<Vec<String>> {
    let edit = |flags: &[&str]| {
        let words = [&["link", "edit", name], flags].concat();
        Some(words.into_iter().map(str::to_owned).collect())
    };
    match code {
        "tls_untrusted" | "tls_verify_none" => edit(&["--cacertfile", "FILE"]),
        "tls_client_certificate" => edit(&["--certfile", "FILE", "--keyfile", "FILE"]),
        "login_refused" => edit(&["--username", "NAME", "--password-file", "FILE"]),
        "client_id_refused" | "clientid_conflict" => edit(&["--clientid", "PREFIX-"]),
        "single_address" => edit(&["--server", "ADDR,ADDR,ADDR"]),
        "retained_not_synced" => edit(&["--retained", "sync"]),
        "peer_not_bound" => {
            let wanted: Value = serde_json::from_str(advice.get(advice.find('{')?..)?).ok()?;
            let (key, value) = wanted.get("inbound")?.as_object()?.iter().next()?;
            edit(&["--inbound", &format!("{key}={}", value.as_str()?)])
        }
        "disabled" => Some(["link", "enable", name].map(str::to_owned).into()),
        "paused" => Some(["link", "resume", name].map(str::to_owned).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use clap::Parser as _;
    use clap::error::ErrorKind;
    use spanmq_link_protocol::reason::{AdviceContext, Reason, ReasonWord};

    use super::*;
    use crate::Cli;

    fn parses(line: &str) -> Result<(), String> {
        let words = shlex::split(line).ok_or("its quotes are not closed")?;
        match Cli::try_parse_from(words) {
            // A command group without a subcommand is acceptable: it prints its help.
            Err(error) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                Ok(())
            }
            parsed => parsed.map(drop).map_err(|error| error.to_string()),
        }
    }

    #[test]
    fn suggested_command_quotes_shell_special_characters() {
        let line = command(&["link", "show", "it's me", "--context", "a;b"]);
        assert_eq!(
            shlex::split(&line).unwrap()[1..],
            ["link", "show", "it's me", "--context", "a;b"]
        );
    }

    #[test]
    fn suggested_link_fixes_are_valid_commands() {
        let context = AdviceContext {
            local_cluster: "us",
            remote_cluster: "eu west",
            clientid: "us-",
            server: "h:1",
            username: None,
            holder: None,
            holder_prefix: None,
        };
        let mut found = 0;
        for word in ReasonWord::ALL {
            let advice = Reason::new(*word).advice(&context);
            let Some(words) = for_link("eu west", word.as_str(), &advice) else { continue };
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            parses(&command(&words)).unwrap();
            found += 1;
        }
        assert_eq!(found, 11);
    }

    fn sources(folder: &Path, into: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                // Skip tests, which quote only fragments of messages.
                if path.file_name().is_some_and(|name| name != "tests") {
                    sources(&path, into);
                }
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                into.push(path);
            }
        }
    }

    /// Replaces the format placeholders in a message, such as `{name}` and `{}`, with `1`.
    fn filled_in(text: &str) -> String {
        let mut out = String::new();
        let mut rest = text;
        while let Some((head, tail)) = rest.split_once('{') {
            out = out + head + "1";
            rest = tail.split_once('}').map_or("", |(_, tail)| tail);
        }
        out + rest
    }

    #[test]
    fn every_command_suggested_in_a_message_parses() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut files = Vec::new();
        for folder in ["api/src", "linking", "mqtt", "node", "raft"] {
            sources(&root.join(folder), &mut files);
        }
        let (mut found, mut wrong) = (0, Vec::new());
        for file in files {
            let text = std::fs::read_to_string(&file).unwrap();
            let (text, _) = text.split_once("#[cfg(test)]").unwrap_or((&text, ""));
            let code = text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
            // Join string literals that continue on the next line after a backslash.
            let text = code.map(|line| line.strip_suffix('\\').unwrap_or(line)).collect::<String>();
            for advised in text.split("`spanmq ").skip(1) {
                let Some((line, _)) = advised.split_once('`') else { continue };
                found += 1;
                if let Err(error) = parses(&format!("spanmq {}", filled_in(line))) {
                    let why = error.lines().next().unwrap_or_default();
                    wrong.push(format!("{}: `spanmq {line}`: {why}", file.display()));
                }
            }
        }
        assert!(found > 30, "{found}");
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
