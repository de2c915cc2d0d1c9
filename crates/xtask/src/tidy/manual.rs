//! Keeps the manual short enough to be read from start to finish.

use super::markdown::Document;
use super::policy::{CELL_WORDS_MAX, GUIDE_WORDS_LIMIT};
use super::{Finding, Report};
use crate::source::Sources;

pub(super) fn check_cells(document: &Document, report: &mut Report<'_>) {
    for (words, line) in document.cells.iter().filter(|(words, _)| *words > CELL_WORDS_MAX) {
        let hint = "use a list or a section";
        report.add(*line, format!("a table cell has {words} words, over {CELL_WORDS_MAX}: {hint}"));
    }
}

/// Counts code and output too.
pub(super) fn check_length(sources: &Sources) -> Option<Finding> {
    let guides = sources.iter().filter(|(path, _)| is_guide(path));
    let words: usize = guides.map(|(_, text)| text.split_whitespace().count()).sum();
    let hint = "move rare cases to docs/reference";
    let message =
        format!("the guides have {words} words, must be under {GUIDE_WORDS_LIMIT}: {hint}");
    (words >= GUIDE_WORDS_LIMIT).then(|| Finding {
        path: "docs/README.md".into(),
        line: 1,
        message,
    })
}

/// The measurements belong to the reference, although their page is beside the guides.
fn is_guide(path: &str) -> bool {
    let page = path.strip_prefix("docs/").and_then(|name| name.strip_suffix(".md"));
    path == "README.md" || page.is_some_and(|page| !page.contains('/') && page != "performance")
}
