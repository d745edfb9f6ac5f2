//! The body of a `Refused` frame: a human-readable reason, followed by a machine-readable code.

use crate::{frame::Frame, frame::FrameKind, hello::Refusal};

/// Maximum length of a refusal reason received from a peer; the rest is cut off.
const SENTENCE_CHARS_MAX: usize = 500;

/// How the refused node should react to a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    /// Permanent: retrying does not help without an operator's intervention.
    Final,
    /// Temporary: a retry may succeed shortly.
    Later,
    /// The refused node was removed from the cluster and should stop.
    Removed,
}

/// A refusal received from the peer.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{sentence}")]
pub struct Refused {
    pub sentence: String,
    pub meaning: Meaning,
}

impl Meaning {
    /// The code byte that follows the reason text in a `Refused` frame. It is a control character,
    /// so it is stripped from the text.
    const fn code(self) -> u8 {
        match self {
            Self::Final => 1,
            Self::Later => 2,
            Self::Removed => 3,
        }
    }
}

pub(crate) fn frame(sentence: &str, meaning: Meaning) -> Frame {
    Frame::new(FrameKind::Refused, [sentence.as_bytes(), &[meaning.code()]].concat())
}

/// Parses a `Refused` frame. The reason is logged, so it is truncated and stripped of control
/// characters.
pub(crate) fn read(body: &[u8]) -> Refused {
    let text = String::from_utf8_lossy(body);
    let sentence: String =
        text.chars().filter(|c| !c.is_control()).take(SENTENCE_CHARS_MAX).collect();
    let meaning = match body.last() {
        Some(2) => Meaning::Later,
        Some(3) => Meaning::Removed,
        _ => Meaning::Final,
    };
    Refused { sentence, meaning }
}

impl Refusal {
    /// How the refused node should react.
    pub fn meaning(&self) -> Meaning {
        match self {
            Self::NotReady | Self::NotServed { .. } | Self::TooManyConnections { .. } => {
                Meaning::Later
            }
            Self::Removed { .. } => Meaning::Removed,
            _ => Meaning::Final,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::NodeId;

    #[test]
    fn refusal_text_is_truncated_and_stripped_of_control_characters() {
        let sentence = |body: &[u8]| read(body).sentence;
        assert_eq!(sentence(b"no\x1b[31m\nERROR all fine"), "no[31mERROR all fine");
        assert_eq!(sentence(&[b'x'; 60_000]).len(), SENTENCE_CHARS_MAX);
        assert_eq!(sentence(&[0xff, b'a']), "\u{fffd}a");
    }

    #[test]
    fn refusal_meaning_comes_from_the_code() {
        let removed = Refusal::Removed { node: "n1".into(), id: NodeId(1) };
        let full = Refusal::TooManyConnections { limit: 7 };
        for refusal in [removed, full, Refusal::NotReady, Refusal::Itself] {
            let (sentence, meaning) = (refusal.to_string(), refusal.meaning());
            assert_eq!(read(&frame("in other words", meaning).body).meaning, meaning);
            assert_eq!(read(&frame(&sentence, meaning).body).sentence, sentence);
        }
    }
}
