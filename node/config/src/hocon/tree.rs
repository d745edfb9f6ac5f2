//! Collects the assignments to each key across all files, before substitutions are resolved.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use indexmap::IndexMap;

use super::cursor::{Place, SyntaxError};
use super::flat;
use super::parse::{self, Entry, Parsed, Part, PartKind, Reference, Section, Value};
use crate::error::{ConfigError, Problem, Warning};
use crate::origin::{KeyPath, Origin};
use crate::variables::Variables;

/// Maximum size of a configuration, including all included files.
const BYTES_MAX: usize = 4 << 20;
/// Maximum nesting depth of includes.
const INCLUDE_DEPTH_MAX: usize = 16;
/// Maximum number of files, including the main one.
const FILES_MAX: usize = 256;
/// The key of the link list. `${…}` inside quotes causes no warning below this key, because the
/// link code expands it in certificate paths.
const LINKS: &str = "cluster.links";

/// The assignments to one key, or to one element of a list.
#[derive(Default)]
pub(super) struct Slot {
    /// The source location (file and line) of the last assignment.
    pub(super) origin: Origin,
    /// The values assigned to the key, oldest first. Consecutive assignments of sections (`{ … }`)
    /// are merged into one entry.
    pub(super) layers: Vec<Layer>,
}

impl Slot {
    /// Whether this key's assignments contain a substitution or `+=`, and so depend on other
    /// values.
    fn has_references(&self) -> bool {
        self.layers.iter().any(|layer| match layer {
            Layer::Section(fields) => fields.values().any(Self::has_references),
            Layer::Joined(joined) => joined.parts.iter().any(|(_, piece)| match piece {
                Piece::Reference(_) | Piece::Earlier => true,
                Piece::List(items) => items.iter().any(Self::has_references),
                Piece::Bare(_) | Piece::Quoted(_) => false,
            }),
        })
    }
}

pub(super) enum Layer {
    Section(IndexMap<String, Slot>),
    Joined(Joined),
}

/// An unresolved value: a concatenation of parts, which may include substitutions.
pub(super) struct Joined {
    pub(super) origin: Origin,
    /// Each part with its preceding whitespace, which is preserved in string concatenation.
    pub(super) parts: Vec<(String, Piece)>,
    /// Whether the value is concatenated with a section, and so must resolve to a section too.
    pub(super) is_section: bool,
}

pub(super) enum Piece {
    /// Unquoted text.
    Bare(String),
    Quoted(String),
    Reference(Target),
    /// The previous value of this key, used for `+=`.
    Earlier,
    List(Vec<Slot>),
}

/// The key that a substitution refers to.
pub(super) struct Target {
    /// The paths to try. In an included file, the key is looked up relative to the include first,
    /// then from the root.
    pub(super) paths: Vec<KeyPath>,
    pub(super) optional: bool,
    pub(super) origin: Origin,
}

/// The errors, warnings and substitution targets collected from a file and its includes.
#[derive(Default)]
pub(super) struct Tree {
    pub(super) errors: Vec<ConfigError>,
    pub(super) warnings: Vec<Warning>,
    pub(super) variables: Variables,
}

/// The file and key path of the section that is being processed.
struct Scope<'a> {
    file: &'a Arc<Path>,
    /// The key path at which this file was included.
    include: &'a KeyPath,
    at: KeyPath,
}

impl Scope<'_> {
    fn below(&self, path: &[String]) -> Self {
        let at = self.at.joined(&KeyPath::from_segments(path.to_vec()));
        Self { file: self.file, include: self.include, at }
    }

    fn origin(&self, place: Place) -> Origin {
        origin(self.file, place)
    }
}

fn origin(file: &Arc<Path>, place: Place) -> Origin {
    Origin::File { file: Arc::clone(file), line: place.line, column: place.column }
}

fn syntax(file: &Arc<Path>, error: SyntaxError) -> ConfigError {
    let problem = Problem::Syntax { message: error.message };
    ConfigError { origin: origin(file, error.place), problem }
}

/// Merges a file and its includes into a tree of assignments.
pub(super) struct Builder<'a> {
    read: &'a dyn Fn(&Path) -> io::Result<String>,
    pub(super) tree: Tree,
    /// Files being read, outermost first.
    open: Vec<PathBuf>,
    files: usize,
    bytes: usize,
}

impl<'a> Builder<'a> {
    pub(super) fn new(read: &'a dyn Fn(&Path) -> io::Result<String>) -> Self {
        Self { read, tree: Tree::default(), open: vec![], files: 0, bytes: 0 }
    }

    /// Parses a file and merges it into `into`, the slot of the key `at`.
    ///
    /// # Errors
    /// An unrecoverable error. Recoverable errors are collected in `tree.errors` instead.
    pub(super) fn file(
        &mut self,
        path: &Path,
        text: &str,
        at: &KeyPath,
        into: &mut Slot,
    ) -> Result<(), ConfigError> {
        let file: Arc<Path> = Arc::from(path);
        self.bytes += text.len();
        self.files += 1;
        if self.bytes > BYTES_MAX || self.files > FILES_MAX {
            let most = format!("more than {FILES_MAX} files or {} MB", BYTES_MAX >> 20);
            return Err(syntax(
                &file,
                Place::START.error(format!("the configuration and its includes have {most}")),
            ));
        }
        let parsed = match flat::parse(text) {
            Some(section) => Parsed { section, recovered: vec![] },
            None => parse::parse(text).map_err(|error| syntax(&file, error))?,
        };
        self.tree.errors.extend(parsed.recovered.into_iter().map(|error| syntax(&file, error)));
        self.open.push(path.to_owned());
        let scope = Scope { file: &file, include: at, at: at.clone() };
        if text.trim().is_empty() {
            let key = if self.open.len() == 1 { "--config" } else { "include" };
            let (key, origin) = (KeyPath::of(key), origin(&file, Place::START));
            let message = "the file is empty, so the defaults apply".to_owned();
            self.tree.warnings.push(Warning::Advice { key, message, origin });
        }
        self.section(parsed.section, &scope, into)?;
        self.open.pop();
        Ok(())
    }

    fn section(
        &mut self,
        section: Section,
        scope: &Scope<'_>,
        into: &mut Slot,
    ) -> Result<(), ConfigError> {
        fields(into);
        for entry in section {
            match entry {
                Entry::Include { name, required, place } => {
                    self.include(&name, required, scope, place, into)?;
                }
                Entry::Field { path, place, value, adds } => {
                    let mut slot = &mut *into;
                    for segment in &path {
                        slot = fields(slot).entry(segment.clone()).or_default();
                        slot.origin = scope.origin(place);
                    }
                    self.assign(value, adds, &scope.below(&path), slot)?;
                }
            }
        }
        Ok(())
    }

    /// Adds `value` to the assignments in `slot`, with the source location of the key or list
    /// element.
    fn assign(
        &mut self,
        value: Value,
        adds: bool,
        scope: &Scope<'_>,
        slot: &mut Slot,
    ) -> Result<(), ConfigError> {
        let is_section = value.parts.iter().any(|part| matches!(part.kind, PartKind::Section(_)));
        let origin = slot.origin.clone();
        let place = scope.origin(value.place);
        let mut joined = Joined { origin: origin.clone(), parts: vec![], is_section };
        if adds {
            let mut item = Slot { origin: place, layers: vec![] };
            self.assign(value, false, &scope.below(&["+".to_owned()]), &mut item)?;
            add(slot, item);
            return Ok(());
        }
        for Part { gap, kind } in value.parts {
            let piece = match kind {
                PartKind::Section(section) => {
                    self.section(section, scope, slot)?;
                    continue;
                }
                PartKind::Bare { text, cut } => {
                    self.advise(&text, cut, scope, &place);
                    Piece::Bare(text)
                }
                PartKind::Quoted(text) => {
                    if has_variable(&text) && !scope.at.starts_with(&KeyPath::of(LINKS)) {
                        let text = "`${…}` is not expanded inside quotes; move it outside them";
                        self.advice(text, scope, &place);
                    }
                    Piece::Quoted(text)
                }
                PartKind::Reference(reference) => Piece::Reference(self.target(reference, scope)),
                PartKind::List(items) => Piece::List(self.list(items, scope)?),
            };
            if is_section {
                // The value is a concatenation that includes a section (`{ … }`), so store each
                // part as a separate assignment. They are merged later.
                let (origin, parts) = (origin.clone(), vec![(gap, piece)]);
                slot.layers.push(Layer::Joined(Joined { origin, parts, is_section }));
            } else {
                joined.parts.push((gap, piece));
            }
        }
        if !is_section {
            slot.layers.push(Layer::Joined(joined));
        }
        Ok(())
    }

    fn list(&mut self, items: Vec<Value>, scope: &Scope<'_>) -> Result<Vec<Slot>, ConfigError> {
        let mut slots = vec![];
        for (index, value) in items.into_iter().enumerate() {
            let mut slot = Slot { origin: scope.origin(value.place), layers: vec![] };
            self.assign(value, false, &scope.below(&[(index + 1).to_string()]), &mut slot)?;
            slots.push(slot);
        }
        Ok(slots)
    }

    fn target(&mut self, reference: Reference, scope: &Scope<'_>) -> Target {
        let path = KeyPath::from_segments(reference.path);
        let mut paths = vec![scope.include.joined(&path), path];
        paths.dedup();
        paths.iter().for_each(|path| self.tree.variables.add(path.clone()));
        let origin = scope.origin(reference.place);
        Target { paths, optional: reference.optional, origin }
    }

    /// Warns about unquoted text that is valid but probably a mistake.
    fn advise(&mut self, text: &str, cut: bool, scope: &Scope<'_>, origin: &Origin) {
        let inside =
            |open, close| text.len() > 1 && text.starts_with(open) && text.ends_with(close);
        let message = if cut {
            "a comment starts directly after this value; if it is part of the value, put the value in \"quotes\""
        } else if inside('\'', '\'') || inside('“', '”') || inside('‘', '’') {
            "these quotes are part of the value; only \"straight double quotes\" delimit a string"
        } else {
            return;
        };
        self.advice(message, scope, origin);
    }

    fn advice(&mut self, message: &str, scope: &Scope<'_>, origin: &Origin) {
        let (key, message, origin) = (scope.at.clone(), message.to_owned(), origin.clone());
        self.tree.warnings.push(Warning::Advice { key, message, origin });
    }

    fn include(
        &mut self,
        name: &str,
        required: bool,
        scope: &Scope<'_>,
        place: Place,
        into: &mut Slot,
    ) -> Result<(), ConfigError> {
        let fail = |message: String| syntax(scope.file, place.error(message));
        let path = scope.file.parent().unwrap_or(Path::new("")).join(name);
        if self.open.contains(&path) {
            return Err(fail(format!("{} includes itself", path.display())));
        }
        if self.open.len() > INCLUDE_DEPTH_MAX || scope.at.segments().len() > parse::DEPTH_MAX {
            return Err(fail(format!("includes deeper than {INCLUDE_DEPTH_MAX} levels")));
        }
        // A name without an extension also matches the `.json` and `.conf` files of that name.
        let mut candidates = vec![path.clone()];
        if path.extension().is_none() {
            candidates.extend([path.with_extension("json"), path.with_extension("conf")]);
        }
        let mut found = false;
        for candidate in candidates {
            match (self.read)(&candidate) {
                Ok(text) => {
                    self.file(&candidate, &text, &scope.at, into)?;
                    found = true;
                    if candidate == path {
                        break;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    return Err(fail(format!("cannot read {}: {error}", candidate.display())));
                }
            }
        }
        if !found && required {
            return Err(fail(format!("cannot read {}: no such file", path.display())));
        }
        if !found {
            self.tree.warnings.push(Warning::Advice {
                key: KeyPath::of("include"),
                message: format!("{} does not exist; the include is empty", path.display()),
                origin: scope.origin(place),
            });
        }
        Ok(())
    }
}

/// Implements `+=`: appends `item` to the key's previous list.
fn add(slot: &mut Slot, item: Slot) {
    let origin = slot.origin.clone();
    if let Some(Layer::Joined(joined)) = slot.layers.last_mut()
        && let Some((_, Piece::List(items))) = joined.parts.last_mut()
        && !item.has_references()
    {
        // Append to the existing list instead of recording another assignment, because there may be
        // thousands of `+=` lines.
        joined.origin = origin;
        items.push(item);
        return;
    }
    let parts = [Piece::Earlier, Piece::List(vec![item])].map(|piece| (String::new(), piece));
    slot.layers.push(Layer::Joined(Joined { origin, parts: parts.into(), is_section: false }));
}

/// Whether quoted text contains what looks like an environment variable, such as `${NAME}`.
/// `${EMQX_…}` does not count, because `${EMQX_ETC_DIR}` is valid inside quotes.
fn has_variable(text: &str) -> bool {
    text.split("${").skip(1).filter_map(|rest| rest.split_once('}')).any(|(name, _)| {
        let name = name.trim_start_matches('?');
        name.starts_with(|c: char| c.is_ascii_uppercase())
            && name.chars().all(|c| matches!(c, 'A'..='Z' | '0'..='9' | '_'))
            && !name.starts_with("EMQX_")
    })
}

/// Returns the fields of a key's newest assignment. If that is not a section, first assigns an
/// empty section to the key.
fn fields(slot: &mut Slot) -> &mut IndexMap<String, Slot> {
    if !matches!(slot.layers.last(), Some(Layer::Section(_))) {
        slot.layers.push(Layer::Section(IndexMap::new()));
    }
    match slot.layers.last_mut() {
        Some(Layer::Section(fields)) => fields,
        _ => unreachable!("a section was just put on top"),
    }
}
