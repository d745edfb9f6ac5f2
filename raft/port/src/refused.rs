//! A refusal on the wire: a sentence for people, and behind it what it means to a program.

use crate::{frame::Frame, frame::FrameKind, hello::Refusal};

/// Longest sentence taken from the other side.
const SENTENCE_CHARS_MAX: usize = 500;

/// What whoever is refused can do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    /// Nothing by itself.
    Final,
    /// Try again: it may be welcome a moment later.
    Later,
    /// Stop: it was removed from the cluster.
    Removed,
}

/// What the other side has answered.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{sentence}")]
pub struct Refused {
    pub sentence: String,
    pub meaning: Meaning,
}

impl Meaning {
    /// Behind the sentence. Older readers leave out control characters.
    const fn code(self) -> u8 {
        match self {
            Self::Final => 1,
            Self::Later => 2,
            Self::Removed => 3,
        }
    }

    /// Version 0.1.0 sends the sentence only.
    fn of_text(sentence: &str) -> Self {
        if sentence == Refusal::NotReady.to_string() || sentence.starts_with("this node has") {
            Self::Later
        } else if sentence
            .ends_with("was removed from this cluster; wipe its data directory and join again")
        {
            Self::Removed
        } else {
            Self::Final
        }
    }
}

pub(crate) fn frame(sentence: &str, meaning: Meaning) -> Frame {
    Frame::new(FrameKind::Refused, [sentence.as_bytes(), &[meaning.code()]].concat())
}

/// The sentence is bounded and without control characters, as it goes into our log.
pub(crate) fn read(body: &[u8]) -> Refused {
    let text = String::from_utf8_lossy(body);
    let sentence: String =
        text.chars().filter(|c| !c.is_control()).take(SENTENCE_CHARS_MAX).collect();
    let meaning = match body.last() {
        Some(1) => Meaning::Final,
        Some(2) => Meaning::Later,
        Some(3) => Meaning::Removed,
        _ => Meaning::of_text(&sentence),
    };
    Refused { sentence, meaning }
}

impl Refusal {
    /// What the other side can do.
    pub fn meaning(&self) -> Meaning {
        match self {
            Self::NotReady | Self::TooManyConnections { .. } => Meaning::Later,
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
    fn a_sentence_from_the_other_side_is_bounded_and_cannot_forge_a_log_line() {
        let sentence = |body: &[u8]| read(body).sentence;
        assert_eq!(sentence(b"no\x1b[31m\nERROR all fine"), "no[31mERROR all fine");
        assert_eq!(sentence(&[b'x'; 60_000]).len(), SENTENCE_CHARS_MAX);
        assert_eq!(sentence(&[0xff, b'a']), "\u{fffd}a");
    }

    #[test]
    fn what_a_refusal_means_does_not_hang_on_its_words_but_for_the_first_version() {
        let removed = Refusal::Removed { node: "n1".into(), id: NodeId(1) };
        let full = Refusal::TooManyConnections { limit: 7 };
        for refusal in [removed, full, Refusal::NotReady, Refusal::Itself] {
            let (sentence, meaning) = (refusal.to_string(), refusal.meaning());
            assert_eq!(read(&frame("in other words", meaning).body).meaning, meaning);
            assert_eq!(read(&frame(&sentence, meaning).body).sentence, sentence);
            assert_eq!(read(sentence.as_bytes()), Refused { sentence, meaning });
        }
    }
}
