//! Sets and merges values in the configuration tree.

use crate::origin::{KeyPath, Node, NodeValue, Origin};

/// Keys whose value is a list of sections. As in EMQX, a single section may be written without the
/// list's brackets.
pub(crate) const LISTS_OF_SECTIONS: [&str; 3] =
    ["authentication", "authorization.sources", "cluster.links"];

/// Gives each of `LISTS_OF_SECTIONS` the form of a list, however it was written.
pub(crate) fn make_lists(tree: &mut Node) {
    for key in LISTS_OF_SECTIONS {
        if let Some(node) = tree.get_mut(KeyPath::of(key).segments()) {
            node.make_list();
        }
    }
}

/// Why an element of a list cannot be set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PutError {
    /// The list index is not a number, or is 0 although indexes start at 1.
    NotAnIndex,
    /// The index would leave a gap in the list, which has `len` elements.
    Hole { len: usize },
}

/// Sets `value` at `path`, creating missing sections. A list may grow by one element.
pub(crate) fn put(
    tree: &mut Node,
    path: &[String],
    value: Node,
    origin: &Origin,
) -> Result<(), PutError> {
    let Some((first, rest)) = path.split_first() else {
        merge(tree, value);
        return Ok(());
    };
    if let NodeValue::List(items) = &mut tree.value {
        let index = first.parse::<usize>().ok().and_then(|index| index.checked_sub(1));
        let index = index.ok_or(PutError::NotAnIndex)?;
        if index == items.len() {
            items.push(Node::empty_map(origin.clone()));
        }
        let len = items.len();
        return put(items.get_mut(index).ok_or(PutError::Hole { len })?, rest, value, origin);
    }
    if matches!(tree.value, NodeValue::Scalar(_)) {
        *tree = Node::empty_map(origin.clone());
    }
    let NodeValue::Map(fields) = &mut tree.value else { return Ok(()) };
    let child = fields.entry(first.clone()).or_insert_with(|| Node::empty_map(origin.clone()));
    put(child, rest, value, origin)
}

/// Merges `above` into `below`. Sections are merged key by key; any other value is replaced.
pub(crate) fn merge(below: &mut Node, above: Node) {
    match (&mut below.value, above.value) {
        (NodeValue::Map(fields), NodeValue::Map(over)) => {
            for (key, node) in over {
                match fields.get_mut(&key) {
                    Some(child) => merge(child, node),
                    None => {
                        fields.insert(key, node);
                    }
                }
            }
        }
        (_, value) => *below = Node { origin: above.origin, value },
    }
}
