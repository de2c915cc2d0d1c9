//! Name resolution for the sources of a release: which paths are public, and what a signature's names mean.

use std::collections::{BTreeMap, VecDeque};

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use quote::ToTokens;
use syn::Item;

use super::expand::expand;
use crate::source::{self, Import, Module, ModulePath, Sources, Tree, child_path};

/// Bounds the chain of imports that a lookup follows, because globs may import each other.
const DEPTH_MAX: usize = 12;

/// What a name refers to. Paths start with the crate's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Module(ModulePath),
    /// The path at which an item is defined.
    Item(Vec<String>),
    /// A path into a crate outside the workspace.
    External(Vec<String>),
}

/// The library crates of a release.
pub(super) struct Release {
    /// All modules of a build without features, by a path that starts with the crate's name.
    pub(super) modules: BTreeMap<ModulePath, Module>,
    /// The public paths of everything that has one, shortest first.
    pub(super) public: BTreeMap<Target, Vec<String>>,
}

impl Release {
    /// Parses each `crates/NAME/src/lib.rs` as the crate `cribwork_NAME`.
    pub(super) fn parse(sources: &Sources) -> anyhow::Result<Self> {
        let mut release = Self { modules: BTreeMap::new(), public: BTreeMap::new() };
        for file in sources.keys() {
            let ["crates", name, "src", "lib.rs"] = file.split('/').collect::<Vec<_>>()[..] else {
                continue;
            };
            let root = [format!("cribwork_{}", name.replace('-', "_"))];
            for (path, mut module) in Tree::parse(sources, file)?.modules {
                if !module.is_test_only {
                    module.items.extend(expand(&module.items));
                    module.items.retain(|item| is_unconditional(source::attributes(item)));
                    release.modules.insert([&root[..], &path].concat(), module);
                }
            }
        }
        release.public = release.public_paths();
        Ok(release)
    }

    /// Leaves out everything that is `#[doc(hidden)]`.
    pub(super) fn without_hidden(mut self) -> Self {
        let mut hidden = Vec::new();
        for (path, module) in &mut self.modules {
            module.is_public &= !module.is_hidden;
            for item in module.items.iter().filter(|it| source::is_hidden(source::attributes(it))) {
                hidden.extend(
                    source::definition(item).map(|it| Target::Item(child_path(path, &it.0))),
                );
            }
            // Definitions stay, so that their names still resolve.
            module.items.retain(|it| {
                source::definition(it).is_some() || !source::is_hidden(source::attributes(it))
            });
            module.items.iter_mut().for_each(remove_hidden_members);
        }
        self.public = self.public_paths();
        self.public.retain(|target, _| !hidden.contains(target));
        self
    }

    fn public_paths(&self) -> BTreeMap<Target, Vec<String>> {
        let mut public: BTreeMap<Target, Vec<String>> = BTreeMap::new();
        let roots = self.modules.iter().filter(|(path, it)| path.len() == 1 && it.is_public);
        let mut pending: VecDeque<_> =
            roots.map(|(root, _)| (root[0].clone(), Target::Module(root.clone()))).collect();
        while let Some((path, target)) = pending.pop_front() {
            if let Target::Module(module) = &target {
                let exports = self.exports(module).into_iter();
                pending.extend(exports.map(|(name, target)| (format!("{path}::{name}"), target)));
            }
            public.entry(target).or_default().push(path);
        }
        public
    }

    /// Returns the public names in `module`.
    fn exports(&self, module: &[String]) -> Vec<(String, Target)> {
        let mut found = Vec::new();
        for (path, child) in &self.modules {
            if let Some([name]) = path.strip_prefix(module).filter(|_| child.is_public) {
                found.push((name.clone(), Target::Module(path.clone())));
            }
        }
        for (name, _) in self.items(module).filter_map(source::definition).filter(|it| it.1) {
            found.push((name.clone(), Target::Item(child_path(module, &name))));
        }
        for Import { path, name, .. } in self.imports(module, true) {
            match (name, self.resolve(module, &path, 0)) {
                (Some(name), target) => found.push((name, target)),
                (None, Target::Module(all)) => found.extend(self.exports(&all)),
                (None, _) => {}
            }
        }
        found
    }

    fn items(&self, module: &[String]) -> impl Iterator<Item = &Item> {
        self.modules.get(module).into_iter().flat_map(|module| &module.items)
    }

    fn imports(&self, module: &[String], only_public: bool) -> Vec<Import> {
        let leaves = self.items(module).flat_map(|item| match item {
            Item::Use(it) if !only_public || source::is_public(&it.vis) => {
                source::imports(&it.tree)
            }
            _ => Vec::new(),
        });
        leaves.collect()
    }

    /// Looks `name` up in `module`. If a function and a module share it, `is_last` selects the function.
    fn lookup(&self, module: &[String], name: &str, is_last: bool, depth: usize) -> Option<Target> {
        let path = child_path(module, name);
        let child = self.modules.contains_key(&path).then(|| Target::Module(path.clone()));
        match name {
            _ if depth > DEPTH_MAX => return None,
            _ if child.is_some() && !is_last => return child,
            "crate" => return Some(Target::Module(module[..1].to_vec())),
            "self" => return Some(Target::Module(module.to_vec())),
            "super" => return Some(Target::Module(module[..module.len() - 1].to_vec())),
            _ => {}
        }
        if self.items(module).filter_map(source::definition).any(|(defined, _)| defined == name) {
            return Some(Target::Item(path));
        }
        let imports = self.imports(module, false);
        // In `use a::a`, the first `a` is not the name that the import binds.
        let binds =
            |it: &&Import| it.name.as_deref() == Some(name) && (is_last || it.path[0] != name);
        if let Some(import) = imports.iter().find(binds) {
            return Some(self.resolve(module, &import.path, depth + 1));
        }
        let mut globs = imports.iter().filter(|it| it.name.is_none() && it.path[0] != name);
        child.or_else(|| {
            globs.find_map(|glob| match self.resolve(module, &glob.path, depth + 4) {
                Target::Module(all) => self.lookup(&all, name, is_last, depth + 4),
                _ => None,
            })
        })
    }

    /// Resolves a path, which is not empty, as written in `module`.
    pub(super) fn resolve(&self, module: &[String], path: &[String], depth: usize) -> Target {
        let mut target =
            self.lookup(module, &path[0], path.len() == 1, depth).unwrap_or_else(|| {
                let root = path[..1].to_vec();
                if self.modules.contains_key(&root) {
                    Target::Module(root)
                } else {
                    Target::External(root)
                }
            });
        for (at, name) in path.iter().enumerate().skip(1) {
            target = match target {
                Target::Module(inside) => self
                    .lookup(&inside, name, at + 1 == path.len(), depth)
                    .unwrap_or_else(|| Target::Item(child_path(&inside, name))),
                Target::Item(item) => Target::Item(child_path(&item, name)),
                Target::External(item) => Target::External(child_path(&item, name)),
            };
        }
        target
    }

    /// Returns the path by which another crate names `target`, if there is one.
    fn public_path(&self, target: &Target) -> Option<String> {
        match target {
            Target::External(path) => Some(path.join("::")),
            _ if self.public.contains_key(target) => self.public[target].first().cloned(),
            Target::Module(_) => None,
            // Not a definition that was parsed: an associated item, or generated code in a public module.
            Target::Item(path) => {
                let (name, owner) = path.split_last()?;
                let mut defined = self.items(owner).filter_map(source::definition);
                if defined.any(|(defined, _)| defined == *name) {
                    return None;
                }
                let owner = match self.modules.contains_key(owner) {
                    true => Target::Module(owner.to_vec()),
                    false => Target::Item(owner.to_vec()),
                };
                Some(format!("{}::{name}", self.public_path(&owner)?))
            }
        }
    }

    /// Prints code from `module` with every path as another crate writes it. Returns `None` if the code
    /// names something private.
    pub(super) fn qualify(&self, module: &[String], code: &impl ToTokens) -> Option<String> {
        self.qualify_stream(module, code.to_token_stream())
    }

    fn qualify_stream(&self, module: &[String], stream: TokenStream) -> Option<String> {
        let tokens: Vec<TokenTree> = stream.into_iter().collect();
        let (mut text, mut at) = (String::new(), 0);
        while let Some(token) = tokens.get(at) {
            let path = source::path_at(&tokens, at);
            let next = tokens.get(at + 1);
            // A lifetime, or the name in `Item = T` or `T: Bound`.
            let is_label = path.len() == 1
                && (text.ends_with('\'')
                    || source::is_punct(next, '=')
                    || source::is_punct(next, ':'));
            match token {
                TokenTree::Ident(_) if !path.is_empty() && !is_label => {
                    text += &self.public_path(&self.resolve(module, &path, 0))?;
                    at += 3 * (path.len() - 1);
                }
                TokenTree::Group(group) => {
                    let inside = self.qualify_stream(module, group.stream())?;
                    text += &match group.delimiter() {
                        Delimiter::Parenthesis => format!("({inside})"),
                        Delimiter::Bracket => format!("[{inside}]"),
                        Delimiter::Brace => format!("{{{inside}}}"),
                        Delimiter::None => inside,
                    };
                }
                _ => text += &token.to_string(),
            }
            if !matches!(token, TokenTree::Punct(punct) if punct.spacing() == Spacing::Joint) {
                text.push(' ');
            }
            at += 1;
        }
        Some(text.trim_end().to_owned())
    }
}

/// Whether an item is part of a build without features.
pub(super) fn is_unconditional(attributes: &[syn::Attribute]) -> bool {
    source::conditions(attributes).all(|condition| condition.path().is_ident("not"))
}

fn remove_hidden_members(item: &mut Item) {
    match item {
        Item::Impl(block) => block.items.retain(|member| match member {
            syn::ImplItem::Fn(it) => !source::is_hidden(&it.attrs),
            syn::ImplItem::Const(it) => !source::is_hidden(&it.attrs),
            _ => true,
        }),
        Item::Trait(it) => it.items.retain(
            |member| !matches!(member, syn::TraitItem::Fn(it) if source::is_hidden(&it.attrs)),
        ),
        Item::Struct(it) => {
            for field in it.fields.iter_mut().filter(|field| source::is_hidden(&field.attrs)) {
                field.vis = syn::Visibility::Inherited;
            }
        }
        _ => {}
    }
}
