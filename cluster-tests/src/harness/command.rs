//! Runs subcommands of the `spanmq` binary, as a user or a script would.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use super::node::{API_KEY, API_SECRET, Node, binary};

/// The environment variables of a command. It inherits no others.
pub type Env<'a> = &'a [(&'a str, &'a str)];

/// Runs `spanmq WORDS…` with `input` on standard input.
///
/// # Errors
/// When the binary cannot be started.
pub fn run_command(words: &[&str], env: Env<'_>, input: &[u8]) -> anyhow::Result<Output> {
    let mut command = Command::new(binary()?);
    command.args(words).env_clear().envs(env.iter().copied());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // Ignore write errors: the command may exit without reading all of its input.
        let _ = stdin.write_all(input);
    }
    Ok(child.wait_with_output()?)
}

/// Runs a command that must exit with `code`, and returns its standard output and standard error.
///
/// # Errors
/// When the exit code differs. The error includes the command's output.
pub fn command(
    words: &[&str],
    env: Env<'_>,
    input: &[u8],
    code: i32,
) -> anyhow::Result<(String, String)> {
    let output = run_command(words, env, input)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    let (out, err) = (text(&output.stdout), text(&output.stderr));
    let status = output.status;
    anyhow::ensure!(status.code() == Some(code), "{words:?}: {status} not {code}\n{out}\n{err}");
    Ok((out, err))
}

/// Like `command`, run against `node` with the harness's administrator key.
///
/// # Errors
/// As [`command`].
pub fn on_node(node: &Node, words: &[&str], code: i32) -> anyhow::Result<(String, String)> {
    on_node_with(node, words, b"", code)
}

/// Like `on_node`, with `input` on standard input.
///
/// # Errors
/// As [`command`].
pub fn on_node_with(
    node: &Node,
    words: &[&str],
    input: &[u8],
    code: i32,
) -> anyhow::Result<(String, String)> {
    let api = format!("http://{}", node.addresses().api);
    let env =
        [("SPANMQ_API", &*api), ("SPANMQ_API_KEY", API_KEY), ("SPANMQ_API_SECRET", API_SECRET)];
    command(words, &env, input, code)
}
