//! Tests of argument parsing.

use clap::CommandFactory;
use clap::error::ErrorKind;
use cribwork_client::{Isolation, Mode, TransactionOptions};
use cribwork_workload::{
    Api, AppendOptions, BankOptions, CoreWorkload, Distribution, KvOptions, YcsbOptions,
};

use super::*;

fn parse_args(line: &str) -> Result<Cli, ErrorKind> {
    let words = std::iter::once("cribwork").chain(line.split_whitespace());
    Cli::try_parse_from(words).map_err(|error| error.kind())
}

#[test]
fn the_clap_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn unknown_commands_and_flags_are_rejected() {
    for line in [
        "kv show 1",
        "workload tpcc",
        "workload register --isolation serializable",
        "workload kv --mode pessimistic",
    ] {
        assert!(parse_args(line).is_err(), "{line}");
    }
}

#[test]
fn invalid_values_are_rejected() {
    for line in [
        "status --output yaml",
        "explain",
        "explain table 1",
        "move-replica 1 2",
        "merge",
        "rule set default",
        "rule set a --prefix a --namespace b --voters 3",
        "scatter",
        "scatter 1 --all",
        "drain",
        "decommission x",
        "config set repair_after",
        "status --timeout 5",
        "status --log-format xml",
        "split 0x0",
        "kv get",
        "kv scan a b --limit 0",
        "kv scan a b --limit 10241",
        "range abc",
        "txn show",
        "txn show abc",
        "txn show 1 --key 0x0",
        "store recover --yes",
        "init --ranges 65537",
        "demo --nodes 0",
        "workload bank --receipts maybe",
        "workload bank --mode shy",
        "workload append --mode one-shot",
        "workload append --isolation none",
        "workload ycsb",
        "workload ycsb --workload g",
        "workload kv --key-size 1.5B",
        "workload kv --read-percent 101",
        "workload kv --key-shape ulid",
    ] {
        assert!(parse_args(line).is_err(), "{line}");
    }
}

#[test]
fn global_flags_go_before_or_after_the_command() {
    for line in
        ["--endpoints a:1,b:2 --output json nodes", "nodes --output json --endpoints a:1,b:2"]
    {
        let cli = parse_args(line).unwrap();
        assert_eq!(cli.global.endpoints, ["a:1", "b:2"], "{line}");
        assert_eq!(cli.global.output, Format::Json, "{line}");
    }
    let cli = parse_args("init").unwrap();
    assert_eq!(
        (cli.global.timeout(), cli.global.init_timeout()),
        (global::TIMEOUT, global::INIT_TIMEOUT)
    );
    let cli = parse_args("init --timeout 2s").unwrap();
    assert_eq!(cli.global.init_timeout(), Duration::from_secs(2));
}

#[test]
fn defaults_of_the_workloads_are_those_of_the_library() {
    let Ok(Command::Workload(Workload::Bank(bank))) =
        parse_args("workload bank").map(|cli| cli.command)
    else {
        panic!("workload bank");
    };
    let (parsed, defaults) = (BankOptions::from(bank), BankOptions::default());
    assert_eq!(format!("{parsed:?}"), format!("{defaults:?}"));
    let Ok(Command::Workload(Workload::Kv(kv))) = parse_args("workload kv").map(|cli| cli.command)
    else {
        panic!("workload kv");
    };
    assert_eq!(format!("{:?}", KvOptions::from(kv)), format!("{:?}", KvOptions::default()));
    let Ok(Command::Workload(Workload::Ycsb(ycsb))) =
        parse_args("workload ycsb --workload e").map(|cli| cli.command)
    else {
        panic!("workload ycsb");
    };
    let (parsed, defaults) = (YcsbOptions::from(ycsb), YcsbOptions::new(CoreWorkload::E));
    assert_eq!(format!("{parsed:?}"), format!("{defaults:?}"));
}

#[test]
fn workload_flags_reach_the_options() {
    let line = "workload kv --api txn --read-percent 95 --key-size 32B --value-size 1KiB --keys 7 \
                --distribution zipfian --workers 3 --duration 1s --seed 9 --ranges 1";
    let Ok(Command::Workload(Workload::Kv(kv))) = parse_args(line).map(|cli| cli.command) else {
        panic!("{line}");
    };
    let options = KvOptions::from(kv);
    assert_eq!((options.api, options.distribution), (Api::Txn, Distribution::Zipfian));
    assert_eq!((options.key_bytes, options.value_bytes, options.keys), (32, 1024, 7));
    assert_eq!(
        (options.common.workers, options.common.seed, options.common.ranges),
        (3, Some(9), 1)
    );
}

#[test]
fn every_workload_takes_a_key_layout() {
    use cribwork_types::key_shape::KeyShape;
    use cribwork_workload::KeyLayout;

    for name in ["bank", "register", "append", "skew", "kv", "ycsb --workload a"] {
        let layout = |flags| match parse_args(&format!("workload {name}{flags}")).unwrap().command {
            Command::Workload(workload) => workload.layout(),
            _ => panic!("{name}"),
        };
        assert_eq!(layout(""), Ok(KeyLayout::default()));
        let expected = KeyLayout::new("session:".into(), KeyShape::Uuid);
        assert_eq!(layout(" --key-prefix session: --key-shape uuid"), expected);
    }
}

#[test]
fn mode_and_isolation_reach_the_options() {
    let flags = "--mode pessimistic --isolation serializable";
    let expected = TransactionOptions {
        mode: Mode::Pessimistic,
        isolation: Isolation::Serializable,
        ..Default::default()
    };
    let Ok(Command::Workload(Workload::Bank(bank))) =
        parse_args(&format!("workload bank {flags}")).map(|cli| cli.command)
    else {
        panic!("workload bank");
    };
    assert_eq!(BankOptions::from(bank).transaction, expected);
    let Ok(Command::Workload(Workload::Append(append))) =
        parse_args(&format!("workload append {flags} --keys 3")).map(|cli| cli.command)
    else {
        panic!("workload append");
    };
    let options = AppendOptions::from(&append);
    assert_eq!((options.transaction, options.keys), (expected, 3));
}

#[test]
fn mode_and_locking_select_the_method_of_the_bank() {
    use cribwork_workload::BankMethod::{Interactive, OneShot, UnorderedLocks};

    for (flags, expected) in [
        ("", Some(Interactive)),
        (" --mode pessimistic", Some(Interactive)),
        (" --mode pessimistic --locking ordered", Some(Interactive)),
        (" --mode pessimistic --locking unordered", Some(UnorderedLocks)),
        (" --mode one-shot", Some(OneShot)),
        (" --mode one-shot --locking ordered", None),
        (" --locking unordered", None),
    ] {
        let command = parse_args(&format!("workload bank{flags}")).unwrap().command;
        let Command::Workload(workload) = command else { panic!("{flags}") };
        assert_eq!(workload.bank_method().ok(), expected, "{flags}");
    }
}

#[test]
fn refresh_is_skipped_only_on_request() {
    for (line, without) in [
        ("workload skew --isolation serializable", false),
        ("workload skew --isolation serializable --without-refresh", true),
        ("workload append --without-refresh", true),
        ("workload kv", false),
    ] {
        let Ok(Command::Workload(workload)) = parse_args(line).map(|cli| cli.command) else {
            panic!("{line}");
        };
        assert_eq!(workload.without_refresh(), without, "{line}");
    }
}

#[test]
fn only_a_waiting_stop_check_is_announced() {
    assert!(parse_args("can-stop").is_ok());
    assert!(parse_args("can-stop 2 --wait --announce --min-uptime 35s").is_ok());
    assert!(parse_args("can-stop 2 --announce").is_err());
}
