//! Probes the machine's capabilities. Each is tested for real, on a small resource that is then removed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, bail, ensure};

use crate::kind::{Capability, Kind};
use crate::system::disk::Disk;
use crate::system::network::Network;
use crate::system::nft::Rule;
use crate::system::stop::Stop;
use crate::system::throttle::Throttle;
use crate::system::{clock, eio, shell};

const PROBE_MIB: u32 = 16;

/// The result of each probe.
#[derive(Clone, Debug, Default)]
pub(crate) struct Capabilities(BTreeMap<Capability, Result<(), String>>);

impl Capabilities {
    /// Probes the capabilities that `kinds` require. `directory` must exist.
    pub(crate) fn probe(kinds: &[Kind], directory: &Path) -> Self {
        let needs: BTreeSet<Capability> =
            kinds.iter().flat_map(|kind| kind.needs()).copied().collect();
        Self(needs.into_iter().map(|need| (need, tried(need, directory))).collect())
    }

    /// Whether `need` was probed and is available.
    pub(crate) fn has(&self, need: Capability) -> bool {
        matches!(self.0.get(&need), Some(Ok(())))
    }

    /// Whether a kind is supported, or why not.
    pub(crate) fn of(&self, kind: Kind) -> Result<(), String> {
        let answers = kind.needs().iter().map(|need| self.0.get(need).cloned().unwrap_or(Ok(())));
        answers.collect()
    }
}

fn tried(need: Capability, directory: &Path) -> Result<(), String> {
    let answer = match need {
        Capability::Network => network(),
        Capability::Disk => disk(directory),
        Capability::PowerCut => power_cut(directory),
        Capability::Throttle => throttle(directory),
        Capability::Clock => clock::probe(directory),
        Capability::Eio => eio::probe(directory),
    };
    answer.map_err(|error| format!("{error:#}").lines().collect::<Vec<_>>().join(" "))
}

fn root() -> anyhow::Result<()> {
    ensure!(shell::run("id -u")?.trim() == "0", "requires root");
    Ok(())
}

fn network() -> anyhow::Result<()> {
    root()?;
    shell::require(&[("ip", "iproute2"), ("nft", "nftables"), ("nsenter", "util-linux")])?;
    let network = Network::new(1).context("network namespaces")?;
    let others = vec!["192.0.2.1".to_owned()];
    for rule in [Rule::Partition(others.clone()), Rule::Lossy(30, others), Rule::Isolate] {
        network.set(0, &rule).context("nft rules")?;
    }
    network.heal(0)
}

fn disk(directory: &Path) -> anyhow::Result<()> {
    root()?;
    shell::require(&[
        ("mkfs.ext4", "e2fsprogs"),
        ("losetup", "mount"),
        ("fallocate", "util-linux"),
    ])?;
    let disk = Disk::new(directory, "probe", PROBE_MIB)?;
    disk.fill(0)?;
    let full = std::fs::write(disk.path().join("more"), [1; 1 << 20]).is_err();
    disk.free()?;
    ensure!(full, "a full file system still accepts writes");
    Ok(())
}

fn power_cut(directory: &Path) -> anyhow::Result<()> {
    root()?;
    shell::require(&[("xfs_io", "xfsprogs")])?;
    let disk = Disk::new(directory, "probe", PROBE_MIB)?;
    let (synced, lost) = (disk.path().join("synced"), disk.path().join("lost"));
    std::fs::write(&synced, "x")?;
    std::fs::File::open(disk.path())?.sync_all()?;
    std::fs::File::open(&synced)?.sync_all()?;
    std::fs::write(&lost, "x")?;
    disk.cut()?;
    disk.remount(&Stop::default())?;
    let holds = |path| std::fs::read(path).is_ok_and(|bytes| bytes == b"x");
    match (holds(&synced), holds(&lost)) {
        (true, false) => Ok(()),
        (false, _) => bail!("the simulated power cut lost synced data"),
        (_, true) => bail!("the simulated power cut kept unsynced data"),
    }
}

fn throttle(directory: &Path) -> anyhow::Result<()> {
    root()?;
    let disk = Disk::new(directory, "probe", PROBE_MIB)?;
    Throttle::disk(&disk.number()?).map(|_| ())
}
