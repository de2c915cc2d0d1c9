//! `debug bundle`: one archive with the cluster's state, for a bug report.
//!
//! - `redact`: turns responses into JSON without keys.
//! - `archive`: the file, which appears only when it is complete.
//! - `collect`: asks the placement driver and the nodes.

mod archive;
mod collect;
mod redact;

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use futures::{StreamExt, stream};
use serde::Serialize;
use serde_json::json;

use self::archive::Archive;
use self::collect::{Collector, Missing, Section};
use super::inspect;
use crate::args::{DebugCommand, Format};
use crate::context::signals::Signals;
use crate::context::{Context, preflight};
use crate::output::failure::Failure;
use crate::output::{escaped, json_file, line, print_fields, warn};

/// Nodes that are asked at once. Their responses are held in memory.
const NODES_AT_ONCE: usize = 8;

#[derive(Serialize)]
struct Written {
    path: String,
    bytes: u64,
    missing: Vec<Missing>,
}

pub(crate) async fn debug(context: &Context, command: DebugCommand) -> Result<(), Failure> {
    let DebugCommand::Bundle { file } = command;
    let now = Duration::from_millis(context.runtime.wall_ms());
    let created = humantime::format_rfc3339_seconds(UNIX_EPOCH + now).to_string();
    let path = file.unwrap_or_else(|| {
        PathBuf::from(format!("cribwork-debug-{}.tar.gz", created.replace(['-', ':'], "")))
    });
    // A signal must not end the process before the temporary file is removed.
    let mut signals = Signals::take()?;
    let archive = Archive::create(&path, now.as_secs())?;
    tokio::select! {
        outcome = preflight::run_with_preflight(context, bundle(context, archive, &path, &created)) => outcome,
        () = signals.next() => {
            Err(Failure::new("CW-CLI-INTERRUPTED", "interrupted", "no bundle was written"))
        }
    }
}

async fn bundle(
    context: &Context,
    mut archive: Archive,
    path: &Path,
    created: &str,
) -> Result<(), Failure> {
    let (survey, status) = inspect::survey(context).await?;
    archive.add("status.json", &json_file(&status))?;
    let collector = Collector::new(context, &survey);
    let mut missing = Vec::new();
    let mut add = |section: Section| -> Result<(), Failure> {
        missing.extend(section.missing);
        section.files.iter().try_for_each(|(name, text)| archive.add(name, text))
    };
    let (cluster, problems) = collector.cluster().await;
    add(cluster)?;
    let mut nodes = stream::iter(collector.nodes())
        .map(|node| collector.node(node, &problems))
        .buffered(NODES_AT_ONCE);
    while let Some(section) = nodes.next().await {
        add(section)?;
    }
    let manifest =
        json!({ "version": env!("CARGO_PKG_VERSION"), "created": created, "missing": missing });
    archive.add("manifest.json", &json_file(&manifest))?;
    let written = Written { path: path.display().to_string(), bytes: archive.finish()?, missing };
    if context.global.output == Format::Json {
        return print_fields(Format::Json, &written);
    }
    for Missing { part, reason, .. } in &written.missing {
        warn(&context.global, &format!("the bundle lacks {part}: {reason}"));
    }
    line(format!("wrote {} ({} bytes)", escaped(&written.path), written.bytes).as_bytes())
}
