//! Relative links in Markdown resolve, and so do the paths below `docs/` that other files cite.

use std::collections::BTreeMap;

use super::Report;
use super::markdown::Document;
use crate::source;

/// Checks the links of one document. `paths` lists all files of the repository.
pub(super) fn check_links(
    documents: &BTreeMap<&str, Document>,
    paths: &[String],
    report: &mut Report<'_>,
) {
    for (link, line) in &documents[report.path].links {
        if link.contains(':') {
            continue; // It has a scheme, such as `https:`.
        }
        let (relative, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = match relative {
            "" => report.path.to_owned(),
            _ if relative.starts_with('/') => source::join("", relative),
            _ => source::join(source::parent(report.path), relative),
        };
        let lacks_anchor = |to: &Document| !anchor.is_empty() && !to.anchors.contains(anchor);
        if !exists(paths, &target) {
            report.add(*line, format!("broken link {link}: {target} does not exist"));
        } else if documents.get(target.as_str()).is_some_and(lacks_anchor) {
            report.add(*line, format!("broken link {link}: {target} has no such heading"));
        }
    }
}

/// Checks the pages below `docs/`, and the decisions by number, that a file other than Markdown cites.
pub(super) fn check_citations(text: &str, paths: &[String], report: &mut Report<'_>) {
    let is_path = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '-' | '_');
    for (index, line) in text.lines().enumerate().filter(|(_, line)| line.contains("docs/")) {
        for word in line.split(|c| !is_path(c)) {
            let cited = word.trim_start_matches(['.', '/']).trim_end_matches('.');
            let number = cited.strip_prefix("docs/decisions/").unwrap_or_default();
            let is_missing = if number.parse::<u32>().is_ok() {
                !paths.iter().any(|path| path.starts_with(&format!("{cited}-")))
            } else {
                cited.starts_with("docs/") && cited.ends_with(".md") && !exists(paths, cited)
            };
            if is_missing {
                report.add(index + 1, format!("{cited} does not exist"));
            }
        }
    }
}

/// Whether `target` is a file or a directory.
pub(super) fn exists(paths: &[String], target: &str) -> bool {
    let is_at_or_below = |rest: &str| rest.is_empty() || rest.starts_with('/');
    target.is_empty() || paths.iter().any(|it| it.strip_prefix(target).is_some_and(is_at_or_below))
}
