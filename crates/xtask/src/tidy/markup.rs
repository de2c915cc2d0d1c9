//! Scripts must not parse strings as HTML, so that keys, values and names stay text.

use super::Report;

const EXTENSIONS: [&str; 6] = [".ts", ".tsx", ".js", ".jsx", ".mjs", ".html"];
const BANNED: [&str; 5] =
    ["innerHTML", "dangerouslySetInnerHTML", "outerHTML", "insertAdjacentHTML", "document.write"];

pub(super) fn check(text: &str, report: &mut Report<'_>) {
    let is_script = EXTENSIONS.iter().any(|extension| report.path.ends_with(extension));
    // ESLint's configuration names these in order to ban them.
    if !is_script || report.path.ends_with("eslint.config.mjs") {
        return;
    }
    for (index, line) in text.lines().enumerate() {
        for name in BANNED.into_iter().filter(|name| line.contains(name)) {
            report.add(index + 1, format!("{name} is banned: create elements and text nodes"));
        }
    }
}
