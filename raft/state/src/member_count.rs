//! The member counts of a shared group on one node, packed into the single number that a route
//! stores.

/// Flag bit that marks a stored member count as packing both the total and the online count.
const HAS_OFFLINE: u32 = 1 << 31;

/// The members of a shared group on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberCount {
    /// All members, including those whose client is offline.
    pub all: u32,
    /// The members whose client is connected.
    pub online: u32,
}

impl From<MemberCount> for u32 {
    /// Encodes just the total if all members are online. Otherwise both counts are clamped to fit
    /// into one number; clamping only skews how the group's messages are spread over the nodes.
    fn from(MemberCount { all, online }: MemberCount) -> Self {
        if online >= all { all } else { HAS_OFFLINE | online.min(0x7FFF) << 16 | all.min(0xFFFF) }
    }
}

impl From<u32> for MemberCount {
    fn from(number: u32) -> Self {
        match number & HAS_OFFLINE {
            0 => Self { all: number, online: number },
            _ => Self { all: number & 0xFFFF, online: number >> 16 & 0x7FFF },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_counts_survive_encoding_and_are_just_the_total_if_all_are_online() {
        for (all, online) in [(0, 0), (1, 0), (3, 2), (100_000, 100_000)] {
            assert_eq!(
                MemberCount::from(u32::from(MemberCount { all, online })),
                MemberCount { all, online }
            );
        }
        assert_eq!(u32::from(MemberCount { all: 7, online: 7 }), 7);
        let capped = MemberCount::from(u32::from(MemberCount { all: 1 << 16, online: 1 << 15 }));
        assert_eq!(capped, MemberCount { all: 0xFFFF, online: 0x7FFF });
    }
}
