//! A failing disk: a C library, compiled at run time and preloaded into nodes. While a control file exists, `fsync`,
//! `fdatasync` and writes fail with EIO.

use std::path::{Path, PathBuf};

use anyhow::bail;

use crate::system::shell;

const SOURCE: &str = include_str!("../../shim/failing_disk.c");

/// Compiles the library into `directory`.
pub(crate) fn compile(directory: &Path) -> anyhow::Result<PathBuf> {
    shell::compile_library(directory, "failing_disk", SOURCE)
}

/// The control file of one node's disk.
#[derive(Debug)]
pub(crate) struct FailingDisk {
    file: PathBuf,
}

impl FailingDisk {
    /// A disk that works.
    pub(crate) fn new(file: PathBuf) -> Self {
        Self { file }
    }

    /// The environment variable that the library needs.
    pub(crate) fn environment(&self) -> (&'static str, String) {
        ("CRIBWORK_CHAOS_EIO", self.file.display().to_string())
    }

    /// From now on syncs fail, and writes too unless `only_sync`.
    pub(crate) fn fail(&self, only_sync: bool) -> anyhow::Result<()> {
        Ok(std::fs::write(&self.file, if only_sync { "s" } else { "a" })?)
    }

    /// From now on syncs report success but do nothing.
    pub(crate) fn lie(&self) -> anyhow::Result<()> {
        Ok(std::fs::write(&self.file, "l")?)
    }

    /// Ends the fault.
    pub(crate) fn heal(&self) -> anyhow::Result<()> {
        match std::fs::remove_file(&self.file) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Checks that the library works, using `sync`.
pub(crate) fn probe(directory: &Path) -> anyhow::Result<()> {
    let library = compile(directory)?;
    let failing = FailingDisk::new(directory.join("eio"));
    let target = directory.join("synced");
    std::fs::write(&target, "x")?;
    let synced = |fails: bool| -> anyhow::Result<bool> {
        if fails {
            failing.fail(true)?;
        }
        let mut sync = std::process::Command::new("sync");
        sync.arg(&target).env("LD_PRELOAD", &library).envs([failing.environment()]);
        Ok(sync.output()?.status.success())
    };
    match (synced(false)?, synced(true)?) {
        (true, false) => Ok(()),
        _ => bail!("the preloaded library has no effect on `sync`"),
    }
}
