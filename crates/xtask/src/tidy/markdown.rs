//! What the rules need from a Markdown file: its links, anchors, code spans and table cells.

use std::collections::BTreeSet;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// Text between backticks, outside code blocks.
pub(super) struct CodeSpan {
    pub(super) text: String,
    pub(super) line: usize,
    /// Whether it follows "Guarded by" in the same paragraph or list item.
    pub(super) is_guard: bool,
}

#[derive(Default)]
pub(super) struct Document {
    /// The target and line of each link and image.
    pub(super) links: Vec<(String, usize)>,
    /// The anchors of the headings, as GitHub generates them, and those given in HTML.
    pub(super) anchors: BTreeSet<String>,
    pub(super) code: Vec<CodeSpan>,
    /// The number of words and the line of each table cell.
    pub(super) cells: Vec<(usize, usize)>,
}

impl Document {
    pub(super) fn parse(text: &str) -> Self {
        let mut document = Self::default();
        let newlines: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
        // The text of the current block so far.
        let mut block = String::new();
        for (event, range) in Parser::new_ext(text, Options::ENABLE_TABLES).into_offset_iter() {
            let line = newlines.partition_point(|at| *at < range.start) + 1;
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    document.links.push((dest_url.into_string(), line));
                }
                Event::Start(Tag::Paragraph | Tag::Item | Tag::Heading { .. } | Tag::TableCell) => {
                    block.clear();
                }
                Event::End(TagEnd::Heading(_)) => document.add_heading(&block),
                Event::End(TagEnd::TableCell) => {
                    document.cells.push((block.split_whitespace().count(), line));
                }
                Event::Text(text) => block.push_str(&text),
                Event::SoftBreak => block.push(' '),
                Event::Code(text) => {
                    let is_guard = block.contains("Guarded by");
                    block.push_str(&text);
                    document.code.push(CodeSpan { text: text.into_string(), line, is_guard });
                }
                Event::Html(html) | Event::InlineHtml(html) => {
                    let values = html.split(" id=\"").skip(1).chain(html.split(" name=\"").skip(1));
                    let names = values.filter_map(|rest| rest.split('"').next());
                    document.anchors.extend(names.map(str::to_owned));
                }
                _ => {}
            }
        }
        document
    }

    /// Repeated headings get the suffixes `-1`, `-2` and so on.
    fn add_heading(&mut self, heading: &str) {
        let mut base = heading.to_lowercase().replace(' ', "-");
        base.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
}
