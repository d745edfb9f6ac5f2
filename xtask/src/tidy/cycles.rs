//! Checks that the imports between a crate's modules form no cycle.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::bail;

use super::imports::{Edge, Graph};

pub(super) fn check(graph: &Graph) -> anyhow::Result<()> {
    // Estimate how high-level each module is: its outgoing minus its incoming imports. Imports from
    // high-level to low-level modules are added to the graph first, so that a cycle is blamed on a
    // low-level module importing a high-level one.
    let mut height = BTreeMap::<&String, i32>::new();
    for (from, to) in graph.keys() {
        *height.entry(from).or_default() += 1;
        *height.entry(to).or_default() -= 1;
    }
    let mut edges: Vec<&Edge> = graph.keys().collect();
    edges.sort_by_key(|edge| height[&edge.1] - height[&edge.0]);

    let (mut accepted, mut cycles) = (BTreeMap::new(), Vec::new());
    for edge in edges {
        match cycle(&accepted, edge) {
            None => accepted.entry(edge.0.as_str()).or_default().push(edge),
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
    Ok(())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn graph(edges: &[(&str, &str)]) -> Graph {
        let placed =
            |&(from, to): &(&str, &str)| ((from.into(), to.into()), format!("{from}.rs:1"));
        edges.iter().map(placed).collect()
    }

    #[test]
    fn diamond_dependency_is_not_a_cycle() {
        assert!(check(&graph(&[("a", "b"), ("a", "c"), ("b", "c")])).is_ok());
    }

    #[test]
    fn cycle_is_reported_with_the_location_of_each_import() {
        let ring = graph(&[("a", "b"), ("b", "c"), ("c", "a")]);
        let error = check(&ring).expect_err("a cycle").to_string();
        assert!(error.ends_with("c.rs:1 uses a\n  a.rs:1 uses b\n  b.rs:1 uses c\n"), "{error}");
    }

    #[test]
    fn cycle_is_blamed_on_the_import_from_the_lower_level_module() {
        let edges = graph(&[("top", "base"), ("top", "mid"), ("mid", "base"), ("base", "top")]);
        let error = check(&edges).expect_err("a cycle").to_string();
        assert!(error.ends_with(":\n  base.rs:1 uses top\n  top.rs:1 uses base\n"), "{error}");
    }
}
