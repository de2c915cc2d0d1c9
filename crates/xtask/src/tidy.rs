//! Rules on the repository's text that neither rustfmt nor clippy can state.
//!
//! - `forms`: white space, in every text format.
//! - `rust`, `functions`: sizes, banned forms, words and module documentation.
//! - `markup`: scripts do not parse strings as HTML.
//! - `links`: links and cited documents exist.
//! - `names`: cited tests exist.
//! - `manual`: the length of the guides and of table cells.
//! - `markdown`: parses documents for the last three.
//! - [`policy`]: limits, and exceptions with their reasons.

mod forms;
mod functions;
mod links;
mod manual;
mod markdown;
mod markup;
mod names;
pub mod policy;
mod rust;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use self::markdown::Document;
use crate::files;
use crate::source::Sources;

const POLICY: &str = "crates/xtask/src/tidy/policy.rs";

/// One violation at one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Path from the repository's root, with `/`.
    pub path: String,
    /// Counted from 1.
    pub line: usize,
    /// What is wrong and, unless it is obvious, how to fix it.
    pub message: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.path, self.line, self.message)
    }
}

/// Checks every tracked file, and every new one that is not ignored, below `root`.
///
/// # Errors
/// When the files cannot be listed, read or parsed.
pub fn check_repository(root: &Path) -> anyhow::Result<Vec<Finding>> {
    let paths = files::list(root)?;
    let sources = files::read(root, &paths)?;
    let mut findings: Vec<Finding> =
        sources.iter().flat_map(|(path, text)| check_file(path, text)).collect();
    findings.extend(check_references(&sources, &paths)?);
    findings.extend(manual::check_length(&sources));
    for exceptions in [policy::REGION_ALLOWED, policy::SLEEP_ALLOWED] {
        findings.extend(unused_exceptions(exceptions, &sources));
    }
    Ok(findings)
}

/// Checks what files say about other files: links, cited documents and cited tests.
fn check_references(sources: &Sources, paths: &[String]) -> anyhow::Result<Vec<Finding>> {
    let names = names::Names::parse(sources)?;
    let documents = sources.iter().filter(|(path, _)| path.ends_with(".md"));
    let documents: BTreeMap<&str, Document> =
        documents.map(|(path, text)| (path.as_str(), Document::parse(text))).collect();
    let mut findings = Vec::new();
    for (path, text) in sources {
        let mut report = Report { path, findings: Vec::new() };
        if let Some(document) = documents.get(path.as_str()) {
            links::check_links(&documents, paths, &mut report);
            names.check(document, paths, &mut report);
        } else if path != "crates/xtask/src/tidy/tests.rs" {
            // That file cites missing documents in order to test this rule.
            links::check_citations(text, paths, &mut report);
        }
        findings.append(&mut report.findings);
    }
    Ok(findings)
}

/// Reports the rows of `exceptions` that match no file.
fn unused_exceptions(exceptions: &[(&str, &str)], sources: &Sources) -> Vec<Finding> {
    let mut report = Report { path: POLICY, findings: Vec::new() };
    for (prefix, _) in exceptions {
        if !sources.keys().any(|path| path.starts_with(prefix)) {
            let mut lines = sources.get(POLICY).into_iter().flat_map(|text| text.lines());
            let index = lines.position(|line| line.contains(&format!("{prefix:?}")));
            let message = format!("the exception for {prefix} matches no file: fix or remove it");
            report.add(index.unwrap_or(0) + 1, message);
        }
    }
    report.findings
}

/// Checks one file; `path` is from the repository's root, with `/`. Files that are not of a known text
/// format give no findings.
pub fn check_file(path: &str, text: &str) -> Vec<Finding> {
    let mut report = Report { path, findings: Vec::new() };
    if policy::is_text(path) {
        forms::check(text, &mut report);
    }
    markup::check(text, &mut report);
    if path.ends_with(".rs") {
        rust::check(text, &mut report);
    }
    if path.ends_with(".md") {
        manual::check_cells(&Document::parse(text), &mut report);
    }
    if path == "ARCHITECTURE.md" && text.len() >= policy::ARCHITECTURE_BYTES_LIMIT {
        let (bytes, limit) = (text.len(), policy::ARCHITECTURE_BYTES_LIMIT);
        report.add(
            1,
            format!(
                "{bytes} bytes, must be under {limit}: move details to docs/contributing/design"
            ),
        );
    }
    report.findings
}

/// Collects the findings of one file.
struct Report<'a> {
    path: &'a str,
    findings: Vec<Finding>,
}

impl Report<'_> {
    fn add(&mut self, line: usize, message: impl Into<String>) {
        self.findings.push(Finding { path: self.path.to_owned(), line, message: message.into() });
    }
}

#[cfg(test)]
mod tests;
