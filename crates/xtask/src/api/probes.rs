//! Generates the probes: pieces of code that each use one part of a release's public API.
//!
//! | probe | compiles only if |
//! |---|---|
//! | `use PATH` | the path exists |
//! | `call PATH` | the function or method takes the released arguments and returns the released type |
//! | `type PATH` | the constant, alias, field or variant has the released type |
//! | `literal PATH` | the struct has gained no field |
//! | `match PATH` | the enum has gained no variant |
//! | `implement PATH` | the trait has gained no required item or supertrait |
//! | `impl TRAIT for PATH` | the type still implements or derives the trait |

use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::{Attribute, Fields, FnArg, Generics, ImplItem, Item, Signature, Token, TraitItem, Type};

use super::resolve::{Release, Target, is_unconditional};
use crate::source::{child_path, definition, is_public};

/// The traits behind the derive macros that are checked.
const DERIVED: &[(&str, &str)] = &[
    ("Clone", "Clone"),
    ("Copy", "Copy"),
    ("Debug", "std::fmt::Debug"),
    ("Default", "Default"),
    ("Deserialize", "serde::de::DeserializeOwned"),
    ("Eq", "Eq"),
    ("Error", "std::error::Error"),
    ("Hash", "std::hash::Hash"),
    ("Ord", "Ord"),
    ("PartialEq", "PartialEq"),
    ("PartialOrd", "PartialOrd"),
    ("Serialize", "serde::Serialize"),
];

/// One use of the API.
pub(super) struct Probe {
    /// The crate whose API it uses.
    pub(super) owner: String,
    /// As in the table above.
    pub(super) name: String,
    /// Items on one line, or `None` if the signature names a private type, which no user can write.
    pub(super) code: Option<String>,
}

/// Returns all probes of a release.
pub(super) fn generate(release: &Release) -> Vec<Probe> {
    let mut probes = Vec::new();
    for path in release.public.values().flatten() {
        if let Some((owner, _)) = path.split_once("::") {
            let (name, code) = (format!("use {path}"), Some(format!("use {path} as _;")));
            probes.push(Probe { owner: owner.to_owned(), name, code });
        }
    }
    for (module, contents) in &release.modules {
        let mut generator = Generator { release, module, probes: &mut probes };
        for item in &contents.items {
            generator.item(item);
        }
    }
    probes
}

/// Generates the probes for the items of one module.
struct Generator<'a> {
    release: &'a Release,
    module: &'a [String],
    probes: &'a mut Vec<Probe>,
}

/// A type or trait with its generics, as another crate writes it.
struct Subject {
    path: String,
    /// The path with the generic arguments.
    applied: String,
    parameters: String,
    arguments: String,
    bounds: String,
}

impl Generator<'_> {
    fn add(&mut self, name: String, code: Option<String>) {
        self.probes.push(Probe { owner: self.module[0].clone(), name, code });
    }

    fn text(&self, code: &impl ToTokens) -> Option<String> {
        self.release.qualify(self.module, code)
    }

    fn subject(&self, path: &str, generics: &Generics) -> Option<Subject> {
        let (parameters, arguments, bounds) = generics.split_for_impl();
        let arguments = self.text(&arguments)?;
        Some(Subject {
            path: path.to_owned(),
            applied: format!("{path}{arguments}"),
            parameters: self.text(&parameters)?,
            arguments,
            bounds: self.text(&bounds)?,
        })
    }

    /// Returns `None` if the item is not public.
    fn item(&mut self, item: &Item) -> Option<()> {
        if let Item::Impl(block) = item {
            return self.implementation(block);
        }
        let target = Target::Item(child_path(self.module, &definition(item)?.0));
        let path = self.release.public.get(&target)?.first()?;
        match item {
            Item::Fn(it) => self
                .add(format!("call {path}"), self.forwarder(&it.sig, path).map(|it| it.concat())),
            Item::Const(it) => self.constant(path, &it.ty),
            Item::Static(it) => self.constant(path, &it.ty),
            Item::Type(it) => {
                let Subject { applied, parameters, .. } = self.subject(path, &it.generics)?;
                let code = self.text(&it.ty).map(|ty| {
                    format!("fn probe{parameters}(it: *const {applied}) -> *const ({ty}) {{ it }}")
                });
                self.add(format!("type {path}"), code);
            }
            Item::Struct(it) => self.structure(&self.subject(path, &it.generics)?, it),
            Item::Enum(it) => self.enumeration(&self.subject(path, &it.generics)?, it),
            Item::Trait(it) => self.interface(&self.subject(path, &it.generics)?, it),
            _ => {}
        }
        Some(())
    }

    fn constant(&mut self, path: &str, ty: &Type) {
        let code = self.text(ty).map(|ty| format!("fn probe() {{ let _: &{ty} = &{path}; }}"));
        self.add(format!("type {path}"), code);
    }

    /// Prints a signature under another name, with the arguments named by position.
    fn signature(&self, signature: &Signature, name: &str) -> Option<String> {
        let mut inputs = Vec::new();
        for (at, input) in signature.inputs.iter().enumerate() {
            inputs.push(match input {
                FnArg::Typed(input) => format!("a{at}: {}", self.text(&input.ty)?),
                FnArg::Receiver(receiver) => match &receiver.kind {
                    syn::ReceiverKind::Value => "self".to_owned(),
                    syn::ReceiverKind::Typed(_, ty) => format!("self: {}", self.text(ty)?),
                    _ => receiver.to_token_stream().to_string(),
                },
            });
        }
        let Subject { parameters, bounds, .. } = self.subject("", &signature.generics)?;
        let (asyncness, output) = (self.text(&signature.asyncness)?, self.text(&signature.output)?);
        let safety = if matches!(signature.safety, syn::Safety::Unsafe(_)) { "unsafe" } else { "" };
        let inputs = inputs.join(", ");
        Some(format!("{asyncness} {safety} fn {name}{parameters}({inputs}) {output} {bounds}"))
    }

    /// Returns the head and the body of a function that has `signature` and forwards to `callee`.
    fn forwarder(&self, signature: &Signature, callee: &str) -> Option<[String; 2]> {
        let arguments = signature.inputs.iter().enumerate().map(|(at, input)| match input {
            FnArg::Receiver(_) => "self,".to_owned(),
            FnArg::Typed(_) => format!("a{at},"),
        });
        let types = signature.generics.params.iter().filter_map(|parameter| match parameter {
            syn::GenericParam::Type(it) => Some(format!("{},", it.ident)),
            syn::GenericParam::Const(it) => Some(format!("{},", it.ident)),
            syn::GenericParam::Lifetime(_) => None,
        });
        let (arguments, types) = (arguments.collect::<String>(), types.collect::<String>());
        let wait = if signature.asyncness.is_some() { ".await" } else { "" };
        let body = format!("{{ {callee}::<{types}>({arguments}){wait} }}");
        Some([self.signature(signature, "probe")?, body])
    }

    /// A method is called from a trait that is implemented for its type. This keeps the meaning of `self`,
    /// `Self` and elided lifetimes in the signature.
    fn implementation(&mut self, block: &syn::ItemImpl) -> Option<()> {
        let ty = self.text(&block.self_ty)?;
        let path = ty.split(" <").next()?.trim_start_matches("dyn ");
        let Subject { parameters, arguments, bounds, .. } = self.subject("", &block.generics)?;
        if let Some((implemented, _)) = &block.trait_ {
            let implemented = self.text(implemented)?;
            if parameters.is_empty() && implemented != "Drop" {
                self.implements(&ty, &implemented);
            }
            return Some(());
        }
        for item in &block.items {
            match item {
                ImplItem::Fn(it) if is_public(&it.vis) && is_unconditional(&it.attrs) => {
                    let name = &it.sig.ident;
                    let code = self.forwarder(&it.sig, &format!("Self::{name}")).map(|[head, body]| {
let declared = capture_self(&head);
                        format!(
                            "trait Probe{parameters}: Sized {bounds} {{ {declared}; }} \
                             impl{parameters} Probe{arguments} for {ty} {bounds} {{ {head} {body} }}"
                        )
                    });
                    self.add(format!("call {path}::{name}"), code);
                }
                ImplItem::Const(it) if is_public(&it.vis) && is_unconditional(&it.attrs) => {
                    let name = &it.ident;
                    let code = self.text(&it.ty).map(|expected| {
                        format!(
                            "trait Probe {{ fn probe(); }} impl{parameters} Probe for {ty} {bounds} \
                             {{ fn probe() {{ let _: {expected} = Self::{name}; }} }}"
                        )
                    });
                    self.add(format!("type {path}::{name}"), code);
                }
                _ => {}
            }
        }
        Some(())
    }

    fn implements(&mut self, ty: &str, implemented: &str) {
        // A `where` clause cannot elide lifetimes.
        let bound = format!("{ty}: {implemented}").replace("'_", "'static");
        let bound = bound.replace("& '", "&'").replace("& ", "&'static ");
        let name = format!("impl {} for {}", implemented.replace(' ', ""), ty.replace(' ', ""));
        self.add(name, Some(format!("fn probe() where {bound} {{}}")));
    }

    fn derives(&mut self, subject: &Subject, attributes: &[Attribute]) {
        let lists = attributes.iter().filter(|it| it.path().is_ident("derive")).filter_map(|it| {
            it.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated).ok()
        });
        for derived in lists.flatten().filter(|_| subject.parameters.is_empty()) {
            let is_it = |name: &str| derived.segments.last().is_some_and(|last| last.ident == name);
            if let Some((_, implemented)) = DERIVED.iter().find(|(name, _)| is_it(name)) {
                self.implements(&subject.path, implemented);
            }
        }
    }

    /// Adds a probe that runs `body` with `it`, a reference to the subject.
    fn inspect(&mut self, name: String, subject: &Subject, body: Option<String>) {
        let Subject { applied, parameters, bounds, .. } = subject;
        let code = body.map(|body| {
            let body = body.replace("Self ", &format!("{applied} "));
            format!("fn probe{parameters}(it: &{applied}) {bounds} {{ {body} }}")
        });
        self.add(name, code);
    }

    /// Returns a statement that checks the exact type behind `reference`: a raw pointer does not deref.
    fn has_type(&self, reference: &str, ty: &Type) -> Option<String> {
        let ty = self.text(ty)?;
        Some(format!("let found = std::ptr::from_ref({reference}); let _: *const ({ty} ) = found;"))
    }

    fn structure(&mut self, subject: &Subject, item: &syn::ItemStruct) {
        let path = &subject.path;
        self.derives(subject, &item.attrs);
        let mut values = String::new();
        for (field, member) in item.fields.iter().zip(item.fields.members()) {
            let member = member.to_token_stream();
            values += &format!("{member}: loop {{}}, ");
            if is_public(&field.vis) {
                let body = self.has_type(&format!("&it.{member}"), &field.ty);
                self.inspect(format!("type {path}.{member}"), subject, body);
            }
        }
        if item.fields.iter().all(|field| is_public(&field.vis)) && is_exhaustive(&item.attrs) {
            let body = format!("let _: {} = {path} {{ {values} }};", subject.applied);
            self.inspect(format!("literal {path}"), subject, Some(body));
        }
    }

    fn enumeration(&mut self, subject: &Subject, item: &syn::ItemEnum) {
        let path = &subject.path;
        self.derives(subject, &item.attrs);
        let mut arms = String::new();
        for variant in item.variants.iter().filter(|it| is_unconditional(&it.attrs)) {
            let name = format!("{path}::{}", variant.ident);
            arms += &format!("{name} {{ .. }} => {{}} ");
            let (mut bindings, mut checks) = (String::new(), Vec::new());
            for (at, field) in variant.fields.iter().enumerate() {
                let label = field.ident.as_ref().map(|name| format!("{name}: "));
                bindings += &format!("{}f{at}, ", label.unwrap_or_default());
                checks.push(self.has_type(&format!("f{at}"), &field.ty));
            }
            let pattern = match variant.fields {
                _ if !is_exhaustive(&variant.attrs) => format!("{name} {{ {bindings} .. }}"),
                Fields::Named(_) => format!("{name} {{ {bindings} }}"),
                Fields::Unnamed(_) => format!("{name}({bindings})"),
                Fields::Unit => name.clone(),
            };
            let checks: Option<String> = checks.into_iter().collect();
            let body = checks.map(|checks| format!("if let {pattern} = it {{ {checks} }}"));
            self.inspect(format!("type {name}"), subject, body);
        }
        if is_exhaustive(&item.attrs) {
            self.inspect(format!("match {path}"), subject, Some(format!("match *it {{ {arms} }}")));
        }
    }

    fn interface(&mut self, subject: &Subject, item: &syn::ItemTrait) {
        let Subject { path, applied, parameters, bounds, .. } = subject;
        let mut required = Vec::new();
        for member in &item.items {
            required.push(match member {
                TraitItem::Fn(it) => {
                    let name = it.sig.ident.to_string();
                    let code = self.forwarder(&it.sig, &format!("<Self as {applied}>::{name}"));
                    let code = code.map(|it| {
                        format!(
                            "trait Probe{parameters}: Sized + {applied} {bounds} {{ {} }}",
                            it.concat()
                        )
                    });
                    self.add(format!("call {path}::{name}"), code);
                    if it.default.is_some() {
                        continue;
                    }
                    let is_future =
                        self.text(&it.sig.output).is_some_and(|it| it.starts_with("-> impl"));
                    let body = if is_future { "std::future::pending()" } else { "loop {}" };
                    self.signature(&it.sig, &name).map(|head| format!("{head} {{ {body} }}"))
                }
                TraitItem::Type(it) => {
                    self.subject(&it.ident.to_string(), &it.generics).map(|it| {
                        let Subject { path, parameters, applied, bounds, .. } = it;
                        format!("type {path}{parameters} = Inner::{applied} {bounds};")
                    })
                }
                TraitItem::Const(it) if it.default.is_none() => {
                    self.text(&it.ty).map(|ty| format!("const {0}: {ty} = Inner::{0};", it.ident))
                }
                _ => continue,
            });
        }
        if !self.has_blanket_impl(&item.ident) {
            let code = required.into_iter().collect::<Option<String>>();
            self.add(
                format!("implement {path}"),
                code.and_then(|it| self.implement(subject, item, &it)),
            );
        }
    }

    /// Implements a trait for a wrapper that is assumed to have the supertraits. Associated types and
    /// constants come from the wrapped type.
    fn implement(&self, subject: &Subject, item: &syn::ItemTrait, members: &str) -> Option<String> {
        let macros = item
            .attrs
            .iter()
            .filter(|it| it.path().segments.last().is_some_and(|last| last.ident == "async_trait"));
        let macros: String = macros.map(|it| self.text(it)).collect::<Option<_>>()?;
        let applied = &subject.applied;
        let parameters = subject.parameters.strip_prefix('<').and_then(|it| it.strip_suffix('>'));
        let parameters = parameters.map(|it| format!("{it},")).unwrap_or_default();
        let (supertraits, bounds) = (self.text(&item.supertraits)?, &subject.bounds);
        Some(format!(
            "struct Probe<Inner>(Inner); {macros} impl<{parameters} Inner: {applied} + Send + Sync> \
             {applied} for Probe<Inner> where Self: {supertraits}, {} {{ {members} }}",
            bounds.trim_start_matches("where")
        ))
    }

    /// Whether the module has an `impl<T> Trait for T`, with which a user's implementation would conflict.
    fn has_blanket_impl(&self, name: &syn::Ident) -> bool {
        self.release.modules[self.module].items.iter().any(|item| {
            let Item::Impl(block) = item else { return false };
            let Type::Path(ty) = &*block.self_ty else { return false };
            block.trait_.as_ref().is_some_and(|(implemented, _)| implemented.is_ident(name))
                && block.generics.type_params().any(|it| ty.path.is_ident(&it.ident))
        })
    }
}

/// Adds `Self` to a `use<...>` bound, as a trait's declaration requires.
fn capture_self(head: &str) -> String {
    let parts =
        head.split_once(" use <").and_then(|(start, rest)| Some((start, rest.split_once('>')?)));
    let Some((start, (captured, end))) = parts else { return head.to_owned() };
    let comma = if captured.trim().is_empty() { "" } else { "," };
    format!("{start} use<{captured}{comma} Self>{end}")
}

fn is_exhaustive(attributes: &[Attribute]) -> bool {
    !attributes.iter().any(|attribute| attribute.path().is_ident("non_exhaustive"))
}
