//! How many members a shared group has on one node, in the one number that routes carry for it.

/// Marks a number that holds both counts. Feature level 8.
const HAS_OFFLINE: u32 = 1 << 31;

/// The members of a shared group on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberCount {
    /// With those whose client is away.
    pub all: u32,
    /// Those whose client is connected.
    pub online: u32,
}

impl From<MemberCount> for u32 {
    /// The plain count if all are online. Otherwise the counts are capped, which only skews the shares.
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
    fn both_counts_read_back_and_a_plain_number_means_that_all_are_online() {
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
