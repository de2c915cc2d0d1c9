//! The module tree of a crate, parsed with `syn`. Macros are not expanded.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use syn::punctuated::Punctuated;
use syn::{Attribute, Expr, Item, Lit, Meta, Token, UseTree, Visibility};

/// File contents by path from the repository's root, with `/`.
pub(crate) type Sources = BTreeMap<String, String>;

/// A module's path from its crate's root. The root's path is empty.
pub(crate) type ModulePath = Vec<String>;

/// One module, inline or in its own file.
pub(crate) struct Module {
    pub(crate) file: String,
    /// All items except child modules.
    pub(crate) items: Vec<Item>,
    /// Whether the module is declared `pub`.
    pub(crate) is_public: bool,
    /// Whether the module is `#[doc(hidden)]`.
    pub(crate) is_hidden: bool,
    /// Whether the module or one of its ancestors is compiled only for tests.
    pub(crate) is_test_only: bool,
}

/// The modules of one crate.
pub(crate) struct Tree {
    pub(crate) modules: BTreeMap<ModulePath, Module>,
}

impl Tree {
    /// Parses the crate whose root is the file `root`. Fails if a file is missing or is not Rust.
    pub(crate) fn parse(sources: &Sources, root: &str) -> anyhow::Result<Self> {
        let mut tree = Self { modules: BTreeMap::new() };
        let syn::File { items, attrs, .. } = parse_file(sources, root)?;
        let module = Module {
            file: root.to_owned(),
            items,
            is_public: true,
            is_hidden: is_hidden(&attrs),
            is_test_only: false,
        };
        tree.add(sources, Vec::new(), parent(root), module)?;
        Ok(tree)
    }

    /// Adds `module` and its descendants, whose files are in `directory`.
    fn add(
        &mut self,
        sources: &Sources,
        path: ModulePath,
        directory: &str,
        mut module: Module,
    ) -> anyhow::Result<()> {
        for item in std::mem::take(&mut module.items) {
            let Item::Mod(child) = item else {
                module.items.push(item);
                continue;
            };
            let name = child.ident.to_string();
            let mut below = join(directory, name.trim_start_matches("r#"));
            let mut is_test_only = module.is_test_only || is_test_only(&child.attrs);
            let (file, items) = if let Some((_, items)) = child.content {
                (module.file.clone(), items)
            } else {
                let mut file = format!("{below}.rs");
                if let Some(given) = path_attribute(&child.attrs) {
                    file = join(parent(&module.file), &given);
                    below = parent(&file).to_owned();
                } else if !sources.contains_key(&file) {
                    file = format!("{below}/mod.rs");
                }
                let parsed = parse_file(sources, &file)?;
                is_test_only |= self::is_test_only(&parsed.attrs);
                (file, parsed.items)
            };
            let child = Module {
                file,
                items,
                is_public: is_public(&child.vis),
                is_hidden: is_hidden(&child.attrs),
                is_test_only,
            };
            self.add(sources, child_path(&path, &name), &below, child)?;
        }
        self.modules.insert(path, module);
        Ok(())
    }
}

fn parse_file(sources: &Sources, file: &str) -> anyhow::Result<syn::File> {
    let text = sources.get(file).with_context(|| format!("module file {file} does not exist"))?;
    syn::parse_file(text).map_err(|error| anyhow!("{file}:{}: {error}", error.span().start().line))
}

fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let attribute = attributes.iter().find(|attribute| attribute.path().is_ident("path"))?;
    let Expr::Lit(value) = &attribute.meta.require_name_value().ok()?.value else { return None };
    if let Lit::Str(path) = &value.lit { Some(path.value()) } else { None }
}

/// Returns the path of the child `name` of `module`.
pub(crate) fn child_path(module: &[String], name: &str) -> ModulePath {
    module.iter().cloned().chain([name.to_owned()]).collect()
}

/// Returns the directory of `file`, which is empty at the repository's root.
pub(crate) fn parent(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(directory, _)| directory)
}

/// Joins two paths and removes `.` and `..`. A `..` that leaves the repository is kept.
pub(crate) fn join(directory: &str, relative: &str) -> String {
    let mut parts = Vec::new();
    for part in directory.split('/').chain(relative.split('/')) {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

pub(crate) fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

/// Whether the attributes include `#[doc(hidden)]`.
pub(crate) fn is_hidden(attributes: &[Attribute]) -> bool {
    let mut docs = attributes.iter().filter(|attribute| attribute.path().is_ident("doc"));
    docs.any(|doc| doc.parse_args::<syn::Ident>().is_ok_and(|word| word == "hidden"))
}

/// Returns the conditions of all `#[cfg(...)]` attributes.
pub(crate) fn conditions(attributes: &[Attribute]) -> impl Iterator<Item = Meta> {
    let conditional = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditional.filter_map(|attribute| attribute.parse_args().ok())
}

/// Whether the attributes exclude their item from every build that is not a test.
pub(crate) fn is_test_only(attributes: &[Attribute]) -> bool {
    fn needs_test(condition: &Meta) -> bool {
        let Meta::List(list) = condition else { return condition.path().is_ident("test") };
        let parts = list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated);
        list.path.is_ident("all") && parts.is_ok_and(|parts| parts.iter().any(needs_test))
    }
    conditions(attributes).any(|condition| needs_test(&condition))
}

pub(crate) fn attributes(item: &Item) -> &[Attribute] {
    match item {
        Item::Const(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Mod(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

/// Returns the name that `item` defines, and whether it is `pub`.
pub(crate) fn definition(item: &Item) -> Option<(String, bool)> {
    let (name, visibility) = match item {
        Item::Const(item) => (&item.ident, &item.vis),
        Item::Enum(item) => (&item.ident, &item.vis),
        Item::Fn(item) => (&item.sig.ident, &item.vis),
        Item::Static(item) => (&item.ident, &item.vis),
        Item::Struct(item) => (&item.ident, &item.vis),
        Item::Trait(item) => (&item.ident, &item.vis),
        Item::Type(item) => (&item.ident, &item.vis),
        _ => return None,
    };
    Some((name.to_string(), is_public(visibility)))
}

/// One leaf of a `use` tree.
pub(crate) struct Import {
    pub(crate) path: Vec<String>,
    /// The name that it binds, or `None` for a glob.
    pub(crate) name: Option<String>,
    pub(crate) line: usize,
}

/// Flattens a `use` tree.
pub(crate) fn imports(tree: &UseTree) -> Vec<Import> {
    fn walk(tree: &UseTree, prefix: &[String], found: &mut Vec<Import>) {
        let (last, rename) = match tree {
            UseTree::Path(step) => {
                return walk(&step.tree, &child_path(prefix, &step.ident.to_string()), found);
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| walk(tree, prefix, found));
            }
            UseTree::Glob(glob) => {
                let line = glob.star_token.span.start().line;
                return found.push(Import { path: prefix.to_vec(), name: None, line });
            }
            UseTree::Name(leaf) => (&leaf.ident, None),
            UseTree::Rename(leaf) => (&leaf.ident, Some(leaf.rename.to_string())),
        };
        let mut path = prefix.to_vec();
        path.extend((last != "self").then(|| last.to_string()));
        let name = rename.or_else(|| path.last().cloned());
        found.push(Import { path, name, line: last.span().start().line });
    }
    let mut found = Vec::new();
    walk(tree, &[], &mut found);
    found
}

/// Calls `visit` with the tokens of `stream`, and then with those of each group in it, at any depth.
pub(crate) fn each_level(stream: TokenStream, visit: &mut impl FnMut(&[TokenTree])) {
    let tokens: Vec<TokenTree> = stream.into_iter().collect();
    visit(&tokens);
    for token in tokens {
        if let TokenTree::Group(group) = token {
            each_level(group.stream(), visit);
        }
    }
}

pub(crate) fn is_punct(token: Option<&TokenTree>, expected: char) -> bool {
    matches!(token, Some(TokenTree::Punct(punct)) if punct.as_char() == expected)
}

pub(crate) fn is_word(token: Option<&TokenTree>, expected: &str) -> bool {
    matches!(token, Some(TokenTree::Ident(word)) if word == expected)
}

/// Returns the contents of `token` if it is a group with this delimiter.
pub(crate) fn group(token: Option<&TokenTree>, delimiter: Delimiter) -> Option<TokenStream> {
    match token {
        Some(TokenTree::Group(group)) if group.delimiter() == delimiter => Some(group.stream()),
        _ => None,
    }
}

/// Whether `::` starts at `at`.
pub(crate) fn is_separator(tokens: &[TokenTree], at: usize) -> bool {
    let is_joint = matches!(tokens.get(at), Some(TokenTree::Punct(first))
        if first.as_char() == ':' && first.spacing() == proc_macro2::Spacing::Joint);
    is_joint && is_punct(tokens.get(at + 1), ':')
}

/// Returns the segments of the path `a::b::c` that starts at `at`. A path of `n` segments has `3n - 2`
/// tokens. The result is empty in the middle of a path.
pub(crate) fn path_at(tokens: &[TokenTree], mut at: usize) -> Vec<String> {
    let mut segments = Vec::new();
    if at >= 2 && is_separator(tokens, at - 2) {
        return segments;
    }
    while let Some(TokenTree::Ident(segment)) = tokens.get(at) {
        segments.push(segment.to_string());
        if !is_separator(tokens, at + 1) {
            break;
        }
        at += 3;
    }
    segments
}

/// Builds `Sources` for a test.
#[cfg(test)]
pub(crate) fn sources(files: &[(&str, &str)]) -> Sources {
    files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect()
}
