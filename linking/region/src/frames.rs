//! Cuts notes and answers into parts that fit into MQTT packets.
//!
//! Each part of a note is a QoS 1 PUBLISH, and its PUBACK has a text. That is `+` after any part but
//! the last. Then it is a part of the answer in base64, after `+` if more follow and after `.` if not.

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::note::{Answer, BYTES_MAX, Note, decode, encode};

/// The first byte of a frame. Erlang terms and JSON, which share its topic, begin otherwise.
const MARK: u8 = b'R';
const MORE: u8 = 0;
const LAST: u8 = 1;
/// Asks for the next part of the answer.
const FETCH: [u8; 2] = [MARK, 2];
/// The size of a part, such that its base64 fits into a user property.
const PART_BYTES: usize = 48_000;

#[must_use]
pub fn is_frame(payload: &[u8]) -> bool {
    payload.first() == Some(&MARK)
}

/// The frames of a note, each with at most `bytes_max` of it, followed by endless requests for the
/// next part of the answer.
pub fn split(note: &Note, bytes_max: usize) -> impl Iterator<Item = Vec<u8>> + use<> {
    let (bytes, size) = (encode(note), bytes_max.clamp(1, PART_BYTES));
    let last = bytes.len().div_ceil(size) - 1;
    let frame = |(at, part)| [&[MARK, if at == last { LAST } else { MORE }][..], part].concat();
    let frames = Vec::from_iter(bytes.chunks(size).enumerate().map(frame));
    frames.into_iter().chain(std::iter::repeat(FETCH.to_vec()))
}

/// Adds the text of a PUBACK to `bytes`. Returns the answer once it is complete, and `None` if the
/// text is unusable.
pub fn read_answer(text: &str, bytes: &mut Vec<u8>) -> Option<Option<Answer>> {
    let (kind, part) = text.split_at_checked(1)?;
    BASE64_STANDARD.decode_vec(part, bytes).ok()?;
    match kind {
        "+" => (bytes.len() <= BYTES_MAX).then_some(None),
        "." => decode(bytes).map(Some),
        _ => None,
    }
}

/// The receiving side of one connection.
#[derive(Debug, Default)]
pub struct Frames {
    note: Vec<u8>,
    /// The part of the last answer that has not been fetched.
    answer: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    /// Acknowledge the frame with this text.
    Text(String),
    /// Acknowledge the frame with the result of [`Frames::answer`].
    Note(Note),
}

impl Frames {
    /// `None` if the frame is malformed, or its note is too large.
    pub fn receive(&mut self, frame: &[u8]) -> Option<Received> {
        if frame == FETCH {
            return Some(Received::Text(self.next_part()));
        }
        let ([MARK, kind @ (MORE | LAST)], part) = frame.split_first_chunk()? else { return None };
        if self.note.len() + part.len() > BYTES_MAX {
            return None;
        }
        self.note.extend_from_slice(part);
        match *kind {
            MORE => Some(Received::Text("+".into())),
            _ => decode(&std::mem::take(&mut self.note)).map(Received::Note),
        }
    }

    pub fn answer(&mut self, answer: &Answer) -> String {
        self.answer = encode(answer);
        self.next_part()
    }

    fn next_part(&mut self) -> String {
        let rest = self.answer.split_off(PART_BYTES.min(self.answer.len()));
        let part = std::mem::replace(&mut self.answer, rest);
        let kind = if self.answer.is_empty() { '.' } else { '+' };
        format!("{kind}{}", BASE64_STANDARD.encode(part))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_note_and_answer_cross_in_parts_that_fit() {
        for (size, bytes_max) in [(0, 1), (999, 100), (PART_BYTES, usize::MAX), (200_000, 70_000)] {
            let (note, answer) = (Note::Query("q".repeat(size)), Answer::Digests(vec![7; size]));
            let (mut frames, mut bytes) = (Frames::default(), Vec::new());
            let got = split(&note, bytes_max).find_map(|frame| {
                assert!(is_frame(&frame) && frame.len() - 2 <= bytes_max);
                let text = match frames.receive(&frame).unwrap() {
                    Received::Text(text) => text,
                    Received::Note(got) => {
                        assert_eq!(got, note);
                        frames.answer(&answer)
                    }
                };
                assert!(u16::try_from(text.len()).is_ok());
                read_answer(&text, &mut bytes).unwrap()
            });
            assert_eq!(got, Some(answer));
        }
    }

    #[test]
    fn malformed_or_oversized_input_is_refused() {
        for frame in [&b"R"[..], b"R\x09", b"R\x01", b"R\x01\x63", b"R\x01\x01\xfc\xff\xff\xff\x7f"]
        {
            assert_eq!(Frames::default().receive(frame), None, "{frame:?}");
        }
        let (mut frames, part) = (Frames::default(), [&[MARK, MORE][..], &[0; 1 << 20]].concat());
        assert_eq!((0..9).map_while(|_| frames.receive(&part)).count(), BYTES_MAX >> 20);
        for text in ["", "x", ".", "+!", "é"] {
            assert_eq!(read_answer(text, &mut Vec::new()), None, "{text}");
        }
    }
}
