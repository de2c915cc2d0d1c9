//! Layering inside a crate: its top-level modules (folders and root files) form no import cycle.
//!
//! An edge is any path, outside test-only code, from one top-level module into another. A path to a name
//! that the crate root re-exports leads to the module that the root takes it from. An `impl Type` needs a
//! path to `Type`, so it is an edge too. A method call is not, because that would need type inference.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ImplItem, Item, Meta, Stmt, UseTree};

use crate::source::{self, Import, Sources, Tree};

/// Crates that may have a cycle: `(package, reason)`. A row for a crate without a cycle is a finding.
pub(super) const CYCLES_ALLOWED: &[(&str, &str)] = &[];

/// The most Rust files directly in `src/` of a crate in `FOLDERED`.
const LOOSE_FILES_MAX: usize = 15;

/// Crates that are organised in folders.
const FOLDERED: &[&str] = &[
    "cribwork-multiraft",
    "cribwork-rpc",
    "cribwork-kv",
    "cribwork-pd",
    "cribwork-server",
    "cribwork-client",
    "cribwork-cli",
];

/// The `file:line` of each import, by importing module and then by imported module.
type Graph = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// Checks a package, given the root files of its library and binaries.
pub(super) fn check(
    package: &str,
    roots: &[String],
    sources: &Sources,
    cycles_allowed: &[(&str, &str)],
) -> anyhow::Result<Vec<String>> {
    let mut findings = Vec::new();
    for root in roots {
        findings.extend(cycles(package, graph(&Tree::parse(sources, root)?)));
    }
    if cycles_allowed.iter().any(|(name, _)| *name == package) {
        let unused = format!("{package}: has no cycle; remove it from CYCLES_ALLOWED");
        findings = Vec::from_iter(findings.is_empty().then_some(unused));
    }
    if let Some(root) = roots.first().filter(|_| FOLDERED.contains(&package)) {
        let directory = source::parent(root);
        let is_loose = |path: &&String| source::parent(path) == directory && path.ends_with(".rs");
        let loose = sources.keys().filter(is_loose).count();
        if loose > LOOSE_FILES_MAX {
            findings.push(format!(
                "{package}: {loose} files in {directory}, at most {LOOSE_FILES_MAX}: move some into folders"
            ));
        }
    }
    Ok(findings)
}

fn graph(tree: &Tree) -> Graph {
    let mut graph = Graph::new();
    let exports = root_exports(tree);
    for (path, module) in tree.modules.iter().filter(|(_, module)| !module.is_test_only) {
        let Some(from) = path.first() else { continue };
        let mut paths = Paths::default();
        module.items.iter().for_each(|item| paths.visit_item(item));
        let is_root = |glob: &Vec<String>| absolute(path, glob).is_some_and(|to| to.is_empty());
        let sees_root = paths.globs.iter().any(is_root);
        for (used, line) in &paths.found {
            let target = absolute(path, used).or_else(|| sees_root.then(|| used.clone()));
            let Some([first, rest @ ..]) = target.as_deref() else { continue };
            let module_name =
                tree.modules.contains_key(std::slice::from_ref(first)).then_some(first);
            // A function may have the name of a module. Only the module can have more segments.
            let to = match rest {
                [] => exports.get(first).or(module_name),
                _ => module_name.or(exports.get(first)),
            };
            if let Some(to) = to.filter(|to| *to != from) {
                let places = graph.entry(from.clone()).or_default().entry(to.clone()).or_default();
                places.push(format!("{}:{line}", module.file));
            }
        }
    }
    graph
}

/// Resolves a path that starts with `crate`, `super` or `self` to one from the crate's root.
fn absolute(module: &[String], path: &[String]) -> Option<Vec<String>> {
    let (base, rest) = match path.first()?.as_str() {
        "crate" => (&[][..], &path[1..]),
        "self" => (module, &path[1..]),
        "super" => (module, path),
        _ => return None,
    };
    let up = rest.iter().take_while(|segment| *segment == "super").count();
    Some([&base[..base.len().checked_sub(up)?], &rest[up..]].concat())
}

/// Maps each name that the crate root imports to the top-level module that it comes from.
fn root_exports(tree: &Tree) -> BTreeMap<String, String> {
    let imports = |item: &Item| match item {
        Item::Use(item) if !source::is_test_only(&item.attrs) => source::imports(&item.tree),
        _ => Vec::new(),
    };
    let items = |path: &[String]| tree.modules.get(path).map_or(&[][..], |module| &module.items);
    let mut exports = BTreeMap::new();
    for Import { path, name, .. } in items(&[]).iter().flat_map(imports) {
        let path = absolute(&[], &path).unwrap_or(path);
        let Some(top) = path.get(..1).filter(|top| tree.modules.contains_key(*top)) else {
            continue;
        };
        if let Some(name) = name {
            exports.insert(name, top[0].clone());
            continue;
        }
        let defined = items(&path).iter().filter_map(source::definition).map(|(name, _)| name);
        let exported = |item: &&Item| matches!(item, Item::Use(it) if source::is_public(&it.vis));
        let imported = items(&path).iter().filter(exported).flat_map(imports);
        for name in defined.chain(imported.filter_map(|import| import.name)) {
            exports.entry(name).or_insert_with(|| top[0].clone());
        }
    }
    exports
}

/// Collects the paths in code that is not test-only, with their lines.
#[derive(Default)]
struct Paths {
    found: Vec<(Vec<String>, usize)>,
    globs: Vec<Vec<String>>,
}

impl Paths {
    fn add_imports(&mut self, prefix: &[String], tree: &UseTree) {
        for import in source::imports(tree) {
            let path = [prefix, &import.path].concat();
            self.globs.extend(import.name.is_none().then(|| path.clone()));
            self.found.push((path, import.line));
        }
    }

    /// Finds paths in tokens that `syn` does not parse: the arguments of macros and attributes.
    fn scan(&mut self, stream: &TokenStream) {
        source::each_level(stream.clone(), &mut |tokens| {
            for (at, token) in tokens.iter().enumerate() {
                let path = source::path_at(tokens, at);
                let next = at + 3 * path.len();
                if path.is_empty() || source::is_word(tokens.get(at), "self") && path.len() == 1 {
                    continue;
                }
                if source::is_separator(tokens, next - 2)
                    && source::group(tokens.get(next), Delimiter::Brace).is_some()
                    && let Ok(tree) = syn::parse2(tokens[next].clone().into())
                {
                    self.add_imports(&path, &tree);
                } else {
                    self.found.push((path, token.span().start().line));
                }
            }
        });
    }
}

impl Visit<'_> for Paths {
    fn visit_item(&mut self, item: &Item) {
        if !source::is_test_only(source::attributes(item)) {
            visit::visit_item(self, item);
        }
    }

    fn visit_impl_item(&mut self, item: &ImplItem) {
        if !matches!(item, ImplItem::Fn(function) if source::is_test_only(&function.attrs)) {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_field(&mut self, field: &syn::Field) {
        if !source::is_test_only(&field.attrs) {
            visit::visit_field(self, field);
        }
    }

    fn visit_field_value(&mut self, field: &syn::FieldValue) {
        if !source::is_test_only(&field.attrs) {
            visit::visit_field_value(self, field);
        }
    }

    fn visit_stmt(&mut self, statement: &Stmt) {
        let attributes = match statement {
            Stmt::Local(it) => &it.attrs[..],
            Stmt::Macro(it) => &it.attrs,
            Stmt::Expr(Expr::Block(it), _) => &it.attrs,
            Stmt::Expr(Expr::Call(it), _) => &it.attrs,
            Stmt::Expr(Expr::If(it), _) => &it.attrs,
            Stmt::Expr(Expr::MethodCall(it), _) => &it.attrs,
            _ => &[],
        };
        if !source::is_test_only(attributes) {
            visit::visit_stmt(self, statement);
        }
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_imports(&[], &item.tree);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if let Some(first) = path.segments.first() {
            let segments = path.segments.iter().map(|segment| segment.ident.to_string());
            self.found.push((segments.collect(), first.ident.span().start().line));
        }
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        self.scan(&call.tokens);
    }

    fn visit_attribute(&mut self, attribute: &Attribute) {
        let Meta::List(list) = &attribute.meta else { return };
        self.scan(&list.tokens);
        // serde takes paths as strings: `#[serde(with = "crate::units")]`.
        for token in list.tokens.clone() {
            if let TokenTree::Literal(text) = token {
                let path = text.to_string().trim_matches('"').split("::").map(Into::into).collect();
                self.found.push((path, text.span().start().line));
            }
        }
    }

    /// `pub(in crate::a)` imports nothing.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}

/// Reports the shortest cycle, removes its least used edge, and repeats until no cycle is left.
fn cycles(package: &str, mut graph: Graph) -> Vec<String> {
    let mut findings = Vec::new();
    while let Some(cycle) =
        graph.keys().filter_map(|start| shortest_cycle(&graph, start)).min_by_key(Vec::len)
    {
        let mut finding = format!("{package}: import cycle {}", cycle.join(" -> "));
        let places = |edge: &[String]| &graph[&edge[0]][&edge[1]];
        for edge in cycle.windows(2) {
            let (first, count) = (&places(edge)[0], places(edge).len());
            let _ = write!(finding, "\n    {first}: {} uses {} (1 of {count})", edge[0], edge[1]);
        }
        findings.push(finding);
        if let Some([from, to]) = cycle.windows(2).min_by_key(|edge| places(edge).len()) {
            graph.entry(from.clone()).or_default().remove(to);
        }
    }
    findings
}

/// Searches breadth-first for a path from `start` back to `start`.
fn shortest_cycle(graph: &Graph, start: &str) -> Option<Vec<String>> {
    let mut seen = BTreeSet::new();
    let mut pending = VecDeque::from([vec![start.to_owned()]]);
    while let Some(path) = pending.pop_front() {
        for next in graph.get(path.last()?).into_iter().flat_map(BTreeMap::keys) {
            let longer = source::child_path(&path, next);
            if next == start {
                return Some(longer);
            }
            pending.extend(seen.insert(next).then_some(longer));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: &str = "mod low; mod high; mod other; pub use high::{Top as Renamed, deep::*};";

    /// Checks a crate in which `high` uses `low`, and `low/inner.rs` has the given text.
    fn findings(inner: &str, allowed: &[(&str, &str)]) -> Vec<String> {
        let sources = source::sources(&[
            ("src/lib.rs", ROOT),
            ("src/low/mod.rs", "mod inner;"),
            ("src/low/inner.rs", inner),
            ("src/high.rs", "\nuse crate::low::Base;\npub mod deep { pub struct Deep; }"),
            ("src/other.rs", "use super::high;"),
        ]);
        check("a", &["src/lib.rs".to_owned()], &sources, allowed).expect("the sample parses")
    }

    #[test]
    fn a_cycle_is_reported_with_one_place_per_edge() {
        assert_eq!(
            findings("\n\nuse crate::other::A;", &[]),
            ["a: import cycle high -> low -> other -> high\n    \
              src/high.rs:2: high uses low (1 of 1)\n    \
              src/low/inner.rs:3: low uses other (1 of 1)\n    \
              src/other.rs:1: other uses high (1 of 1)"]
        );
    }

    #[test]
    fn every_form_of_path_is_an_edge() {
        for upward in [
            "use crate::{low::Base, high::{self}};",
            "use super::super::high::*;",
            "mod a { fn f() { super::super::super::high::run(); } }",
            "struct A(Vec<crate::Renamed>);",
            "impl crate::Deep {}",
            "use crate::*; fn f(_: Renamed) {}",
            "fn f() { assert!(g([crate::high::MAX])); }",
            "macro_rules! m { () => { use $crate::{high::Top}; } }",
            "#[serde(with = \"crate::high\")] struct A;",
            "#[cfg(any(test, unix))] use crate::high;",
            "#[cfg(not(test))] use crate::high;",
        ] {
            let found = findings(upward, &[]);
            assert_eq!(found.len(), 1, "{upward}");
            assert!(found[0].starts_with("a: import cycle high -> low -> high\n"), "{found:?}");
        }
    }

    #[test]
    fn tests_comments_and_foreign_paths_are_not_edges() {
        for harmless in [
            "#[cfg(test)] mod tests { mod a { use crate::high; } }",
            "#![cfg(test)] use crate::high;",
            "#[cfg(all(unix, test))] use crate::high;",
            "impl A { #[cfg(test)] fn f(_: crate::Renamed) {} }",
            "fn f() { #[cfg(test)] crate::high::run(); }",
            "/// See [`crate::high`].\nconst A: &str = \"crate::high\";",
            "use super::high; use foreign::high::Top;",
        ] {
            assert_eq!(findings(harmless, &[]), [""; 0], "{harmless}");
        }
    }

    #[test]
    fn an_exception_hides_a_cycle_and_must_be_needed() {
        assert_eq!(findings("use crate::high;", &[("a", "reason")]), [""; 0]);
        assert_eq!(findings("use crate::high;", &[("b", "reason")]).len(), 1);
        assert!(findings("", &[("a", "reason")])[0].contains("has no cycle"));
    }

    #[test]
    fn loose_files_are_limited() {
        let found = |package: &str, files: usize| {
            let mut sources = source::sources(&[("src/lib.rs", ""), ("src/a/mod.rs", "")]);
            sources.extend((1..files).map(|n| (format!("src/f{n}.rs"), String::new())));
            check(package, &["src/lib.rs".to_owned()], &sources, &[]).expect("it parses").len()
        };
        assert_eq!(found("cribwork-kv", LOOSE_FILES_MAX), 0);
        assert_eq!(found("cribwork-kv", LOOSE_FILES_MAX + 1), 1);
        assert_eq!(found("cribwork-mvcc", LOOSE_FILES_MAX + 1), 0);
    }
}
