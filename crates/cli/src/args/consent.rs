//! The confirmation flags of commands that make bulk or irreversible changes to data.

use clap::Args;

// `context::consent` applies these.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct Consent {
    /// Print what the command would do, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask before deleting or replacing data
    #[arg(long)]
    pub(crate) yes: bool,
}

// For a command that replaces data with that of a source. `--yes` is not enough, because scripts pass it every time.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct AllowEmpty {
    /// Replace existing data even if the source is empty
    #[arg(long)]
    pub(crate) allow_empty: bool,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Command, CommandFactory};

    use crate::args::Cli;

    /// The commands that ask. `tests/clients/data/test_consent.py` runs each of them on a terminal.
    const DESTRUCTIVE: &str = "backup prune, etcd delete, etcd import, etcd users, feed delete-cursor, \
        feed follow, keyspace delete, kv delete, kv import, restore, role delete, store recover, tikv export, \
        tikv import, txn abort, txn delete, txn import, user delete";
    /// Commands that change nothing, or only add something.
    const HARMLESS: &str = "backup create, backup follow, backup keygen, backup list, backup verify, can-stop, \
        cert check, cert init, cert list, completion, config get, console, debug bundle, demo, dev, etcd list, \
        explain range, explain store, feed cursors, feed status, health, init, keyspace create, keyspace list, \
        kv get, kv locate, kv scan, kv ttl, node-config, nodes, range, ranges, role create, role list, rule list, \
        start, status, store compare, store show, timestamp, top, txn get, txn locate, txn scan, txn show, \
        txn wait, user create, user list, verify, version, whoami, workload check";
    /// Commands that move data, and lose none.
    const MOVING: &str =
        "decommission, drain, merge, move-replica, rotate-key, scatter, split, transfer-leader";
    /// Commands that change only the keys, the record or the files that their arguments name.
    const NAMED: &str = "backup forget, cert node, cert revoke, cert user, config reset, config set, kv cas, \
        kv export, kv put, man, role grant, role revoke, rule delete, rule set, txn apply, txn export, txn put, \
        txn append, user grant, user passwd, user quota, user revoke";
    /// Commands that write only under a prefix of their own.
    const WORKLOADS: &str = "workload append, workload bank, workload feed, workload kv, workload register, \
        workload skew, workload ycsb";
    /// A flag with such a word makes a command destructive.
    const DESTRUCTIVE_WORDS: [&str; 8] =
        ["cancel", "delete", "force", "overwrite", "prune", "replace", "reset", "yes"];

    /// Each command that has no subcommands, with its flags.
    fn leaves(path: &str, command: &Command) -> Vec<(String, BTreeSet<String>)> {
        if !command.has_subcommands() {
            let flags = command.get_arguments().filter_map(|it| Some(it.get_long()?.to_owned()));
            return vec![(path.trim_start().to_owned(), flags.collect())];
        }
        let inner = command.get_subcommands();
        inner.flat_map(|it| leaves(&format!("{path} {}", it.get_name()), it)).collect()
    }

    #[test]
    fn every_command_is_classified() {
        let lists = [DESTRUCTIVE, HARMLESS, MOVING, NAMED, WORKLOADS];
        let listed: BTreeSet<_> =
            lists.iter().flat_map(|it| it.split(", ")).map(str::to_owned).collect();
        let found: BTreeSet<_> = leaves("", &Cli::command()).into_iter().map(|it| it.0).collect();
        let odd: Vec<_> = found.symmetric_difference(&listed).collect();
        assert!(odd.is_empty(), "decide whether these delete data, and list them here: {odd:?}");
    }

    #[test]
    fn every_destructive_command_takes_the_flags_of_consent() {
        for (name, flags) in leaves("", &Cli::command()) {
            let mut words = flags.iter().flat_map(|flag| flag.split('-'));
            if DESTRUCTIVE.split(", ").any(|it| it == name) {
                assert!(flags.contains("dry-run") && flags.contains("yes"), "{name} does not ask");
                let is_guarded = flags.contains("allow-empty") || !flags.contains("replace");
                assert!(is_guarded, "{name} lets an empty source replace data");
            } else if name != "user passwd" {
                let word = words.find(|word| DESTRUCTIVE_WORDS.contains(word));
                assert_eq!(word, None, "{name} has become destructive");
            }
        }
    }
}
