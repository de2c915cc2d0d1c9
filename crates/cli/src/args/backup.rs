//! The arguments of `backup` and `restore`.

use std::num::{NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use cribwork_backup::RestorePoint;
use cribwork_types::namespace::Name;

use crate::args::{AllowEmpty, Consent, parse, path, time};

pub(super) const BACKUP_HELP: &str = "\
A URL holds a chain of backups of one cluster. It is a directory on this machine, or one of these, with its variables:
  s3://BUCKET/PREFIX     AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION
  gs://BUCKET/PREFIX     GOOGLE_APPLICATION_CREDENTIALS
  az://CONTAINER/PREFIX  AZURE_STORAGE_ACCOUNT, and AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN

With --recipient, backups are encrypted, and only `verify` and `restore` use the private key.

Examples:
  cribwork backup create /backups/main
  cribwork backup create s3://backups/main --rate-limit 20MiB
  cribwork backup create /backups/secret --recipient $(cribwork backup keygen backup.key)
  cribwork backup follow /backups/main --full-every 1d
  cribwork backup verify /backups/main
  cribwork backup prune /backups/main --keep 7
  cribwork restore /backups/main";

const CREATE_HELP: &str = "\
The first backup is a full one: a consistent snapshot of the transactional keys. Later ones are
increments, which hold every change since the previous backup. `cribwork backup list` shows the
times that can be restored. Raw keys have no snapshot. Each backup copies all of them, and that
copy is consistent only if no client writes them meanwhile.

Without --prefix and --span, a backup also holds the etcd namespaces, users, roles, passwords,
revoked certificates and cluster settings. It omits those that your user may not read, and prints
what it has omitted.

If a backup is interrupted, run the same command again within an hour to resume it.

A backup leaves a cursor in the cluster, which keeps the history that the next increment needs.
The cursor holds back garbage collection in the whole cluster, for up to --max-lag. For a single
backup, pass --no-cursor. --timeout applies to each request to the cluster.";

const FOLLOW_HELP: &str = "\
Takes a full backup whenever one is needed, and otherwise increments of the transactional keys and of the etcd
namespaces. Only full backups have raw keys; `cribwork backup create` may run at the same time to copy them. While
nothing changes, it writes an increment every five minutes. It waits for an unavailable cluster, and continues the chain
when it is started again. On SIGINT or SIGTERM it writes a last increment.";

const VERIFY_HELP: &str = "\
Reads every file, and checks its hash and the order and bounds of its keys. It needs no cluster,
unless you pass --against. For an encrypted backup it checks only the hashes, unless you pass
--identity.";

const PRUNE_HELP: &str = "\
If you pass both --keep and --older-than, a backup is deleted only if both allow it. The newest
backup always stays, and so does every backup that a remaining increment depends on. The command
also deletes the files of interrupted backups that are more than a day old. Without either flag,
it deletes only those. It needs no cluster.";

pub(super) const RESTORE_HELP: &str = "\
The cluster may have any number of nodes, and must have no keys in the restored spans. Keep applications away until the
command has succeeded: a restore is not atomic. If it is interrupted, run the same command again to resume it. It
reports success only after it has read everything back and compared it with the backup. --timeout applies to each
request to the cluster.

Without --prefix and --span, it also restores the etcd namespaces, which must be empty unless you
pass --replace. Each continues at a much higher revision, so that its clients list their keys
again. If the target is not the cluster that was backed up, the command first restores the users,
roles, passwords, revoked certificates and settings. It refuses to restore if the target would
expose the data to clients that the source did not allow to read it.

Examples:
  cribwork restore /backups/main
  cribwork restore /backups/secret --identity backup.key --dry-run
  cribwork restore s3://backups/main --to 462872921866502146 --prefix user/
  cribwork restore /backups/main --to 2030-01-31T12:00:00Z
  cribwork restore /backups/main --namespace default --revision 4711 --as before";

const URL: &str = "A directory, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";

/// Subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Back up a running cluster; the first backup is full, and later ones are increments
    #[command(after_help = CREATE_HELP)]
    Create {
        #[arg(value_parser = path::location, help = URL)]
        url: String,
        /// Take a full backup, after an increment that keeps the chain free of gaps
        #[arg(long)]
        full: bool,
        /// Take a full backup if the newest one is this old, such as 7d, so that `prune` can delete older ones
        #[arg(long, value_name = "AGE", value_parser = positive, conflicts_with_all = ["full", "no_cursor"])]
        full_every: Option<Duration>,
        /// Take a full backup and leave no cursor, so that nothing holds back garbage collection afterwards
        #[arg(long, conflicts_with = "max_lag")]
        no_cursor: bool,
        #[command(flatten)]
        source: BackupSource,
        #[command(flatten)]
        s3: S3,
    },
    /// Back up continuously, until stopped
    #[command(after_help = FOLLOW_HELP)]
    Follow {
        #[arg(value_parser = path::location, help = URL)]
        url: String,
        /// Write an increment this often while keys change
        #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = positive)]
        interval: Duration,
        /// Take a full backup whenever the newest one is this old, such as 1d
        #[arg(long, value_name = "AGE", value_parser = positive)]
        full_every: Option<Duration>,
        #[command(flatten)]
        source: BackupSource,
        #[command(flatten)]
        s3: S3,
    },
    /// List the backups, oldest first, and the times that can be restored
    List {
        #[arg(value_parser = path::location, help = URL)]
        url: String,
        #[command(flatten)]
        identity: Identity,
        #[command(flatten)]
        s3: S3,
    },
    /// Check that the backups are complete and undamaged
    #[command(after_help = VERIFY_HELP)]
    Verify {
        #[arg(value_parser = path::location, help = URL)]
        url: String,
        /// Check only the backups that a restore to this time or timestamp needs
        #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::restore_point)]
        at: Option<RestorePoint>,
        /// Also compare the transactional keys and etcd namespaces at that time, or of the newest backup, with the source
        /// cluster, which must still have that snapshot
        #[arg(long)]
        against: bool,
        #[command(flatten)]
        identity: Identity,
        #[command(flatten)]
        temp_dir: TempDir,
        #[command(flatten)]
        s3: S3,
    },
    /// Delete old backups
    #[command(after_help = PRUNE_HELP)]
    Prune {
        #[arg(value_parser = path::location, help = URL)]
        url: String,
        /// Keep this many of the newest backups, full or incremental
        #[arg(long, value_name = "COUNT")]
        keep: Option<NonZeroUsize>,
        /// Delete only backups that are older than this, such as 30d
        #[arg(long, value_name = "AGE", value_parser = parse::duration)]
        older_than: Option<Duration>,
        #[command(flatten)]
        consent: Consent,
        #[command(flatten)]
        s3: S3,
    },
    /// Remove a location from the console's list of backups; this deletes no file and no cursor
    Forget {
        #[arg(value_parser = path::location, help = URL)]
        url: String,
    },
    /// Write a new private key for encrypted backups to a file, and print its public key
    Keygen {
        /// The file to create; keep it away from the cluster and the backups
        file: PathBuf,
        /// Make a key that also resists quantum computers; the `age` command reads it from version 1.3 on
        #[arg(long)]
        post_quantum: bool,
    },
}

/// What a restore does with one kind of the cluster's records.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum RecordChoice {
    /// Restore them only when all keys are restored into a different cluster, and overwrite nothing
    Auto,
    /// Replace those of the cluster with those of the backup
    Replace,
    /// Leave those of the cluster unchanged
    Keep,
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The global `--keyspace`, which names one in the backup.
    #[arg(skip)]
    pub(crate) of_keyspace: Option<String>,
    #[arg(value_parser = path::location, help = URL, required_unless_present = "cancel")]
    pub(crate) url: Option<String>,
    /// Restore the state at this time or timestamp; `backup list` shows the times that can be
    /// restored [default: the newest]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::restore_point)]
    pub(crate) to: Option<RestorePoint>,
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// Restore only this etcd namespace
    #[arg(long, value_name = "NAME", conflicts_with_all = ["prefix", "span", "cancel"])]
    pub(crate) namespace: Option<Name>,
    /// Restore the namespace under this name
    #[arg(long = "as", value_name = "NAME", requires = "namespace")]
    pub(crate) target: Option<Name>,
    /// Restore this revision of the namespace; for one before the newest full backup, also pass --to
    #[arg(long, requires = "namespace", value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) revision: Option<i64>,
    /// Write at most this many bytes of keys and values per second, such as 20MiB
    #[arg(long, value_name = "SIZE", value_parser = parse::rate)]
    pub(crate) rate_limit: Option<NonZeroU64>,
    /// First delete what the etcd namespaces hold; raw and transactional keys are never deleted
    #[arg(long, conflicts_with_all = ["prefix", "span", "cancel"])]
    pub(crate) replace: bool,
    /// How to restore users, roles, passwords, revoked certificates, and the settings auth and tls
    #[arg(long, value_name = "CHOICE", default_value = "auto", conflicts_with = "cancel")]
    pub(crate) security: RecordChoice,
    /// How to restore the other cluster settings
    #[arg(long, value_name = "CHOICE", default_value = "auto", conflicts_with = "cancel")]
    pub(crate) settings: RecordChoice,
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) allow_empty: AllowEmpty,
    #[command(flatten)]
    pub(crate) identity: Identity,
    /// Cancel an unfinished restore. Partly restored etcd namespaces are emptied, and all other
    /// restored keys stay
    #[arg(long, conflicts_with_all = ["url", "to", "prefix", "span", "rate_limit"])]
    pub(crate) cancel: bool,
    #[command(flatten)]
    pub(crate) temp_dir: TempDir,
    #[command(flatten)]
    pub(crate) s3: S3,
}

// What `create` and `follow` read, and how.
#[derive(Debug, Args)]
pub(crate) struct BackupSource {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// Read at most this many bytes of keys and values per second, such as 20MiB
    #[arg(long, value_name = "SIZE", value_parser = parse::rate)]
    pub(crate) rate_limit: Option<NonZeroU64>,
    /// How long the chain's cursor holds back garbage collection for the next increment [default: as before, or 24h]
    #[arg(long, value_name = "DURATION", value_parser = positive)]
    pub(crate) max_lag: Option<Duration>,
    /// Encrypt to this public key, as printed by `backup keygen` or `age-keygen`; may be repeated
    #[arg(long, value_name = "KEY")]
    pub(crate) recipient: Vec<String>,
    /// Encrypt to the public keys in this file, one per line; may be repeated
    #[arg(long, value_name = "FILE")]
    pub(crate) recipients_file: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Identity {
    /// Decrypt with the private keys in this file; may be repeated
    #[arg(long = "identity", value_name = "FILE")]
    pub(crate) identity_files: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct TempDir {
    /// Merge increments in this directory, which needs room for twice their size [default: TMPDIR, or /tmp]
    #[arg(long, value_name = "PATH")]
    pub(crate) temp_dir: Option<PathBuf>,
}

// Selects raw and transactional keys alike.
#[derive(Debug, Args)]
pub(crate) struct Keys {
    /// Only keys with this prefix: text, a tuple, or 0x followed by hexadecimal digits; may be repeated
    #[arg(long, value_parser = parse::key)]
    pub(crate) prefix: Vec<Bytes>,
    /// Only keys from START up to, but not including, END; "" is unbounded; may be repeated
    #[arg(long, num_args = 2, value_names = ["START", "END"], value_parser = parse::bound)]
    pub(crate) span: Vec<Bytes>,
}

#[derive(Debug, Args)]
pub(crate) struct S3 {
    /// URL of an S3-compatible server [default: AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(long, value_name = "URL")]
    pub(crate) s3_endpoint: Option<String>,
    /// If no keys are set, get credentials for S3, GCS or Azure from the metadata service, the container or a web identity
    #[arg(long, visible_alias = "instance-credentials")]
    pub(crate) s3_instance_credentials: bool,
    /// How long to retry a request to an object store after it has failed [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) retry_time: Option<Duration>,
}

fn positive(text: &str) -> Result<Duration, String> {
    Some(parse::duration(text)?).filter(|it| !it.is_zero()).ok_or("must be above zero".to_owned())
}
