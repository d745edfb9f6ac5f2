//! Reads the demo's key presses from the terminal, byte by byte.
//!
//! crossterm's reader is not used: it loops forever once the terminal is closed, and may miss a key
//! that arrives together with a window resize.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::mpsc::Sender;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::model::{Event, Key};

const ESCAPE: u8 = 0x1b;
const CONTROL_C: u8 = 3;
/// Milliseconds to wait for the rest of an escape sequence. After that, ESC counts as a key press.
const ESCAPE_TIMEOUT_MS: u8 = 50;

/// Sends key events until the receiver is dropped or the terminal is closed.
pub(crate) fn send_keys(sender: &Sender<Event>) -> io::Result<()> {
    let terminal: OwnedFd = io::stdin().as_fd().try_clone_to_owned()?;
    let mut terminal = File::from(terminal);
    let mut typed = Vec::new();
    let mut piece = [0; 256];
    loop {
        let count = match terminal.read(&mut piece) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            count => count?,
        };
        if count == 0 {
            return Ok(());
        }
        typed.extend_from_slice(piece.get(..count).unwrap_or_default());
        if typed.last() == Some(&ESCAPE) || typed.ends_with(b"\x1b[") {
            let mut more = [PollFd::new(terminal.as_fd(), PollFlags::POLLIN)];
            if poll(&mut more, PollTimeout::from(ESCAPE_TIMEOUT_MS)).is_ok_and(|ready| ready > 0) {
                continue;
            }
        }
        for event in events(&std::mem::take(&mut typed)) {
            if sender.send(event).is_err() {
                return Ok(());
            }
        }
    }
}

fn events(mut typed: &[u8]) -> Vec<Event> {
    let mut events = Vec::new();
    while let [first, rest @ ..] = typed {
        typed = rest;
        let key = match (*first, rest) {
            (ESCAPE, [b'[' | b'O', code @ ..]) => {
                // An escape sequence has optional parameters, followed by one final byte.
                let end = code.iter().position(|byte| (0x40..=0x7e).contains(byte));
                let Some(end) = end else { break };
                typed = code.get(end + 1..).unwrap_or_default();
                match code.get(end) {
                    Some(b'A') => Key::Up,
                    Some(b'B') => Key::Down,
                    Some(b'C' | b'D' | b'Z') => Key::OtherCluster,
                    _ => continue,
                }
            }
            (CONTROL_C, _) => {
                events.push(Event::Signal);
                continue;
            }
            (b'\t', _) => Key::OtherCluster,
            (b'k', _) => Key::Kill,
            (b'r', _) => Key::Restart,
            (b'c', _) => Key::Cut,
            (b't', _) => Key::Thin,
            (b'h', _) => Key::Heal,
            (b'm', _) => Key::Move,
            (b'f', _) => Key::Trace,
            (b'd', _) => Key::Dashboard,
            (b'q' | ESCAPE, _) => Key::Quit,
            _ => continue,
        };
        events.push(Event::Key(key));
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_keys_become_events_and_other_input_is_ignored() {
        let keys =
            |typed| events(typed).iter().map(|event| format!("{event:?} ")).collect::<String>();
        assert_eq!(keys(b"\x1b[Bk"), "Key(Down) Key(Kill) ");
        assert_eq!(keys(b"\x1bOA\t\x1b[1;5C"), "Key(Up) Key(OtherCluster) Key(OtherCluster) ");
        assert_eq!(keys(b"c\x03"), "Key(Cut) Signal ");
        assert_eq!(keys(b"\x1b[15~x\xc3\xa4"), "");
        assert_eq!(keys(b"\x1b"), "Key(Quit) ");
    }
}
