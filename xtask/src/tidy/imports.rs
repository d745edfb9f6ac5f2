//! Finds which modules of a crate use each other, from the paths in their source.
//!
//! Only siblings are compared: a path from `a::x` to `b::y` is an edge from `a` to `b`. A module and
//! its own descendants are one unit. Test code is left out, and method calls are not seen.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use proc_macro2::{Spacing, TokenStream, TokenTree};
use syn::visit::{self, Visit};

use super::Sources;

/// The importing and the imported module, such as `mqtt/src/worker`.
pub(super) type Edge = (String, String);
/// Maps each import edge to one `file:line` that causes it.
pub(super) type Graph = BTreeMap<Edge, String>;

type Segments = Vec<String>;
/// Modules by their path from the crate root.
type Modules = BTreeMap<Segments, Module>;

#[derive(Default)]
struct Module {
    items: BTreeSet<String>,
    /// Names bound by `use`.
    aliases: BTreeMap<String, Segments>,
    globs: Vec<Segments>,
    /// Every path in the module, with its `file:line`.
    paths: Vec<(Segments, String)>,
}

pub(super) fn graph(sources: &Sources) -> anyhow::Result<Graph> {
    let mut graph = Graph::new();
    for file in sources.keys() {
        let Some((folder, "lib.rs" | "main.rs")) = file.rsplit_once('/') else { continue };
        if !folder.ends_with("/src") {
            continue;
        }
        let modules = read_crate(sources, folder, file)?;
        for (user, module) in &modules {
            for (path, place) in &module.paths {
                let mut resolver = Resolver { modules: &modules, user, open: BTreeSet::new() };
                let Some(used) = resolver.path(user, path) else { continue };
                let Some(fork) = user.iter().zip(&used).position(|(a, b)| a != b) else { continue };
                let name = |module: &[String]| format!("{folder}/{}", module[..=fork].join("/"));
                graph.entry((name(user), name(&used))).or_insert_with(|| place.clone());
            }
        }
    }
    Ok(graph)
}

fn read_crate(sources: &Sources, folder: &str, root: &str) -> anyhow::Result<Modules> {
    let mut modules = Modules::new();
    let mut pending = vec![(root.to_owned(), Segments::new())];
    while let Some((file, at)) = pending.pop() {
        let Some(text) = sources.get(&file) else { continue };
        let mut reader = Reader { modules: &mut modules, file: &file, at, declared: Vec::new() };
        reader.visit_file(&syn::parse_file(text).with_context(|| file.clone())?);
        for child in reader.declared {
            let stem = format!("{folder}/{}", child.join("/"));
            pending.push((format!("{stem}.rs"), child.clone()));
            pending.push((format!("{stem}/mod.rs"), child));
        }
    }
    Ok(modules)
}

struct Reader<'a> {
    modules: &'a mut Modules,
    file: &'a str,
    at: Segments,
    /// The declared child modules that have their own files.
    declared: Vec<Segments>,
}

impl Reader<'_> {
    fn module(&mut self) -> &mut Module {
        self.modules.entry(self.at.clone()).or_default()
    }

    fn note(&mut self, path: &[syn::Ident]) {
        let Some(last) = path.last() else { return };
        // Skip a path that is a single lower-case name, because it is usually a variable.
        if path.len() > 1 || last.to_string().starts_with(char::is_uppercase) {
            let place = format!("{}:{}", self.file, last.span().start().line);
            self.module().paths.push((segments(path), place));
        }
    }

    fn import(&mut self, mut path: Vec<syn::Ident>, tree: &syn::UseTree) {
        let (name, rename) = match tree {
            syn::UseTree::Path(step) => {
                path.push(step.ident.clone());
                return self.import(path, &step.tree);
            }
            syn::UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.import(path.clone(), tree));
            }
            syn::UseTree::Glob(_) => {
                self.module().globs.push(segments(&path));
                return self.note(&path);
            }
            syn::UseTree::Name(leaf) => (&leaf.ident, None),
            syn::UseTree::Rename(leaf) => (&leaf.ident, Some(&leaf.rename)),
        };
        if name != "self" {
            path.push(name.clone());
        }
        if let Some(alias) = rename.or(path.last()) {
            self.module().aliases.insert(alias.to_string(), segments(&path));
        }
        self.note(&path);
    }

    /// Macro arguments are unparsed tokens, so this looks for identifiers joined by `::`.
    fn scan(&mut self, tokens: TokenStream) {
        let (mut path, mut joined) = (Vec::new(), false);
        for token in tokens {
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => {
                    joined |= punct.spacing() == Spacing::Joint;
                    continue;
                }
                TokenTree::Ident(name) if joined => path.push(name),
                TokenTree::Ident(name) => self.note(&std::mem::replace(&mut path, vec![name])),
                TokenTree::Group(group) => self.scan(group.stream()),
                _ => self.note(&std::mem::take(&mut path)),
            }
            joined = false;
        }
        self.note(&path);
    }
}

impl<'ast> Visit<'ast> for Reader<'_> {
    fn visit_item(&mut self, item: &'ast syn::Item) {
        let (attributes, name) = match item {
            syn::Item::Const(item) => (&item.attrs, Some(&item.ident)),
            syn::Item::Enum(item) => (&item.attrs, Some(&item.ident)),
            syn::Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
            syn::Item::Static(item) => (&item.attrs, Some(&item.ident)),
            syn::Item::Struct(item) => (&item.attrs, Some(&item.ident)),
            syn::Item::Trait(item) => (&item.attrs, Some(&item.ident)),
            syn::Item::Type(item) => (&item.attrs, Some(&item.ident)),
            syn::Item::Impl(item) => (&item.attrs, None),
            syn::Item::Mod(item) => (&item.attrs, None),
            syn::Item::Use(item) => (&item.attrs, None),
            _ => return visit::visit_item(self, item),
        };
        if !is_test_only(attributes) {
            self.module().items.extend(name.map(ToString::to_string));
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item_fn(&mut self, item: &'ast syn::ImplItemFn) {
        if !is_test_only(&item.attrs) {
            visit::visit_impl_item_fn(self, item);
        }
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        self.at.push(item.ident.to_string());
        self.modules.entry(self.at.clone()).or_default();
        match &item.content {
            Some((_, items)) => items.iter().for_each(|item| self.visit_item(item)),
            None => self.declared.push(self.at.clone()),
        }
        self.at.pop();
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.import(Vec::new(), &item.tree);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        self.note(&path.segments.iter().map(|step| step.ident.clone()).collect::<Vec<_>>());
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        self.visit_path(&call.path);
        self.scan(call.tokens.clone());
    }
}

fn segments(path: &[syn::Ident]) -> Segments {
    path.iter().map(ToString::to_string).collect()
}

fn is_test_only(attributes: &[syn::Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|cfg| cfg.parse_args::<syn::Ident>().is_ok_and(|name| name == "test"))
}

/// Resolves a path to the module that it refers to, or to `None` if that is outside the crate.
struct Resolver<'a> {
    modules: &'a Modules,
    /// The module in which the path is written.
    user: &'a [String],
    /// The lookups in progress. Globs and aliases can refer to each other, so this prevents endless
    /// recursion.
    open: BTreeSet<Segments>,
}

impl Resolver<'_> {
    fn path(&mut self, from: &[String], path: &[String]) -> Option<Segments> {
        let mut at = from.to_vec();
        for (index, name) in path.iter().enumerate() {
            match name.as_str() {
                "crate" => at.clear(),
                "super" => at.truncate(at.len().checked_sub(1)?),
                "self" => {}
                _ => match self.name(&at, name) {
                    Some(next) if next != at => at = next,
                    None if index == 0 => return None,
                    // The name is an item of this module, possibly defined by a macro, so the path
                    // ends here.
                    _ => break,
                },
            }
        }
        Some(at)
    }

    fn name(&mut self, at: &[String], name: &str) -> Option<Segments> {
        let full = [at, &[name.to_owned()]].concat();
        if self.modules.contains_key(&full) {
            return Some(full);
        }
        let module = self.modules.get(at)?;
        let alias = module.aliases.get(name);
        // A name re-exported by a sibling module counts as that sibling's. One re-exported by an
        // ancestor module is followed to its source.
        if module.items.contains(name) || (alias.is_some() && !self.user.starts_with(at)) {
            return Some(at.to_vec());
        }
        if !self.open.insert(full.clone()) {
            return None;
        }
        let found = match alias {
            Some(path) => self.path(at, path),
            None => module.globs.iter().find_map(|glob| {
                let source = self.path(at, glob)?;
                self.name(&source, name)
            }),
        };
        self.open.remove(&full);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edges(files: &[(&str, &str)]) -> Vec<String> {
        let sources = files.iter().map(|(name, text)| (format!("c/src/{name}"), text.to_string()));
        let graph = graph(&sources.collect()).expect("parses");
        graph.keys().map(|(from, to)| format!("{from} {to}").replace("c/src/", "")).collect()
    }

    fn edges_of_a(a: &str) -> Vec<String> {
        let root = "mod a; mod b; pub use b::B as Renamed; pub use b::*; struct Root;";
        edges(&[("lib.rs", root), ("a.rs", a), ("b/mod.rs", "pub struct B; pub fn f() {}")])
    }

    #[test]
    fn import_graph_has_an_edge_for_every_kind_of_path_to_a_sibling_module() {
        for a in [
            "use crate::b::B;",
            "use super::{b::{self}};",
            "use crate::b::*;",
            "use crate::Renamed;",
            "use crate::f;",
            "use super::*; struct A(Vec<B>);",
            "fn g() { crate::b::f() }",
            "fn g() { vec![A { x: crate::b::f() }]; }",
            "#[cfg(not(test))] use crate::b;",
        ] {
            assert_eq!(edges_of_a(a), ["a b"], "{a}");
        }
    }

    #[test]
    fn import_graph_ignores_tests_comments_ancestor_modules_and_other_crates() {
        for a in [
            "#[cfg(test)] mod tests { use crate::b; }",
            "impl A { #[cfg(test)] fn g(_: crate::B) {} }",
            "/// [`crate::b`]\nstruct A;",
            "use crate::Root;",
            "use other::b::B; use anyhow::anyhow;",
            "use super::*; fn g(b: u8) -> u8 { b }",
        ] {
            assert!(edges_of_a(a).is_empty(), "{a}");
        }
    }

    #[test]
    fn import_between_nested_modules_is_an_edge_between_their_sibling_ancestors() {
        let files = [
            ("main.rs", "mod a { mod x; mod y {} } mod b { mod z {} }"),
            ("a/x.rs", "use super::y::Y; use crate::b::z::Z;"),
        ];
        assert_eq!(edges(&files), ["a b", "a/x a/y"]);
    }

    #[test]
    fn re_exported_item_is_attributed_to_the_re_exporting_sibling() {
        let root = "mod a { use crate::b::C; } mod b { pub use crate::c::C; } mod c {}";
        assert_eq!(edges(&[("lib.rs", root)]), ["a b", "b c"]);
    }
}
