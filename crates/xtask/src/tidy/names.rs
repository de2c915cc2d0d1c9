//! The tests that documents cite exist.
//!
//! A citation is `cribwork-package::module::name`. It gives the whole module path, except that modules
//! named `tests` may be left out. The path of an integration test starts with the name of its target.
//! After "Guarded by", a citation must name a test function, or a module or file that contains one.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use syn::Item;

use super::markdown::Document;
use super::{Report, links};
use crate::source::{self, Sources, Tree};

/// The modules and items of all packages.
#[derive(Default)]
pub(super) struct Names {
    /// Whether each path, which starts with its package, is a test or contains one.
    paths: BTreeMap<Vec<String>, bool>,
    files_with_tests: BTreeSet<String>,
}

impl Names {
    /// Parses the library, binary and integration tests of every package.
    pub(super) fn parse(sources: &Sources) -> anyhow::Result<Self> {
        let mut names = Self::default();
        for file in sources.keys() {
            let parts: Vec<&str> =
                file.strip_prefix("crates/").unwrap_or(file).split('/').collect();
            let (package, target) = match parts[..] {
                [package, "src", "lib.rs" | "main.rs"] => (package, None),
                [package, "tests", target, "main.rs"] => (package, Some(target)),
                [package, "tests", file] if file.ends_with(".rs") => {
                    (package, file.strip_suffix(".rs"))
                }
                ["tests", "clients", "rust", "tests", target, "main.rs"] => {
                    ("client-tests", Some(target))
                }
                _ => continue,
            };
            let mut prefix = vec![format!("cribwork-{package}")];
            prefix.extend(target.map(str::to_owned));
            names.add(&prefix, &Tree::parse(sources, file)?);
        }
        Ok(names)
    }

    fn add(&mut self, prefix: &[String], tree: &Tree) {
        for (path, module) in &tree.modules {
            let path = [prefix, path].concat();
            self.paths.entry(path.clone()).or_default();
            for (name, _) in module.items.iter().filter_map(source::definition) {
                self.paths.entry(source::child_path(&path, &name)).or_default();
            }
            for test in module.items.iter().flat_map(tests) {
                let test = source::child_path(&path, &test);
                self.paths.extend((1..=test.len()).map(|end| (test[..end].to_vec(), true)));
                self.files_with_tests.insert(module.file.clone());
            }
        }
    }

    /// Checks every citation in a document. `files` lists all files of the repository.
    pub(super) fn check(&self, document: &Document, files: &[String], report: &mut Report<'_>) {
        for span in &document.code {
            let text = span.text.as_str();
            let is_file = text.contains('/') && text.contains('.') && !text.contains(' ');
            let problem = if text.starts_with("cribwork-") && text.contains("::") {
                self.check_path(text, span.is_guard)
            } else if !span.is_guard || !is_file {
                None
            } else if !links::exists(files, text) {
                Some("no such file".to_owned())
            } else {
                let has_none = text.ends_with(".rs") && !self.files_with_tests.contains(text);
                has_none.then(|| "contains no test".to_owned())
            };
            if let Some(problem) = problem {
                report.add(span.line, format!("{text}: {problem}"));
            }
        }
    }

    /// Returns what is wrong with a cited path.
    fn check_path(&self, cited: &str, must_be_test: bool) -> Option<String> {
        let cited: Vec<&str> = cited.split("::").collect();
        let named = self.paths.iter().filter(|(path, _)| is_named(path, &cited));
        match named.map(|(_, is_test)| *is_test).max() {
            Some(false) if must_be_test => Some("is not a test and contains none".to_owned()),
            Some(_) => None,
            None => {
                let is_alike =
                    |path: &[String]| path.last().map(String::as_str) == cited.last().copied();
                let alike = self.paths.iter().filter(|(path, is_test)| **is_test && is_alike(path));
                let mut alike: Vec<&Vec<String>> = alike.map(|(path, _)| path).collect();
                let shared =
                    |path: &[String]| path.iter().filter(|it| cited.contains(&it.as_str())).count();
                alike.sort_by_key(|path| std::cmp::Reverse(shared(path)));
                let hint = alike.first().map(|path| format!("; did you mean {}?", path.join("::")));
                Some(format!("no such path{}", hint.unwrap_or_default()))
            }
        }
    }
}

/// Whether `cited` is `path`, with or without the `tests` modules on the way.
fn is_named(path: &[String], cited: &[&str]) -> bool {
    match (path, cited) {
        ([], []) => true,
        ([first, rest @ ..], [wanted, more @ ..]) => {
            first == wanted && is_named(rest, more) || first == "tests" && is_named(rest, cited)
        }
        _ => false,
    }
}

/// Returns the names of the test functions in an item. A macro call such as `proptest!` may hold several.
fn tests(item: &Item) -> Vec<String> {
    let is_test = |path: &syn::Path| path.segments.last().is_some_and(|last| last.ident == "test");
    match item {
        Item::Fn(function) if function.attrs.iter().any(|attribute| is_test(attribute.path())) => {
            vec![function.sig.ident.to_string()]
        }
        Item::Macro(call) => {
            let is_test = |attribute: TokenStream| {
                syn::parse2::<syn::Meta>(attribute).is_ok_and(|meta| is_test(meta.path()))
            };
            let mut found = Vec::new();
            source::each_level(call.mac.tokens.clone(), &mut |tokens| {
                let mut is_marked = false;
                for (at, token) in tokens.iter().enumerate() {
                    is_marked |=
                        source::group(Some(token), Delimiter::Bracket).is_some_and(is_test);
                    if source::is_word(Some(token), "fn")
                        && std::mem::take(&mut is_marked)
                        && let Some(TokenTree::Ident(name)) = tokens.get(at + 1)
                    {
                        found.push(name.to_string());
                    }
                }
            });
            found
        }
        _ => Vec::new(),
    }
}
