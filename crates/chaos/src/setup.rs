//! What every command that starts nodes shares: the capability check and the output directory.

use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::args::{Common, Size};
use crate::cluster::{ClusterSpec, Extras, default_binary};
use crate::kind::Kind;
use crate::nemesis::unix_ms;
use crate::report::Skipped;
use crate::system::probe::Capabilities;

/// Probes what `kinds` require, and prints the unsupported ones. Returns the supported and the skipped kinds.
pub(crate) fn probe_kinds(
    kinds: &[Kind],
    directory: &Path,
) -> (Capabilities, Vec<Kind>, Vec<Skipped>) {
    let capabilities = Capabilities::probe(kinds, directory);
    let (mut left, mut skipped) = (Vec::new(), Vec::new());
    for kind in kinds {
        match capabilities.of(*kind) {
            Ok(()) => left.push(*kind),
            Err(reason) => {
                eprintln!("SKIP {}: {reason}", kind.name());
                skipped.push(Skipped { kind: *kind, reason });
            }
        }
    }
    (capabilities, left, skipped)
}

/// Creates the run's directory with `data` in it. Returns it, and the cluster's parameters.
pub(crate) fn spec(common: &Common, size: Size) -> anyhow::Result<(PathBuf, ClusterSpec)> {
    let binary = common.binary.clone().map_or_else(default_binary, Ok)?;
    let binary = binary.canonicalize().with_context(|| format!("{}", binary.display()))?;
    let name = format!("cribwork-chaos-{}", unix_ms() as u64 / 1000);
    let out = common.out.clone().unwrap_or_else(|| std::env::temp_dir().join(name));
    std::fs::create_dir(&out).with_context(|| format!("cannot create {}", out.display()))?;
    let out = out.canonicalize()?;
    let directory = out.join("data");
    std::fs::create_dir(&directory)?;
    let (nodes, ranges, port) = (size.nodes as usize, size.ranges, usize::from(common.port));
    let extras = Extras { encrypt: common.encrypt, ..Extras::default() };
    Ok((out, ClusterSpec { binary, directory, nodes, ranges, port, extras }))
}

/// Moves the nodes' logs out of the data directory.
pub(crate) fn keep_logs(data: &Path, out: &Path) {
    let Ok(entries) = std::fs::read_dir(data) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|ending| ending == "err") {
            // A log that cannot be moved stays where it is, with the data.
            let _ = std::fs::rename(&path, out.join(entry.file_name()));
        }
    }
}
