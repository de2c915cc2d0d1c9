//! Finds functions and their lengths. It works on tokens, so that it also sees functions inside macros.

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::source::{each_level, group, is_punct, is_word};

/// A function with a body.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Function {
    pub(super) name: String,
    /// Line of the `fn` keyword, counted from 1.
    pub(super) line: usize,
    /// From the `fn` keyword to the closing brace, both included.
    pub(super) lines: usize,
}

/// Returns all functions in order. A nested function also counts towards the one around it.
pub(super) fn functions(stream: TokenStream) -> Vec<Function> {
    let mut found = Vec::new();
    each_level(stream, &mut |tokens| {
        found.extend((0..tokens.len()).filter_map(|at| function(&tokens[at..])));
    });
    found.sort_by_key(|function| function.line);
    found
}

/// Returns the function that starts at the first token, if any.
fn function(tokens: &[TokenTree]) -> Option<Function> {
    if !is_word(tokens.first(), "fn") {
        return None;
    }
    let name = match tokens.get(1)? {
        TokenTree::Ident(name) => name.to_string(),
        dollar if is_punct(Some(dollar), '$') => format!("${}", tokens.get(2)?),
        _ => return None, // `fn(u8)` is a type.
    };
    let body = (0..tokens.len()).take_while(|at| !is_punct(tokens.get(*at), ';')).find(|at| {
        // The braces of `Set<{ N }>` are not the body.
        let is_argument = is_punct(tokens.get(at + 1), '>') || is_punct(tokens.get(at + 1), ',');
        !is_argument && group(tokens.get(*at), Delimiter::Brace).is_some()
    })?;
    let line = tokens[0].span().start().line;
    Some(Function { name, line, lines: tokens[body].span().end().line - line + 1 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(source: &str) -> Vec<(String, usize, usize)> {
        functions(source.parse().expect("valid tokens"))
            .into_iter()
            .map(|f| (f.name, f.line, f.lines))
            .collect()
    }

    #[test]
    fn measures_from_keyword_to_closing_brace() {
        let source = "/// Doc.\n#[inline]\npub const fn a() -> u8 {\n    match '{' { _ => 1 }\n}\n";
        assert_eq!(found(source), [("a".to_owned(), 3, 3)]);
    }

    #[test]
    fn signatures_over_several_lines_count() {
        let source = "fn a<T>(\n    x: [u8; { 1 << 3 }],\n) -> Set<{ 4 }>\nwhere\n    T: Fn(u8) -> Vec<u8>,\n{\n}\n";
        assert_eq!(found(source), [("a".to_owned(), 1, 7)]);
    }

    #[test]
    fn declarations_and_function_types_have_no_length() {
        assert_eq!(found("trait T { fn a(&self) -> [u8; 2]; }\ntype F = fn(u8) -> u8;\n"), []);
    }

    #[test]
    fn nested_and_macro_functions_are_found() {
        let source =
            "fn a() {\n    fn b() {\n    }\n}\nmacro_rules! m { ($n:ident) => { fn $n() {} } }\n";
        let expected = [("a", 1, 4), ("b", 2, 2), ("$n", 5, 1)];
        assert_eq!(
            found(source),
            expected.map(|(name, line, lines)| (name.to_owned(), line, lines))
        );
    }

    #[test]
    fn words_in_text_open_nothing() {
        assert_eq!(found("// fn a() {\nconst S: &str = \"fn b() {\";\nlet r#fn = 1;\n"), []);
    }
}
