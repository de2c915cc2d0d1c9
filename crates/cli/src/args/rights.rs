//! The arguments of `user` and `role`. No argument has the id `user`, which belongs to the global option.

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use cribwork_types::namespace::Name;

use crate::args::{Consent, parse};

pub(super) const USER_HELP: &str = "\
A user's name is the common name of its certificates; see `cribwork cert user`. root is built in
and has all rights. anonymous stands for clients without a certificate, and needs no `create`.
Rights and quotas are enforced after `cribwork config set auth on`. The option --user selects the
user who runs the command. A change returns once every node enforces it.

Examples:
  cribwork user create alice
  cribwork user grant alice app
  cribwork user passwd alice
  cribwork user quota alice --rate 5000 --connections 16";

pub(super) const ROLE_HELP: &str = "\
A key is text, a tuple, or 0x followed by hexadecimal digits. A user has the rights of all its roles.

Examples:
  cribwork role create app
  cribwork role grant app write --space txn --prefix app/
  cribwork role grant app read --space raw --start a --end m
  cribwork role grant app write --space etcd --namespace default --prefix app/
  cribwork role grant app monitor";

const QUOTA_HELP: &str = "\
Each node enforces the limits separately. A limit that you omit keeps its current value.";

/// Subcommands of `user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user without roles; no error if it exists
    Create {
        /// The user's name
        name: String,
    },
    /// Delete a user, and close its connections
    Delete {
        /// The user's name
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Set a user's password for the console and the etcd ports; prompts for it, or reads stdin
    Passwd {
        /// The user's name
        name: String,
        /// Remove the password
        #[arg(long)]
        delete: bool,
    },
    /// Give a role to a user
    Grant {
        /// The user's name
        name: String,
        /// The role's name
        role: String,
    },
    /// Take a role from a user
    Revoke {
        /// The user's name
        name: String,
        /// The role's name
        role: String,
    },
    /// Limit a user's load or connections on each node
    #[command(after_help = QUOTA_HELP)]
    Quota {
        /// The user's name
        name: String,
        /// Requests per second, where every 4 KiB of data counts as one more request; 0 removes the
        /// limit
        #[arg(long, value_name = "N")]
        rate: Option<u64>,
        /// Open connections; 0 removes the limit
        #[arg(long, value_name = "N")]
        connections: Option<u32>,
    },
    /// List the users with their roles and quotas
    List,
}

/// Subcommands of `role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Create a role without rights; no error if it exists
    Create {
        /// The role's name
        role: String,
    },
    /// Delete a role, and take it from its users
    Delete {
        /// The role's name
        role: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Give a right to a role
    Grant(RoleRight),
    /// Take a right from a role
    Revoke(RoleRight),
    /// List the roles with their rights
    List,
}

#[derive(Debug, Args)]
pub(crate) struct RoleRight {
    /// The role's name
    pub(crate) role: String,
    /// The right; read and write also need --space, and --prefix or --start and --end
    #[arg(value_enum)]
    pub(crate) right: RightName,
    /// The kind of keys
    #[arg(long, value_enum)]
    pub(crate) space: Option<SpaceName>,
    /// With --space etcd: the namespace of the keys. Without it, keys are written as NAMESPACE/KEY
    #[arg(long, value_name = "NAME", requires = "space")]
    pub(crate) namespace: Option<Name>,
    /// The keys that start with this; "" means all keys
    #[arg(long, value_parser = parse::bound, conflicts_with_all = ["start", "end"])]
    pub(crate) prefix: Option<Bytes>,
    /// The keys from this one on; "" is unbounded
    #[arg(long, value_parser = parse::bound, value_name = "KEY")]
    pub(crate) start: Option<Bytes>,
    /// The keys up to, but not including, this one; "" is unbounded
    #[arg(long, value_parser = parse::bound, value_name = "KEY")]
    pub(crate) end: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RightName {
    /// Read keys
    Read,
    /// Read and write keys
    Write,
    /// Read the cluster's state, settings and metrics
    Monitor,
    /// Hold back garbage collection, as backups and cursors do
    Hold,
    /// Split, merge and move ranges; includes monitor
    Operate,
    /// Change settings, nodes, users and roles; includes monitor, hold and operate, but no right on
    /// keys
    Admin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SpaceName {
    /// The keys of `cribwork kv` and of raw clients
    #[value(alias = "kv")]
    Raw,
    /// The keys of `cribwork txn` and of transactional clients
    Txn,
    /// The keys of etcd's clients; see --namespace
    Etcd,
    /// The keys of all keyspaces; for one of them, use raw or txn with --keyspace
    Keyspace,
}
