//! `backup keygen`, and the options that name keys.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use cribwork_backup::{Keys, NewKey};
use serde::Serialize;

use crate::args::{BackupSource, Format, Identity};
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{line, note, print_fields};

/// The limit of a file with keys.
const FILE_BYTES_MAX: u64 = 1 << 20;
const HINT: &str = "`cribwork backup keygen FILE` writes a private key for --identity, and prints its public key for --recipient";

fn invalid(option: &str, why: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("{option}: {why}"), HINT)
}

/// Reads a file as UTF-8, or as the UTF-16 that PowerShell's `>` writes.
fn read(option: &str, path: &Path) -> Result<String, Failure> {
    // The message must not repeat a key that was given in place of its file.
    if path.to_string_lossy().starts_with("AGE-SECRET-KEY-") {
        return Err(invalid(option, "it takes a file, and not the key itself"));
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read.map_err(|error| invalid(option, format!("cannot read {path:?}: {error}")))? as u64 {
        0..=FILE_BYTES_MAX => {}
        _ => return Err(invalid(option, format!("{path:?} is too large for a file of keys"))),
    }
    Ok(match bytes.strip_prefix(b"\xff\xfe") {
        Some(wide) => {
            let units = wide.as_chunks().0.iter().copied().map(u16::from_le_bytes);
            String::from_utf16_lossy(&units.collect::<Vec<_>>())
        }
        None => String::from_utf8_lossy(&bytes).into_owned(),
    })
}

pub(super) fn recipients(source: &BackupSource) -> Result<Keys, Failure> {
    let mut keys = Keys::default();
    for text in &source.recipient {
        keys.add_recipients(text).map_err(|why| invalid("--recipient", why))?;
    }
    for path in &source.recipients_file {
        let text = read("--recipients-file", path)?;
        keys.add_recipients(&text).map_err(|why| invalid(&format!("{path:?}"), why))?;
    }
    Ok(keys)
}

pub(super) fn identities(identity: &Identity) -> Result<Keys, Failure> {
    let mut keys = Keys::default();
    for path in &identity.identity_files {
        let text = read("--identity", path)?;
        keys.add_identities(&text).map_err(|why| invalid(&format!("{path:?}"), why))?;
    }
    Ok(keys)
}

pub(super) fn keygen(context: &Context, path: &Path, post_quantum: bool) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Generated {
        recipient: String,
    }
    let NewKey { identity, recipient } = NewKey::generate(post_quantum);
    write_private(path, &format!("# public key: {recipient}\n{identity}\n")).map_err(|error| {
        match error.kind() {
            io::ErrorKind::AlreadyExists => Failure::usage(
                format!("{path:?} exists, and backups may need the key in it"),
                "choose another file",
            ),
            _ => Failure::system(&format!("cannot write {path:?}"), &error),
        }
    })?;
    note(
        &context.global,
        "backups cannot be restored without this file; keep a copy in a safe place",
    );
    match context.global.output {
        Format::Json => print_fields(Format::Json, &Generated { recipient }),
        Format::Table => line(recipient.as_bytes()),
    }
}

/// The key must be on the disk before any backup is encrypted to it.
fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    let path = std::path::absolute(path)?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}
