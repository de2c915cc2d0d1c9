//! Tests each rule on a sample that must fail and on one that must pass.

use super::*;

/// Messages, with line numbers, for a file at `path`.
fn findings(path: &str, text: &str) -> Vec<String> {
    check_file(path, text)
        .iter()
        .map(|found| format!("{}: {}", found.line, found.message))
        .collect()
}

/// Messages for a documented module in an ordinary place; line 1 is its documentation.
fn module(body: &str) -> Vec<String> {
    findings("crates/mvcc/src/sample.rs", &format!("//! Sample.\n{body}"))
}

fn assert_one(found: &[String], line: usize, part: &str) {
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].starts_with(&format!("{line}: ")) && found[0].contains(part), "{found:?}");
}

#[test]
fn scripts_do_not_parse_strings_as_html() {
    assert_one(&findings("a.ts", "x;\ncell.innerHTML = key;\n"), 2, "innerHTML is banned");
    assert_one(&findings("a.tsx", "<p dangerouslySetInnerHTML={x} />\n"), 1, "is banned");
    assert!(findings("a.ts", "cell.textContent = key;\n").is_empty());
    assert!(findings("a.md", "innerHTML\n").is_empty());
}

#[test]
fn white_space_is_clean_in_text_formats_only() {
    assert_one(&findings("a.md", "x \ny\n"), 1, "trailing white space");
    assert_one(&findings("deploy/Dockerfile", "x\r\ny\n"), 1, "trailing white space");
    assert_one(&findings("a.toml", "x\ny"), 2, "no newline");
    assert_one(&findings("a.toml", "x\n\n"), 2, "empty line at the end");
    assert!(findings("a.png", "x \ny").is_empty());
    assert!(findings("Cargo.lock", "x \ny").is_empty());
    assert!(findings("a.md", "").is_empty());
}

#[test]
fn tabs_are_banned_in_rust_only() {
    assert_one(&module("\tmod a;\n"), 2, "tab");
    assert!(findings("Makefile", "a:\n\tb\n").is_empty());
}

#[test]
fn files_end_at_the_limit() {
    let lines = |count: usize| "// x\n".repeat(count - 1);
    assert!(module(&lines(policy::FILE_LINES_MAX)).is_empty());
    assert_one(&module(&lines(policy::FILE_LINES_MAX + 1)), 801, "801 lines");
}

#[test]
fn functions_end_at_the_limit_test_functions_too() {
    let sample = |lines: usize| {
        format!("#[test]\nfn long() {{\n{}}}\n", "    work(\"}\");\n".repeat(lines - 2))
    };
    assert!(module(&sample(policy::FUNCTION_LINES_MAX)).is_empty());
    assert_one(&module(&sample(policy::FUNCTION_LINES_MAX + 1)), 3, "fn long has 71 lines");
}

#[test]
fn unfinished_and_debugging_macros_are_banned_in_code() {
    for (name, _) in policy::BANNED_MACROS {
        let called = format!("{name}!");
        assert_one(&module(&format!("fn a() {{ {called}() }}\n")), 2, &called);
        assert_one(&module(&format!("fn a() {{\n    std::{called}(1);\n}}\n")), 3, &called);
        assert!(module(&format!("// {called}\nconst A: &str = \"{called}\";\n")).is_empty());
        let sample = format!("fn a({name}: bool) -> bool {{ {name} != my_{called}() }}\n");
        assert!(module(&sample).is_empty(), "{sample}");
    }
}

#[test]
fn ignored_tests_are_banned() {
    for attribute in ["ignore", "ignore = \"slow\"", "cfg_attr(miri, ignore)"] {
        let sample = format!("#[test]\n#[{attribute}]\nfn a() {{}}\n");
        assert_one(&module(&sample), 3, "ignored test");
    }
    assert!(module("#[test]\nfn a() { ignore(); }\n").is_empty());
}

#[test]
fn modules_begin_with_their_documentation() {
    let path = "crates/mvcc/src/sample.rs";
    for text in
        ["", "mod a;\n", "// a\n//! b\n", "#![allow(\n    x,\n)]\nmod a;\n", "/// a\nmod a;\n"]
    {
        assert_one(&findings(path, text), 1, "no //! documentation");
    }
    for text in
        ["//! a\n", "\n#![allow(x)]\n//! a\n", "#![allow(\n    x,\n)]\n//! a\n", "/*! a */\n"]
    {
        assert!(findings(path, text).is_empty(), "{text:?}");
    }
}

#[test]
fn crate_roots_hold_no_code() {
    let root = |body: &str| findings("crates/mvcc/src/lib.rs", &format!("//! Crate.\n{body}"));
    assert_one(&root("pub struct A;\n"), 2, "struct in lib.rs");
    assert_one(&root("mod a;\nimpl a::A {}\n"), 3, "impl in lib.rs");
    assert_one(&root("pub fn a() {}\n"), 2, "fn in lib.rs");
    assert!(root("//! No fn here.\n#![forbid(unsafe_code)]\nmod a;\npub use a::A;\n").is_empty());
    assert!(module("pub struct A;\n").is_empty());
}

#[test]
fn region_is_said_only_where_the_wire_format_says_it() {
    for text in ["struct RegionId;\n", "// the region's end\n", "fn a(region_id: u64) {}\n"] {
        assert_one(&module(text), 2, "say range");
    }
    assert!(module("// `metapb.RegionEpoch` on the wire\n").is_empty());
    let wire = "//! A region.\n";
    assert!(findings("crates/kv/src/api/service.rs", wire).is_empty());
    assert_one(&findings("crates/server/src/admission.rs", wire), 1, "say range");
    assert!(findings("docs/a.md", "region\n").is_empty());
}

#[test]
fn tests_do_not_sleep() {
    let test = |body: &str| findings("crates/mvcc/tests/a.rs", &format!("//! Test.\n{body}"));
    assert_one(&test("tokio::time::sleep(x).await;\n"), 2, "sleep in a test");
    assert_one(&test("a();\nstd::thread::sleep(x);\n"), 3, "sleep in a test");
    assert_one(&test("use tokio::time::{Duration, sleep};\n"), 2, "sleep in a test");
    assert_one(&test("use tokio::{sync, time::{self, sleep}};\n"), 2, "sleep in a test");
    assert_one(&test("use std::thread::sleep;\n"), 2, "sleep in a test");
    assert!(test("// thread::sleep\nlet time = 1;\nruntime.sleep(time).await;\n").is_empty());
    assert_eq!(findings("crates/a/src/b/tests.rs", "//! T.\nthread::sleep(x);\n").len(), 1);
    assert!(module("thread::sleep(x);\n").is_empty(), "clippy checks code outside tests");
    assert!(findings("tests/src/poll.rs", "//! T.\nthread::sleep(x);\n").is_empty());
}

#[test]
fn findings_read_as_clickable_places() {
    assert_eq!(check_file("a.md", "x \n")[0].to_string(), "a.md:1: trailing white space");
}

#[test]
fn a_file_that_is_not_rust_is_a_finding() {
    assert_one(&module("fn a() {\n"), 2, "not valid Rust");
}

#[test]
fn the_architecture_stays_short() {
    let page = |bytes: usize| findings("ARCHITECTURE.md", &("x".repeat(bytes - 1) + "\n"));
    assert!(page(policy::ARCHITECTURE_BYTES_LIMIT - 1).is_empty());
    assert_one(&page(policy::ARCHITECTURE_BYTES_LIMIT), 1, "20000 bytes");
}

#[test]
fn an_exception_must_match_a_file() {
    let sources = crate::source::sources(&[("a/b.rs", ""), (POLICY, "\"a/\"\n\"c/\"\n")]);
    let found = unused_exceptions(&[("a/", "used"), ("c/", "unused")], &sources);
    assert_eq!(found.iter().map(|finding| finding.line).collect::<Vec<_>>(), [2]);
}

/// Returns the findings about references when a file is added to a small repository.
fn references(path: &str, text: &str) -> Vec<String> {
    let log =
        "fn append() {} mod tests { #[tokio::test(start_paused = true)] async fn syncs() {} }";
    let sources = crate::source::sources(&[
        ("crates/a/src/lib.rs", "mod raft { mod log; } mod plain;"),
        ("crates/a/src/raft/log.rs", log),
        ("crates/a/src/plain.rs", "// #[test] fn gone() {}"),
        ("crates/a/tests/it/main.rs", "proptest! { #[test] fn holds(a in b()) {} fn b() {} }"),
        (
            "docs/decisions/0001-a.md",
            "# The `Raft` log: why?\n## Again\n## Again\n```\n# Code\n```",
        ),
        (path, text),
    ]);
    let paths: Vec<String> = sources.keys().cloned().collect();
    let found = check_references(&sources, &paths).expect("the samples parse");
    found.iter().map(|found| format!("{}: {}", found.line, found.message)).collect()
}

#[test]
fn a_guard_is_a_test_under_its_whole_path() {
    let guard = |name: &str| references("docs/a.md", &format!("- A. Guarded\n  by `{name}`.\n"));
    for valid in ["raft::log::tests::syncs", "raft::log::syncs", "raft", "it::holds", "it"] {
        assert_eq!(guard(&format!("cribwork-a::{valid}")), [""; 0], "{valid}");
    }
    for missing in ["log::raft::syncs", "holds", "plain::syncs", "plain::gone", "it::b"] {
        assert_one(&guard(&format!("cribwork-a::{missing}")), 2, "no such path");
    }
    assert_one(&guard("cribwork-b::raft"), 2, "no such path");
    assert_one(&guard("cribwork-a::log::syncs"), 2, "mean cribwork-a::raft::log::tests::syncs?");
    assert_one(&guard("cribwork-a::raft::log::append"), 2, "is not a test");
    assert_one(&guard("cribwork-a::plain"), 2, "is not a test");
    assert_eq!(guard("crates/a/src/raft/log.rs"), [""; 0]);
    assert_one(&guard("crates/a/src/plain.rs"), 2, "contains no test");
    assert_one(&guard("tests/gone.sh"), 2, "no such file");
    assert_eq!(references("a.md", "- Guarded by x.\n- See `cribwork-a::plain`.\n"), [""; 0]);
}

#[test]
fn links_and_anchors_resolve() {
    let link = |to: &str| references("docs/a.md", &format!("# Own\n[a]({to}) `[b](gone.md)`\n"));
    for valid in ["#own", "../crates/a", "https://example.com/a.md", "decisions/0001-a.md#again-1"]
    {
        assert_eq!(link(valid), [""; 0], "{valid}");
    }
    assert_eq!(link("decisions/0001-a.md#the-raft-log-why"), [""; 0]);
    for missing in ["b.md", "decisions/0001", "../../docs/a.md"] {
        assert_one(&link(missing), 2, "does not exist");
    }
    for anchor in ["#other", "decisions/0001-a.md#code", "decisions/0001-a.md#again-2"] {
        assert_one(&link(anchor), 2, "no such heading");
    }
}

#[test]
fn documents_cited_in_code_exist() {
    let cite = |text: &str| references("a.sh", &format!("\n# See {text}.\n"));
    assert_eq!(cite("`docs/decisions/0001`, docs/decisions/0001-a.md, x/docs/a.md"), [""; 0]);
    for missing in ["docs/gone.md", "(../docs/gone.md#a)", "docs/decisions/0002"] {
        assert_one(&cite(missing), 2, "does not exist");
    }
}

#[test]
fn a_table_cell_holds_no_paragraph() {
    let table = |words| format!("| a | b |\n| - | - |\n| c | {}|\n", "word ".repeat(words));
    assert!(findings("a.md", &table(30)).is_empty());
    assert_one(&findings("a.md", &table(31)), 3, "31 words");
}

#[test]
fn the_guides_share_a_limit_that_leaves_out_the_reference() {
    let is_too_long = |second: &str| {
        let pages = ["docs/a.md", second].map(|path| (path.to_owned(), "word ".repeat(12_500)));
        manual::check_length(&pages.into_iter().collect()).is_some()
    };
    assert!(is_too_long("docs/b.md") && is_too_long("README.md"));
    assert!(!is_too_long("docs/reference/b.md"));
}
