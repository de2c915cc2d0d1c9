//! Partial expansion of the `macro_rules!` macros that declare public types, such as the ids.
//!
//! Only a macro that is defined and called in one module is expanded, by its first rule. Repetitions expand
//! to nothing, so the variants of such an enum are unknown, and it is marked `#[non_exhaustive]`.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::{Item, parse_quote};

use crate::source::{group, is_punct};

/// Returns the items that the macro calls among `items` declare.
pub(super) fn expand(items: &[Item]) -> Vec<Item> {
    let macros =
        || items.iter().filter_map(|it| if let Item::Macro(it) = it { Some(it) } else { None });
    let mut expanded = Vec::new();
    for call in macros().map(|item| &item.mac) {
        let defines =
            |item: &&syn::ItemMacro| item.ident.as_ref().is_some_and(|it| call.path.is_ident(it));
        let Some(definition) = macros().find(defines) else { continue };
        // A rule is `(pattern) => { body }`.
        let rule: Vec<TokenTree> = definition.mac.tokens.clone().into_iter().collect();
        let Some(body) = group(rule.get(3), Delimiter::Brace) else { continue };
        let words = call.tokens.clone().into_iter().filter(|it| matches!(it, TokenTree::Ident(_)));
        let words: Vec<TokenTree> = words.collect();
        let name = if let [only] = &words[..] { Some(only) } else { None };
        expanded.extend(
            syn::parse2(substitute(body, name)).map_or(Vec::new(), |it: syn::File| it.items),
        );
    }
    for item in &mut expanded {
        if let Item::Enum(item) = item {
            item.attrs.push(parse_quote!(#[non_exhaustive]));
        }
    }
    expanded
}

/// Drops repetitions, and replaces each variable by `name`, the only identifier in the call.
fn substitute(body: TokenStream, name: Option<&TokenTree>) -> TokenStream {
    let mut tokens = body.into_iter();
    let mut output = Vec::new();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Group(it) => {
                output.push(Group::new(it.delimiter(), substitute(it.stream(), name)).into());
            }
            _ if !is_punct(Some(&token), '$') => output.push(token),
            _ if matches!(tokens.next(), Some(TokenTree::Group(_))) => {
                tokens.find(|it| ['*', '+', '?'].iter().any(|end| is_punct(Some(it), *end)));
            }
            // Without a name the `$` stays, so that the result does not parse.
            _ => output.push(name.cloned().unwrap_or(token)),
        }
    }
    output.into_iter().collect()
}
