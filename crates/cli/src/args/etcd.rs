//! The arguments of `etcd`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use cribwork_transfer::etcd::SourceOptions;
use cribwork_types::namespace::Name;

use crate::args::{AllowEmpty, Consent};

pub(super) const ETCD_HELP: &str = "\
A namespace is a set of etcd keys with its own revisions and leases. These commands use the gRPC port at --endpoints.
To read and write a namespace's keys, point etcdctl at its etcd port.

Examples:
  cribwork etcd list
  cribwork etcd import snapshot.db
  cribwork etcd import --from http://10.0.0.1:2379,http://10.0.0.2:2379
  cribwork etcd delete test";

const DELETE_HELP: &str = "\
This cannot be undone, except from a backup. The namespace serves no etcd client until the command ends, and its watchers
are told to list their keys again. It is then empty, and continues above its last revision. If the command is
interrupted, run it again. --timeout applies to each request.

Example:
  cribwork etcd delete test";

const IMPORT_HELP: &str = "\
Stop the clients of the source first: later writes are not copied. The command reads all keys of etcd 3.4 or later at
one revision, and keeps their revisions, versions and leases. It opens the namespace at the next revision, reads
everything back, and compares it. Leases start again with their full time. History is not copied.

If the source had writes after the snapshot, pass --bump-revision with more than their number.
Otherwise their revisions are used again, and a watcher that resumes can miss changes.

An import from a file also copies the users and roles, but an import with --from does not. The
file is checked before the namespace changes, and its keys are sorted in TMPDIR.

Without --replace, the namespace must have no key and no lease. It serves no etcd client during the import. If the command
is interrupted, run it again: it resumes unless the source has compacted that revision. --timeout applies to each request.

Examples:
  cribwork etcd import snapshot.db
  cribwork etcd import nightly.db --replace --bump-revision 1000000000
  cribwork etcd import --from http://127.0.0.1:2379
  cribwork etcd import --namespace events --from https://10.0.0.1:2379 \\
      --from-cacert ca.crt --from-cert client.crt --from-key client.key
  cribwork etcd import --cancel";

const USERS_HELP: &str = "\
`etcdctl user`, `role` and `auth` manage these users. This command needs none of their passwords. With `auth` on, it
needs the right admin, and read on the namespace.

Examples:
  cribwork etcd users default
  cribwork etcd users default --disable-auth";

/// The arguments of `etcd users`.
#[derive(Debug, Args)]
pub(crate) struct EtcdUsers {
    /// The namespace
    pub(crate) namespace: Name,
    /// Make etcdctl manage the namespace's own users, although the cluster has users too
    #[arg(long, group = "action")]
    pub(crate) own: bool,
    /// Disable authentication and keep the users, for example to replace a lost password of root
    #[arg(long, group = "action")]
    pub(crate) disable_auth: bool,
    /// Delete all its users and roles, so that only the cluster's rights apply
    #[arg(long, group = "action")]
    pub(crate) delete: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
}

/// Subcommands of `etcd`.
#[derive(Debug, Subcommand)]
pub(crate) enum Etcd {
    /// List the namespaces that you may read, with their revisions and sizes
    List,
    /// Show or reset a namespace's own users
    #[command(after_help = USERS_HELP)]
    Users(EtcdUsers),
    /// Copy a snapshot file of etcd, or a running etcd, into a namespace
    #[command(after_help = IMPORT_HELP)]
    Import(EtcdImport),
    /// Delete all keys, leases, history and users of a namespace
    #[command(after_help = DELETE_HELP)]
    Delete {
        /// The namespace, as `etcd list` names it
        namespace: Name,
        #[command(flatten)]
        consent: Consent,
    },
}

#[derive(Debug, Args)]
pub(crate) struct EtcdImport {
    /// A file written by `etcdctl snapshot save`, or the db file of a stopped member
    #[arg(conflicts_with_all = ["from", "from_cacert", "from_cert", "from_key", "from_user"])]
    file: Option<PathBuf>,
    /// The namespace to import into
    #[arg(long, value_name = "NAME", default_value = Name::DEFAULT)]
    pub(crate) namespace: Name,
    #[command(flatten)]
    pub(crate) source: SourceOptions,
    /// Delete the namespace's keys, leases and history first
    #[arg(long, conflicts_with = "cancel")]
    pub(crate) replace: bool,
    /// Cancel the namespace's unfinished import or restore, and delete what it has loaded
    #[arg(long)]
    pub(crate) cancel: bool,
    /// Continue this many revisions above the source's, such as 1000000000, so that no revision is
    /// used twice; 0 states that the source had no later writes
    #[arg(long, value_name = "COUNT", conflicts_with = "cancel")]
    #[arg(value_parser = clap::value_parser!(i64).range(0..))]
    pub(crate) bump_revision: Option<i64>,
    /// Accepted as by etcdutl; an import always compacts the earlier revisions
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) allow_empty: AllowEmpty,
}

impl EtcdImport {
    /// How far above the source's revision the namespace opens.
    pub(crate) fn revision_step(&self) -> i64 {
        self.bump_revision.unwrap_or(0).max(1)
    }

    /// The file to import, which --from may name too.
    pub(crate) fn file(&self) -> Option<&Path> {
        match &self.source.from[..] {
            [from] if Path::new(from).is_file() => Some(Path::new(from)),
            _ => self.file.as_deref(),
        }
    }
}
