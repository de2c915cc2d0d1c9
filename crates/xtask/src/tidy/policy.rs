//! Limits and exceptions of the tidy check. An exception is a row with a path prefix and a reason.
//! A row that matches no file is a finding.

/// Longest Rust file, in lines.
pub const FILE_LINES_MAX: usize = 800;

/// Longest function, from `fn` to its closing brace, in lines.
pub const FUNCTION_LINES_MAX: usize = 70;

/// ARCHITECTURE.md must be smaller than this.
pub const ARCHITECTURE_BYTES_LIMIT: usize = 20_000;

/// The most words in a cell of a Markdown table.
pub(super) const CELL_WORDS_MAX: usize = 30;

/// The README, the start pages and the guides must have fewer words than this together.
pub(super) const GUIDE_WORDS_LIMIT: usize = 25_000;

/// Macros that no committed code calls, and what to do instead.
pub const BANNED_MACROS: &[(&str, &str)] = &[
    ("todo", "build it or leave it out"),
    ("unimplemented", "build it or return a typed error"),
    ("dbg", "remove it, or log through tracing"),
];

/// Where Rust code may say "region", as the wire format's word for a range or as a group of zones. Everywhere
/// else only the name of a wire message (`metapb.Region…`) may be written.
pub const REGION_ALLOWED: &[(&str, &str)] = &[
    ("crates/proto/", "generated from and converting the wire format"),
    ("crates/rpc/src/", "converts errors to and from the wire format"),
    ("crates/auth/src/rules.rs", "names the wire format's methods"),
    ("crates/server/src/api/privileged.rs", "names the wire format's methods"),
    ("crates/server/src/api/pd_http/", "implements PD's HTTP API"),
    ("crates/kv/src/", "implements the wire format's key-value service"),
    ("crates/pd/src/api/", "implements the wire format's placement service"),
    ("crates/client/src/", "speaks the wire format to nodes"),
    ("crates/embedded/src/connector.rs", "speaks the wire format to nodes in the same process"),
    ("crates/sim/src/client_go", "models a foreign client that speaks the wire format"),
    ("crates/server/src/tests/", "speaks the wire format to a node"),
    ("benches/src/placement.rs", "implements the client's placement channel"),
    ("tests/", "drives nodes through foreign clients that use the wire format's words"),
    ("crates/backup/src/storage/", "names S3's own regions"),
    ("crates/cli/src/args/backup.rs", "names S3's own regions"),
    ("crates/placement/", "means a group of zones"),
    ("crates/cli/src/args/rule.rs", "means a group of zones"),
    ("crates/cli/src/args/start.rs", "means a group of zones"),
    ("crates/sim/src/cluster/tests", "means a group of zones"),
    ("examples/sdk/src/bin/latency.rs", "means a group of zones"),
    ("crates/xtask/", "states this rule"),
];

/// Test code that may sleep: only test clocks, and loops that poll a condition.
pub const SLEEP_ALLOWED: &[(&str, &str)] = &[
    ("tests/src/poll.rs", "the one loop that waits, with a deadline, for a condition to hold"),
    ("crates/workload/src/drive/tests.rs", "the test clock"),
    ("crates/client/src/tests/", "the test clock"),
    ("crates/kv/src/tests/stages.rs", "the sleep is the delay that a request must report"),
    ("crates/sim/src/cluster/tests", "the loops that retry, in simulated time"),
    ("benches/", "the benchmarks' clock"),
];

/// Whether a row of `exceptions` covers `path`.
pub fn covers(exceptions: &[(&str, &str)], path: &str) -> bool {
    exceptions.iter().any(|(prefix, _)| path.starts_with(prefix))
}

/// Whether `path` is of a text format whose white space is checked. Lock files and recorded test
/// data are not checked, because tools write them.
pub fn is_text(path: &str) -> bool {
    const EXTENSIONS: &[&str] = &[
        "rs",
        "toml",
        "md",
        "proto",
        "sh",
        "yml",
        "yaml",
        "env",
        "service",
        "html",
        "css",
        "js",
        "mjs",
        "ts",
        "tsx",
        "json",
        "dockerignore",
        "gitignore",
    ];
    const NAMES: &[&str] = &["Makefile", "Dockerfile", "LICENSE", "run"];
    let name = path.rsplit('/').next().unwrap_or(path);
    let extension = name.rsplit_once('.').map(|(_, extension)| extension);
    NAMES.contains(&name) || extension.is_some_and(|e| EXTENSIONS.contains(&e))
}
