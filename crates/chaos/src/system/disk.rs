//! A separate file system for a node: ext4 in an image file, on a loop device.
//!
//! It can be shut down as if by a power cut: writes that have not reached the device are lost, and the next mount
//! recovers from the journal.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use crate::system::shell;
use crate::system::stop::Stop;

/// How long a file system may stay busy after its last process is gone.
const UNMOUNT_LIMIT: Duration = Duration::from_secs(10);
const PIECE_BYTES: usize = 64 * 1024;

/// A mounted image. Dropping it unmounts it and frees the loop device. The image and its data remain.
#[derive(Debug)]
pub(crate) struct Disk {
    device: String,
    mount: PathBuf,
}

impl Disk {
    /// Creates the image `NAME.img` in `directory` and mounts it at `NAME`.
    pub(crate) fn new(directory: &Path, name: &str, mib: u32) -> anyhow::Result<Self> {
        let image = directory.join(format!("{name}.img"));
        let mount = directory.join(name);
        std::fs::create_dir_all(&mount)?;
        let image = text(&image)?;
        // The image is sparse.
        shell::run(&format!("truncate -s {mib}M {image}"))?;
        shell::run(&format!("mkfs.ext4 -q -F -m 0 {image}"))?;
        let device = shell::run(&format!("losetup --find --show {image}"))?.trim().to_owned();
        let disk = Self { device, mount };
        disk.mount()?;
        Ok(disk)
    }

    /// Where it is mounted.
    pub(crate) fn path(&self) -> &Path {
        &self.mount
    }

    /// `MAJOR:MINOR` of its device.
    pub(crate) fn number(&self) -> anyhow::Result<String> {
        let name = self.device.trim_start_matches("/dev/");
        Ok(std::fs::read_to_string(format!("/sys/block/{name}/dev"))?.trim().to_owned())
    }

    fn mount(&self) -> anyhow::Result<()> {
        shell::run(&format!("mount {} {}", self.device, text(&self.mount)?)).map(|_| ())
    }

    /// Shuts the file system down without flushing its journal. All further calls fail, and no more writes reach the
    /// device.
    pub(crate) fn cut(&self) -> anyhow::Result<()> {
        shell::run_args(&["xfs_io", "-x", "-c", "shutdown", text(&self.mount)?], "").map(|_| ())
    }

    /// Remounts it after a cut, once no process uses it.
    pub(crate) fn remount(&self, stop: &Stop) -> anyhow::Result<()> {
        let mount = text(&self.mount)?;
        stop.wait("umount", UNMOUNT_LIMIT, || shell::run(&format!("umount {mount}")))?;
        self.mount()
    }

    fn filler(&self) -> PathBuf {
        self.mount.join("filler")
    }

    /// Fills the file system until `left_percent` of it is free.
    pub(crate) fn fill(&self, left_percent: u64) -> anyhow::Result<()> {
        let mount = text(&self.mount)?;
        let ask = |what| -> anyhow::Result<u64> {
            let message = shell::run(&format!("df --output={what} -B1 {mount}"))?;
            Ok(message.split_whitespace().last().context("df printed nothing")?.parse()?)
        };
        let free = ask("avail")?.saturating_sub(ask("size")? * left_percent / 100);
        let filler = self.filler();
        // Other processes write concurrently and metadata takes space, so this is inexact. If no space is to be left,
        // the second step takes the rest.
        let _ = shell::run(&format!("fallocate -l {free} {}", text(&filler)?));
        if left_percent > 0 {
            return Ok(());
        }
        let mut file = OpenOptions::new().append(true).create(true).open(&filler)?;
        while file.write_all(&[0; PIECE_BYTES]).is_ok() {}
        while file.write_all(&[0; 512]).is_ok() {}
        Ok(())
    }

    /// Frees the space that `fill` took.
    pub(crate) fn free(&self) -> anyhow::Result<()> {
        match std::fs::remove_file(self.filler()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Ok(mount) = text(&self.mount) {
            let stop = Stop::default();
            let unmounted =
                stop.wait("umount", UNMOUNT_LIMIT, || shell::run(&format!("umount {mount}")));
            if unmounted.is_err() {
                // Never mounted, or still busy: a lazy unmount completes when the last process exits.
                let _ = shell::run(&format!("umount --lazy {mount}"));
            }
        }
        let _ = shell::run(&format!("losetup --detach {}", self.device));
    }
}

/// The path as a command argument. It must have no spaces, because commands are split at them.
fn text(path: &Path) -> anyhow::Result<&str> {
    let text = path.to_str().filter(|text| !text.contains(char::is_whitespace));
    text.with_context(|| format!("{}: the path must not contain spaces", path.display()))
}
