//! Runs an interactive command, whose standard input is a terminal.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use super::command::Env;
use super::node::binary;

/// The exit code and standard error of an interactive command, and the input that the terminal
/// echoed.
#[derive(Debug)]
pub struct InteractiveOutput {
    pub code: Option<i32>,
    pub stderr: String,
    pub echoed: String,
}

/// Runs `spanmq WORDS…`. Whenever the command writes to standard error, `answer` gets the text
/// since the last reply. If that text is a prompt, `answer` returns the line to type.
///
/// # Errors
/// When the terminal cannot be opened, the command cannot be started, or `answer` fails.
pub fn at_terminal(
    words: &[&str],
    env: Env<'_>,
    mut answer: impl FnMut(&str) -> anyhow::Result<Option<String>>,
) -> anyhow::Result<InteractiveOutput> {
    let terminal = nix::pty::openpty(None, None)?;
    let mut keyboard = File::from(terminal.master);
    let mut child = {
        let mut command = Command::new(binary()?);
        command.args(words).env_clear().envs(env.iter().copied());
        command.stdin(terminal.slave).stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn()?
    };
    let (mut printed, mut answered) = (Vec::new(), 0);
    if let Some(mut stderr) = child.stderr.take() {
        let mut some = [0; 1_024];
        while let Ok(length @ 1..) = stderr.read(&mut some) {
            printed.extend_from_slice(&some[..length]);
            let new = String::from_utf8_lossy(&printed[answered..]).into_owned();
            if let Some(line) = answer(&new)? {
                answered = printed.len();
                writeln!(keyboard, "{line}")?;
            }
        }
    }
    let code = child.wait()?.code();
    // Ignore the error that always ends this read, because the command's end of the terminal is
    // closed.
    let mut echoed = Vec::new();
    let _ = keyboard.read_to_end(&mut echoed);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok(InteractiveOutput { code, stderr: text(&printed), echoed: text(&echoed) })
}
