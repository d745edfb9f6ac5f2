//! Checks that every rule ID cited in a comment is defined in the docs.
//!
//! A page defines an id by naming it in the first cell of a table row, alone or in a range.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, bail};

use super::Sources;

const PAGES: [&str; 3] = ["docs/dev/rules.md", "docs/dev/link-protocol.md", "docs/dev/chaos.md"];

/// A rule ID consists of one of these prefixes and one or two digits.
const PREFIXES: [&str; 16] =
    ["A-", "C-", "D-", "O-", "R-", "T-", "U-", "W-", "A", "C", "J", "K", "L", "N", "P", "R"];

type Id = (&'static str, u8);

pub(super) fn check(root: &Path, sources: &Sources) -> anyhow::Result<()> {
    let mut known = BTreeSet::new();
    for page in PAGES {
        known.extend(defined(&fs::read_to_string(root.join(page)).context(page)?));
    }
    let missing: Vec<_> =
        sources.iter().flat_map(|(name, text)| undefined(name, text, &known)).collect();
    if !missing.is_empty() {
        bail!(
            "rules that are cited but not defined; give each a table row in one of {}, or put it \
             in backticks if it is not a rule:\n  {}",
            PAGES.join(", "),
            missing.join("\n  ")
        );
    }
    Ok(())
}

fn defined(page: &str) -> BTreeSet<Id> {
    page.lines()
        .filter_map(|line| line.strip_prefix('|')?.split('|').next())
        .flat_map(ids)
        .collect()
}

fn undefined(name: &str, text: &str, known: &BTreeSet<Id>) -> Vec<String> {
    let mut found = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        let cited = comment(text).split('`').step_by(2).flat_map(ids);
        for (prefix, number) in cited.filter(|id| !known.contains(id)) {
            found.push(format!("{name}:{line}: {prefix}{number}"));
        }
    }
    found
}

/// The comment of a line of Rust or TypeScript; empty if it has none.
fn comment(line: &str) -> &str {
    let line = line.trim_start();
    if ["//", "/*", "* "].iter().any(|start| line.starts_with(start)) {
        return line;
    }
    let quotes = |code: &str| code.matches('"').count() - code.matches("\\\"").count();
    let outside_string = |at: &usize| quotes(&line[..*at]).is_multiple_of(2);
    line.match_indices(" // ").map(|(at, _)| at).find(outside_string).map_or("", |at| &line[at..])
}

/// The rule IDs in `text`, with ranges expanded.
fn ids(text: &str) -> Vec<Id> {
    let mut found = Vec::new();
    for word in text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_%–…".contains(c)) {
        let ends: Vec<Id> = word.split(['–', '…']).filter_map(id).collect();
        match ends[..] {
            [(prefix, first), (other, last)] if prefix == other && first < last => {
                found.extend((first..=last).map(|number| (prefix, number)));
            }
            _ => found.extend(ends),
        }
    }
    found
}

fn id(word: &str) -> Option<Id> {
    PREFIXES.into_iter().find_map(|prefix| {
        let digits = word.strip_prefix(prefix).filter(|digits| digits.len() <= 2)?;
        Some((prefix, digits.parse().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(code: &str, page: &str) -> Vec<String> {
        undefined("f.rs", code, &defined(page))
    }

    #[test]
    fn checker_reports_an_undefined_rule_id_with_its_line_number() {
        let code = "/// See W-1, W-2.\nrun(); // L3\n/** A form (U-3). */";
        assert_eq!(missing(code, "| W-1 | x |"), ["f.rs:1: W-2", "f.rs:2: L3", "f.rs:3: U-3"]);
    }

    #[test]
    fn rule_id_outside_the_first_table_cell_is_not_a_definition() {
        assert_eq!(missing("// L2", "L2 is good.\n| L1 | unlike L2 |"), ["f.rs:1: L2"]);
    }

    #[test]
    fn rule_id_with_a_dash_is_not_defined_by_the_same_id_without_one() {
        assert_eq!(missing("// A7, A-7", "| A7 | x |"), ["f.rs:1: A-7"]);
    }

    #[test]
    fn range_of_rule_ids_includes_the_ids_between_its_ends() {
        assert!(missing("// N4", "| N3–N6 faults | x |").is_empty());
        assert_eq!(missing("// W-1…W-3", "| W-1, W-3 | x |"), ["f.rs:1: W-2"]);
    }

    #[test]
    fn rule_id_lookalikes_in_code_strings_or_other_names_are_ignored() {
        let code = "f(Profile::P6, \"a // K9\");\n// SHA-1, [MQTT-3.1.0-1], P256, %C3, `L2` cache";
        assert!(missing(code, "").is_empty());
        assert!(missing("f(\"\\\" // K9\")", "").is_empty());
    }
}
