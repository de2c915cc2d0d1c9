//! Compiles changed versions of a small crate, and checks which probes of the original fail.

use super::*;

const RELEASED: &str = "
    mod inner {
        use std::time::{self, Duration};
        macro_rules! id { ($(#[$doc:meta])* $name:ident) => { pub struct $name(pub u64); } }
        id! { Id }
        pub const MAX: usize = 1;
        #[derive(Clone, Debug)]
        pub struct Limits { pub wait: Duration }
        pub enum Mode { Fast, Slow(u8), Named { id: u16 } }
        pub struct Store<T> { value: T }
        impl<T: Clone> Store<T> {
            pub fn get(&self, _key: &str) -> &T { &self.value }
            pub async fn put(mut self, _: impl Into<Id>, _: time::Instant) -> Self { self }
        }
        impl Mode { pub fn ids(&self) -> impl Iterator<Item = Id> + use<> { None.into_iter() } }
        impl From<&str> for Mode { fn from(_: &str) -> Self { Mode::Fast } }
        pub trait Clock: Send { type Time; fn now(&self) -> u64; fn tick(&self) {} }
        pub unsafe fn raw(_: *mut u8) {}
        struct Private;
        pub(crate) fn hidden(_: Private) {}
    }
    mod open { pub fn open<T: Default>(_: crate::Limits) -> u32 { 0 } }
    pub use inner::*;
    pub use open::open;
";

fn released_probes() -> Vec<Probe> {
    let sources = crate::source::sources(&[("crates/a/src/lib.rs", RELEASED)]);
    probes::generate(&Release::parse(&sources).expect("the sample parses"))
}

/// Returns the names of the probes that fail after the replacements, without the crate's name.
fn broken_by(replacements: &[(&str, &str)]) -> Vec<String> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let changed = replacements.iter().fold(RELEASED.to_owned(), |text, (old, new)| {
        assert!(text.contains(old), "{old}");
        text.replace(old, new)
    });
    fs::write(directory.path().join("cribwork_a.rs"), changed).expect("writable");
    let library = directory.path().join("libcribwork_a.rmeta");
    let status = Command::new("rustc")
        .args(["--edition=2024", "--crate-type=lib", "--emit=metadata", "--cap-lints=allow", "-o"])
        .args([&library, &directory.path().join("cribwork_a.rs")])
        .status();
    assert!(status.expect("rustc runs").success());
    let named = [("cribwork_a".to_owned(), library)].into();
    let externs = compile::Externs { named, ..Default::default() };
    let found = compile::failures(&released_probes(), &externs, directory.path()).expect("it runs");
    let names = found.iter().filter_map(|failure| failure.split(": ").next());
    let mut names: Vec<String> = names.map(|name| name.replace("cribwork_a::", "")).collect();
    names.sort();
    names
}

#[test]
fn a_release_is_compatible_with_itself() {
    assert!(released_probes().iter().all(|probe| probe.code.is_some()));
    assert_eq!(broken_by(&[]), [""; 0]);
}

#[test]
fn probes_compile_against_a_crate_with_indirect_dependencies() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let library = format!("#![allow(warnings)] {RELEASED} pub use direct::Leaf;");
    let packages = [
        ("cribwork-a", "direct.path = '../direct'\n[workspace]", library.as_str()),
        ("direct", "indirect.path = '../indirect'", "pub use indirect::Leaf;"),
        ("indirect", "", "pub struct Leaf;"),
    ];
    for (name, dependencies, code) in packages {
        let package = directory.path().join(name);
        let manifest =
            format!("[package]\nname = '{name}'\nedition = '2024'\n[dependencies]\n{dependencies}");
        fs::create_dir_all(package.join("src")).expect("writable");
        fs::write(package.join("Cargo.toml"), manifest).expect("writable");
        fs::write(package.join("src/lib.rs"), code).expect("writable");
    }
    // Resolving the dependencies also writes the lock file.
    let metadata = MetadataCommand::new()
        .current_dir(directory.path().join("cribwork-a"))
        .env("CARGO_TARGET_DIR", directory.path().join("target"))
        .exec()
        .expect("cargo reads the workspace");

    let externs =
        compile::check_packages(&metadata, &["cribwork-a".to_owned()]).expect("it compiles");
    let found = compile::failures(&released_probes(), &externs, directory.path()).expect("it runs");
    assert_eq!(found, [""; 0]);
}

#[test]
fn aliases_and_additions_are_compatible() {
    let changes = [
        ("Limits", "Bounds"),
        ("pub use inner::*;", "pub use inner::*; #[deprecated] pub use Bounds as Limits;"),
        ("{ value: T }", "{ value: T, more: u8 }"),
        ("fn tick(&self) {}", "fn tick(&self) {} fn tock(&self) {}"),
    ];
    assert_eq!(broken_by(&changes), [""; 0]);
}

#[test]
fn additions_that_break_users_are_found() {
    let changes = [
        ("pub wait: Duration", "pub wait: Duration, pub more: u8"),
        ("{ Fast,", "{ Fast, Faster,"),
        ("fn tick(&self) {}", "fn tick(&self) {} fn tock(&self);"),
    ];
    assert_eq!(broken_by(&changes), ["implement Clock", "literal Limits", "match Mode"]);
}

#[test]
fn removals_and_changed_types_are_found() {
    let changes = [
        ("pub const MAX", "const MAX"),
        ("-> u32", "-> u64"),
        ("_key: &str", "_key: String"),
        ("pub async fn put", "pub fn put"),
        ("pub wait: Duration", "pub wait: Box<Duration>"),
        ("Slow(u8)", "Slow(u16)"),
        ("(pub u64)", "(pub u32)"),
        ("Clone, Debug", "Debug"),
        ("From<&str> for Mode { fn from(_: &str)", "From<u8> for Mode { fn from(_: u8)"),
        (" fn tick(&self) {}", ""),
    ];
    let expected = [
        "call Clock::tick",
        "call Store::get",
        "call Store::put",
        "call open",
        "impl Clone for Limits",
        "impl From<&str> for Mode",
        "type Id.0",
        "type Limits.wait",
        "type MAX",
        "type Mode::Slow",
        "use MAX",
    ];
    assert_eq!(broken_by(&changes), expected);
}

#[test]
fn a_deviation_names_one_probe_and_gives_a_reason() {
    let mut probes = released_probes();
    let before = probes.len();
    remove_accepted(&mut probes, "# Comment\n\nmatch cribwork_a::Mode # Why.\n").expect("valid");
    assert_eq!(probes.len(), before - 1);
    assert!(remove_accepted(&mut probes, "match cribwork_a::Mood # Why.").is_err());
    assert!(remove_accepted(&mut probes, "literal cribwork_a::Limits").is_err());
}
