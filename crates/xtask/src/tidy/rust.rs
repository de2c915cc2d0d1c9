//! Rules for Rust source: sizes, banned forms, words and module documentation.
//!
//! Rules about code read tokens, so they also apply inside macros, and not to comments or literals.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use syn::Item;

use super::functions::functions;
use super::{Report, policy};
use crate::source::{each_level, group, imports, is_punct, is_separator, is_word, path_at};

/// Runs every rule on one Rust file.
pub(super) fn check(text: &str, report: &mut Report<'_>) {
    let stream: TokenStream = match text.parse() {
        Ok(stream) => stream,
        Err(error) => return report.add(error.span().start().line, "not valid Rust"),
    };
    sizes(text, &stream, report);
    tabs(text, report);
    module_docs(text, &stream, report);
    if report.path.ends_with("lib.rs") {
        crate_root(&stream, report);
    }
    if !policy::covers(policy::REGION_ALLOWED, report.path) {
        region(text, report);
    }
    let may_sleep =
        !is_test_path(report.path) || policy::covers(policy::SLEEP_ALLOWED, report.path);
    each_level(stream, &mut |tokens| {
        for at in 0..tokens.len() {
            banned_macro(&tokens[at..], report);
            ignored_test(&tokens[at..], report);
            if !may_sleep {
                sleep(tokens, at, report);
            }
        }
    });
}

fn sizes(text: &str, stream: &TokenStream, report: &mut Report<'_>) {
    let lines = text.lines().count();
    if lines > policy::FILE_LINES_MAX {
        let max = policy::FILE_LINES_MAX;
        report.add(max + 1, format!("{lines} lines, at most {max}: split the file by concept"));
    }
    for function in functions(stream.clone()) {
        if function.lines > policy::FUNCTION_LINES_MAX {
            let (name, lines, max) = (function.name, function.lines, policy::FUNCTION_LINES_MAX);
            report.add(function.line, format!("fn {name} has {lines} lines, at most {max}"));
        }
    }
}

fn tabs(text: &str, report: &mut Report<'_>) {
    for (index, _) in text.lines().enumerate().filter(|(_, line)| line.contains('\t')) {
        report.add(index + 1, "tab character");
    }
}

fn banned_macro(tokens: &[TokenTree], report: &mut Report<'_>) {
    let [TokenTree::Ident(called), bang, TokenTree::Group(_), ..] = tokens else { return };
    for (name, instead) in policy::BANNED_MACROS {
        if is_punct(Some(bang), '!') && called == name {
            report.add(called.span().start().line, format!("{name}! is banned: {instead}"));
        }
    }
}

/// Reports the `ignore` attribute, also inside `cfg_attr`.
fn ignored_test(tokens: &[TokenTree], report: &mut Report<'_>) {
    if is_punct(tokens.first(), '#')
        && let Some(attribute) = group(tokens.get(1), Delimiter::Bracket)
    {
        each_level(attribute, &mut |inside| {
            for word in inside.iter().filter(|token| is_word(Some(token), "ignore")) {
                report.add(word.span().start().line, "ignored test: make it pass or delete it");
            }
        });
    }
}

/// A file starts with `//!` documentation, which the lexer turns into `#![doc = ...]`. Other inner
/// attributes may come first, but a plain comment may not.
fn module_docs(text: &str, stream: &TokenStream, report: &mut Report<'_>) {
    let starts_well = ["//!", "/*!", "#!"].iter().any(|start| text.trim_start().starts_with(start));
    let tokens: Vec<TokenTree> = stream.clone().into_iter().collect();
    let is_inner = |it: &&[TokenTree]| is_punct(it.first(), '#') && is_punct(it.get(1), '!');
    let attributes = tokens.chunks(3).take_while(is_inner);
    let mut attributes = attributes.filter_map(|it| group(it.get(2), Delimiter::Bracket));
    if !starts_well || !attributes.any(|inside| is_word(inside.into_iter().next().as_ref(), "doc"))
    {
        report.add(1, "no //! documentation at the top of the file");
    }
}

/// A crate's root only declares modules and re-exports.
fn crate_root(stream: &TokenStream, report: &mut Report<'_>) {
    fn visit(items: &[Item], report: &mut Report<'_>) {
        for item in items {
            let (word, span) = match item {
                Item::Fn(item) => ("fn", item.sig.fn_token.span),
                Item::Impl(item) => ("impl", item.impl_token.span),
                Item::Struct(item) => ("struct", item.struct_token.span),
                Item::Enum(item) => ("enum", item.enum_token.span),
                Item::Trait(item) => ("trait", item.trait_token.span),
                Item::Macro(syn::ItemMacro { ident: Some(name), .. }) => {
                    ("macro_rules", name.span())
                }
                Item::Mod(syn::ItemMod { content: Some((_, items)), .. }) => {
                    visit(items, report);
                    continue;
                }
                _ => continue,
            };
            let message =
                format!("{word} in lib.rs: only documentation, mods and `pub use` belong here");
            report.add(span.start().line, message);
        }
    }
    match syn::parse2::<syn::File>(stream.clone()) {
        Ok(file) => visit(&file.items, report),
        Err(error) => report.add(error.span().start().line, format!("not valid Rust: {error}")),
    }
}

fn region(text: &str, report: &mut Report<'_>) {
    for (index, line) in text.lines().enumerate() {
        let rest = line.replace("metapb.Region", "").to_ascii_lowercase();
        if rest.contains("region") {
            report.add(index + 1, "say range: region is the wire format's word (see policy.rs)");
        }
    }
}

/// Whether everything in the file is test code.
fn is_test_path(path: &str) -> bool {
    path.split('/').any(|part| part == "tests" || part == "tests.rs")
}

/// Reports a path to a real sleep at `at`, also one that ends in braces (`time::{Duration, sleep}`).
fn sleep(tokens: &[TokenTree], at: usize, report: &mut Report<'_>) {
    let path = path_at(tokens, at);
    let Some(last) = path.len().checked_sub(1) else { return };
    let mut paths = vec![(path.clone(), tokens[at].span().start().line)];
    if is_separator(tokens, at + 3 * last + 1)
        && let Some(braces @ TokenTree::Group(_)) = tokens.get(at + 3 * path.len())
        && let Ok(tree) = syn::parse2(braces.clone().into())
    {
        // `each_level` visits longer paths in the braces by itself.
        let leaves = imports(&tree).into_iter().filter(|leaf| leaf.path.len() == 1);
        paths.extend(leaves.map(|leaf| ([path.clone(), leaf.path].concat(), leaf.line)));
    }
    for (path, line) in paths {
        if let [.., module, name] = &path[..]
            && matches!(module.as_str(), "time" | "thread")
            && matches!(name.as_str(), "sleep" | "sleep_until")
        {
            report.add(line, format!("{name} in a test: wait for a condition"));
        }
    }
}
