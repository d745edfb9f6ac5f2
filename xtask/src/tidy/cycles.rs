//! Checks that the imports between a crate's modules form no cycle, apart from the listed
//! exceptions.
//!
//! `--update` only removes exceptions. It writes a new list only if the file does not exist.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::path::Path;

use anyhow::{Context, bail};

use super::imports::{Edge, Graph};

const LIST: &str = "xtask/cycles.txt";
const HEADER: &str = "\
# Imports that close a cycle between modules. Never add a line; edit one if you rename its module.
# `cargo xtask tidy --update` removes the lines that are no longer needed.
";

type Edges = BTreeSet<Edge>;

pub(super) fn check(root: &Path, graph: &Graph, update: bool) -> anyhow::Result<()> {
    let file = root.join(LIST);
    let listed = if update && !file.exists() {
        graph.keys().cloned().collect()
    } else {
        parse(&fs::read_to_string(&file).context(LIST)?)?
    };
    let needed = needed(graph, &listed)?;
    if update {
        return fs::write(file, format!("{HEADER}{}", render(&needed))).context(LIST);
    }
    if needed != listed {
        bail!(
            "{LIST} has lines that are no longer needed; run `cargo xtask tidy --update`:\n{}",
            render(&(&listed - &needed))
        );
    }
    Ok(())
}

/// Returns the listed exceptions that still close a cycle. Fails if the unlisted edges form a
/// cycle.
fn needed(graph: &Graph, listed: &Edges) -> anyhow::Result<Edges> {
    // Rank each module by its outgoing minus incoming imports. Edges from a high rank to a low one
    // are accepted first, so that a cycle is blamed on an edge that points upwards.
    let mut height = BTreeMap::<&String, i32>::new();
    for (from, to) in graph.keys() {
        *height.entry(from).or_default() += 1;
        *height.entry(to).or_default() -= 1;
    }
    let mut edges: Vec<&Edge> = graph.keys().collect();
    edges.sort_by_key(|edge| (listed.contains(edge), height[&edge.1] - height[&edge.0]));

    let (mut accepted, mut needed, mut cycles) = (BTreeMap::new(), Edges::new(), Vec::new());
    for edge in edges {
        match cycle(&accepted, edge) {
            None => accepted.entry(edge.0.as_str()).or_default().push(edge),
            Some(_) if listed.contains(edge) => needed.extend([edge.clone()]),
            Some(steps) => {
                let line = |step: &Edge| format!("  {} uses {}\n", graph[step], step.1);
                cycles.push(steps.into_iter().map(line).collect::<String>());
            }
        }
    }
    if !cycles.is_empty() {
        bail!(
            "modules import each other in a cycle; move what they share into a module below \
             them:\n{}",
            cycles.join("\n")
        );
    }
    Ok(needed)
}

/// The shortest cycle that `edge` would close, given the edges that leave each module.
fn cycle<'a>(leaving: &BTreeMap<&str, Vec<&'a Edge>>, edge: &'a Edge) -> Option<Vec<&'a Edge>> {
    let mut seen = BTreeSet::new();
    let mut queue = VecDeque::from([(edge.1.as_str(), vec![edge])]);
    while let Some((at, steps)) = queue.pop_front() {
        if at == edge.0 {
            return Some(steps);
        }
        for &next in leaving.get(at).into_iter().flatten() {
            if seen.insert(&next.1) {
                queue.push_back((&next.1, [&steps[..], &[next]].concat()));
            }
        }
    }
    None
}

fn render(edges: &Edges) -> String {
    edges.iter().map(|(from, to)| format!("{from} -> {to}\n")).collect()
}

fn parse(text: &str) -> anyhow::Result<Edges> {
    let edge = |line: &str| match line.split_once(" -> ") {
        Some((from, to)) => Ok((from.to_owned(), to.to_owned())),
        None => bail!("{LIST}: expected `FROM -> TO`, found `{line}`"),
    };
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(edge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RING: &str = "a -> b\nb -> c\nc -> a\n";

    fn kept(edges: &str, listed: &str) -> anyhow::Result<String> {
        let placed = |edge: Edge| (edge.clone(), format!("{}.rs:1", edge.0));
        Ok(render(&needed(&parse(edges)?.into_iter().map(placed).collect(), &parse(listed)?)?))
    }

    #[test]
    fn diamond_dependency_is_not_a_cycle() {
        assert!(kept("a -> b\na -> c\nb -> c", HEADER).is_ok());
    }

    #[test]
    fn cycle_is_reported_with_the_location_of_each_import() {
        let error = kept(RING, "").expect_err("a cycle").to_string();
        assert!(error.ends_with("c.rs:1 uses a\n  a.rs:1 uses b\n  b.rs:1 uses c\n"), "{error}");
    }

    #[test]
    fn exception_does_not_cover_another_cycle_of_the_same_modules() {
        assert_eq!(kept(RING, "b -> c").expect("excused"), "b -> c\n");
        assert!(kept(&format!("{RING}b -> a"), "b -> c").is_err());
    }

    #[test]
    fn exception_is_dropped_when_its_import_or_cycle_is_gone() {
        assert_eq!(kept("a -> b", "b -> a").expect("no cycle"), "");
        assert_eq!(kept("b -> a", "b -> a").expect("no cycle"), "");
    }

    #[test]
    fn new_exception_list_contains_only_upward_imports() {
        let edges = "top -> base\ntop -> mid\nmid -> base\nbase -> top";
        assert_eq!(kept(edges, edges).expect("excused"), "base -> top\n");
    }

    #[test]
    fn a_malformed_line_is_an_error() {
        assert!(parse("a b").is_err());
    }
}
