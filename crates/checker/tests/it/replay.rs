//! Replay of transactions against a dump, with errors in either.

use cribwork_checker::{
    Blob, Dump, History, Isolation, Op, Options, Outcome, Step, Verdict, Version, replay,
};
use proptest::prelude::*;

use crate::lines::{assert_found, dump, short};
use crate::rng::Rng;
use crate::store::{Load, simulate};

/// A transaction that reads `a` and `b` at 10 and leaves `a=1` and no `b` at 12.
const WRITER: &str = r#"1 0-9 ok {"kind":"txn","start_ts":10,"commit_ts":12,"isolation":"snapshot","steps":[
    {"kind":"get","key":"a","value":"0"},{"kind":"put","key":"a","value":"1"},
    {"kind":"get","key":"a","value":"1"},{"kind":"delete","key":"b"}]}"#;
const READER: &str = r#"2 0-9 ok {"kind":"txn","start_ts":13,"commit_ts":null,"isolation":"snapshot","steps":[
    {"kind":"get","key":"a","value":"1"},{"kind":"get","key":"b","value":null}]}"#;
const DUMP: &str = r#"
{"key":"a","versions":[{"commit_ts":5,"start_ts":4,"value":"0"},{"commit_ts":12,"start_ts":10,"value":"1"}]}
{"key":"b","versions":[{"commit_ts":12,"start_ts":10,"value":null}]}
{"key":"elsewhere","versions":[{"commit_ts":15,"start_ts":14,"value":"x"}]}
"#;

fn of(lines: &[&str]) -> History {
    let lines: Vec<String> = lines.iter().map(|line| line.replace('\n', "")).collect();
    short(&lines.iter().map(String::as_str).collect::<Vec<_>>())
}

#[track_caller]
fn changed(from: &str, to: &str, expected: &[(&str, &[usize])]) {
    let all = [WRITER, READER, DUMP];
    assert_eq!(all.iter().map(|text| text.matches(from).count()).sum::<usize>(), 1, "{from}");
    let [writer, reader, versions] = all.map(|text| text.replace(from, to));
    let verdict = replay(&of(&[&writer, &reader]), &dump(&versions), &Options::default());
    assert_found(&verdict, expected);
}

#[test]
fn a_history_that_matches_the_dump_passes() {
    let verdict = replay(&of(&[WRITER, READER]), &dump(DUMP), &Options::default());
    assert_found(&verdict, &[]);
    assert_eq!(verdict.checked, 2);
}

#[test]
fn reads_are_of_the_start() {
    changed(
        r#""a","value":"0"},{"kind"#,
        r#""a","value":"7"},{"kind"#,
        &[("transaction 10: read", &[0])],
    );
    changed(
        r#""a","value":"1"},
    {"kind":"get""#,
        r#""a","value":"1"},{"kind":"put","key":"a","value":"2"},
    {"kind":"get""#,
        &[("transaction 10: key a holds", &[0]), ("transaction 10: read", &[0])],
    );
    changed(r#""start_ts":13"#, r#""start_ts":11"#, &[("transaction 11: read \"1\"", &[1])]);
    changed(
        r#""key":"b","value":null"#,
        r#""key":"b","value":"1""#,
        &[("transaction 13: read", &[1])],
    );
}

/// Runs `reads` at start timestamp 10, and writes `c` at 20. Another transaction overwrites `a` and inserts `d` at 15.
fn with_concurrent_write(isolation: &str, pessimistic: bool, reads: &str) -> Verdict {
    let text = format!(
        r#"1 0-9 ok {{"kind":"txn","start_ts":10,"commit_ts":20,"isolation":"{isolation}","pessimistic":{pessimistic},
        "steps":[{reads},{{"kind":"put","key":"c","value":"x"}}]}}"#
    );
    let versions = r#"
{"key":"a","versions":[{"commit_ts":5,"start_ts":4,"value":"old"},{"commit_ts":15,"start_ts":9,"value":"new"}]}
{"key":"c","versions":[{"commit_ts":20,"start_ts":10,"value":"x"}]}
{"key":"d","versions":[{"commit_ts":15,"start_ts":9,"value":"y"}]}
"#;
    let other = r#"2 0-9 ok {"kind":"txn","start_ts":9,"commit_ts":15,"isolation":"snapshot","steps":[
        {"kind":"put","key":"a","value":"new"},{"kind":"put","key":"d","value":"y"}]}"#;
    replay(&of(&[&text, other]), &dump(versions), &Options::default())
}

fn got(a: &str) -> String {
    format!(r#"{{"kind":"get","key":"a","value":"{a}"}}"#)
}

fn scan(start: &str, end: &str, rows: &str) -> String {
    format!(r#"{{"kind":"scan","start":"{start}","end":"{end}","rows":{{{rows}}}}}"#)
}

/// Reads `a` and `b`, which is absent.
fn overtaken(isolation: &str, pessimistic: bool, a: &str) -> Verdict {
    let reads = format!(r#"{},{{"kind":"get","key":"b","value":null}}"#, got(a));
    with_concurrent_write(isolation, pessimistic, &reads)
}

#[test]
fn reads_of_serializable_transactions_last_until_the_commit() {
    assert_found(&overtaken("snapshot", false, "old"), &[]);
    let stale = [("transaction 10: read \"old\" of key a, not \"new\", when it commits", &[0][..])];
    assert_found(&overtaken("serializable", false, "old"), &stale);
    assert_found(&overtaken("serializable", true, "old"), &stale);
    // A pessimistic transaction may have read the key when it locked it.
    assert_found(&overtaken("serializable", true, "new"), &[]);
    assert_found(&overtaken("snapshot", true, "new"), &[]);
    assert_found(&overtaken("snapshot", false, "new"), &[("transaction 10: read \"new\"", &[0])]);
}

#[test]
fn a_scan_is_a_read_of_all_its_span() {
    let check = |isolation, scan: &str| with_concurrent_write(isolation, false, scan);
    let old = r#""a":"old""#;
    assert_found(&check("snapshot", &scan("a", "d", old)), &[]);
    let missing = ("transaction 10: read nothing of key a, not \"old\"", &[0][..]);
    assert_found(&check("snapshot", &scan("a", "d", "")), &[missing]);
    let early = ("transaction 10: read \"y\" of key d, not nothing", &[0][..]);
    assert_found(&check("snapshot", &scan("a", "e", r#""a":"old","d":"y""#)), &[early]);
    assert_found(&check("snapshot", &scan("a", "d", r#""a":"old","d":"y""#)), &[early]);
    assert_found(&check("snapshot", &scan("b", "d", "")), &[]);
}

#[test]
fn phantoms_are_for_snapshots_only() {
    let empty = scan("b", "e", "");
    let phantom = ("transaction 10: read nothing of key d, not \"y\", when it commits", &[0][..]);
    for pessimistic in [false, true] {
        assert_found(&with_concurrent_write("snapshot", pessimistic, &empty), &[]);
        assert_found(&with_concurrent_write("serializable", pessimistic, &empty), &[phantom]);
        assert_found(&with_concurrent_write("serializable", pessimistic, &scan("b", "d", "")), &[]);
    }
}

#[test]
fn a_pessimistic_scan_reads_unlocked_keys_at_the_start_timestamp() {
    let (old, new) = (scan("a", "b", r#""a":"old""#), scan("a", "b", r#""a":"new""#));
    assert_found(&with_concurrent_write("snapshot", true, &old), &[]);
    let late = ("transaction 10: read \"new\" of key a, not \"old\"", &[0][..]);
    assert_found(&with_concurrent_write("snapshot", true, &new), &[late]);
    assert_found(
        &with_concurrent_write("snapshot", true, &format!("{old},{},{new}", got("new"))),
        &[],
    );
}

#[test]
fn a_locked_key_is_unchanged_until_the_commit() {
    let locked = format!(r#"{},{{"kind":"lock","key":"a"}}"#, got("old"));
    let stale = ("transaction 10: read \"old\" of key a, not \"new\", when it commits", &[0][..]);
    assert_found(&with_concurrent_write("snapshot", false, &got("old")), &[]);
    assert_found(&with_concurrent_write("snapshot", false, &locked), &[stale]);
    let other = format!(r#"{},{{"kind":"lock","key":"b"}}"#, got("old"));
    assert_found(&with_concurrent_write("snapshot", false, &other), &[]);
}

#[test]
fn a_pessimistic_transaction_may_start_before_the_previous_commit() {
    let second = |pessimistic: bool| {
        let text = format!(
            r#"1 0-9 ok {{"kind":"txn","start_ts":11,"commit_ts":20,"isolation":"snapshot","pessimistic":{pessimistic},
            "steps":[{{"kind":"get","key":"a","value":"1"}},{{"kind":"put","key":"a","value":"2"}}]}}"#
        );
        let versions = DUMP.replace(
            r#"{"commit_ts":12,"start_ts":10,"value":"1"}"#,
            r#"{"commit_ts":12,"start_ts":10,"value":"1"},{"commit_ts":20,"start_ts":11,"value":"2"}"#,
        );
        replay(&of(&[WRITER, &text]), &dump(&versions), &Options::default())
    };
    assert_found(&second(true), &[]);
    let excluded = "key a: the version of 10 at 12 conflicts with that of 11 at 20";
    assert_found(&second(false), &[(excluded, &[0, 1]), ("transaction 11: read", &[1])]);
}

#[test]
fn writes_are_present_at_the_commit_timestamp() {
    let lost = &[("transaction 10: committed, but its write of key a is missing", &[0][..])];
    let gone = r#",{"commit_ts":12,"start_ts":10,"value":"1"}"#;
    let verdict = replay(&of(&[WRITER]), &dump(&DUMP.replace(gone, "")), &Options::default());
    assert_found(&verdict, lost);
    changed(
        r#""commit_ts":12,"isolation""#,
        r#""commit_ts":13,"isolation""#,
        &[
            ("transaction 10: key a is committed at 12, not at 13", &[0]),
            ("transaction 10: key b is committed at 12, not at 13", &[0]),
        ],
    );
    changed(
        r#""start_ts":10,"value":"1""#,
        r#""start_ts":10,"value":"2""#,
        &[("transaction 10: key a holds \"2\"", &[0]), ("transaction 13: read", &[1])],
    );
    changed(
        r#""kind":"delete","key":"b""#,
        r#""kind":"delete","key":"c""#,
        &[
            ("transaction 10: did not write key b", &[0]),
            ("transaction 10: committed, but its write of key c", &[0]),
        ],
    );
}

#[test]
fn failed_and_unknown_transactions() {
    let failed = WRITER.replace("ok", "failed");
    let verdict = replay(&of(&[&failed]), &dump(DUMP), &Options::default());
    assert_found(
        &verdict,
        &[("transaction 10: failed, but key a", &[0]), ("transaction 10: failed, but key b", &[0])],
    );
    let unknown =
        WRITER.replace("ok", "unknown").replace(r#""commit_ts":12"#, r#""commit_ts":null"#);
    let check = |dump| replay(&of(&[&unknown]), &dump, &Options::default());
    assert_found(&check(dump(DUMP)), &[]);
    assert_found(&check(Dump::default()), &[]);
    let half =
        DUMP.lines().filter(|line| !line.contains(r#""key":"b""#)).collect::<Vec<_>>().join("\n");
    assert_found(
        &check(dump(&half)),
        &[("transaction 10: committed, but its write of key b", &[0])],
    );
    let torn =
        DUMP.replace(r#""b","versions":[{"commit_ts":12"#, r#""b","versions":[{"commit_ts":14"#);
    assert_found(
        &check(dump(&torn)),
        &[("transaction 10: key b is committed at 14, not at 12", &[0])],
    );
}

#[test]
fn versions_of_a_key() {
    changed(
        r#""commit_ts":5,"start_ts":4"#,
        r#""commit_ts":4,"start_ts":4"#,
        &[("key a: started at 4, committed at 4", &[])],
    );
    changed(
        r#""commit_ts":5,"start_ts":4"#,
        r#""commit_ts":11,"start_ts":4"#,
        &[
            ("key a: no transaction wrote the version of 4 at 11", &[]),
            ("key a: the version of 4 at 11 conflicts with that of 10 at 12", &[0]),
            ("transaction 10: read", &[0]),
        ],
    );
    changed(
        r#"{"commit_ts":5,"start_ts":4,"value":"0"}"#,
        r#"{"commit_ts":12,"start_ts":4,"value":"0"}"#,
        &[
            ("key a: no transaction wrote", &[]),
            ("key a: two versions at 12", &[0]),
            ("transaction 10: read", &[0]),
        ],
    );
    changed(
        r#"{"commit_ts":5,"start_ts":4,"value":"0"},"#,
        r#"{"commit_ts":5,"start_ts":4,"value":"0"},{"commit_ts":14,"start_ts":10,"value":"1"},"#,
        &[
            ("key a: committed twice: 10", &[0]),
            ("key a: the version of 10 at 12 conflicts with that of 10 at 14", &[0, 0]),
            ("transaction 10: key a is committed at 14", &[0]),
        ],
    );
    let twin = READER.replace("13", "10");
    let verdict = replay(&of(&[&twin, WRITER]), &dump(DUMP), &Options::default());
    assert_eq!(verdict.violations[0].what, "two transactions start at 10");
}

#[test]
fn locking_transactions_may_start_before_another_commits() {
    let early = WRITER
        .replace(r#""start_ts":10"#, r#""start_ts":3"#)
        .replace(r#"{"kind":"get","key":"a","value":"0"},"#, "");
    let versions = dump(&DUMP.replace(r#""start_ts":10"#, r#""start_ts":3"#));
    let first_writer = r#"3 0-9 ok {"kind":"txn","start_ts":4,"commit_ts":5,"isolation":"snapshot","steps":[{"kind":"put","key":"a","value":"0"}]}"#;
    let history = of(&[&early, first_writer]);
    let lenient = Options { first_committer_wins: false, ..Options::default() };
    assert_found(&replay(&history, &versions, &lenient), &[]);
    assert!(!replay(&history, &versions, &Options::default()).ok());
}

#[test]
fn only_versions_that_gc_removes_may_be_missing() {
    let overwriter = r#"3 0-9 ok {"kind":"txn","start_ts":14,"commit_ts":15,"isolation":"snapshot","steps":[{"kind":"put","key":"a","value":"2"}]}"#;
    let history = of(&[WRITER, overwriter]);
    let swept = dump(r#"{"key":"a","versions":[{"commit_ts":15,"start_ts":14,"value":"2"}]}"#);
    let options = |gc_safe_point| Options { gc_safe_point, ..Options::default() };
    assert_found(&replay(&history, &swept, &options(20)), &[]);
    let lost = ("transaction 10: committed, but its write of key a", &[0][..]);
    assert_found(&replay(&history, &swept, &options(14)), &[lost]);
    assert!(!replay(&history, &swept, &options(0)).ok());
    // GC removes a deletion with all that it hides.
    let deleter =
        overwriter.replace(r#""kind":"put","key":"a","value":"2""#, r#""kind":"delete","key":"a""#);
    let (deleted, empty) = (of(&[WRITER, &deleter]), dump(r#"{"key":"a","versions":[]}"#));
    assert_found(&replay(&deleted, &empty, &options(20)), &[]);
    assert!(!replay(&history, &empty, &options(20)).ok(), "no transaction deleted it");
}

#[test]
fn a_list_grows_by_what_was_appended() {
    let append = |start: u64, element: u64| {
        format!(
            r#"1 0-9 ok {{"kind":"txn","start_ts":{start},"commit_ts":{},"isolation":"snapshot","steps":[{{"kind":"append","key":"l","element":{element}}}]}}"#,
            start + 1
        )
    };
    let history = of(&[&append(1, 7), &append(3, 8)]);
    let check = |first: &str, second: &str| {
        let versions = dump(&format!(
            r#"{{"key":"l","versions":[{{"commit_ts":2,"start_ts":1,"value":"{first}"}},{{"commit_ts":4,"start_ts":3,"value":"{second}"}}]}}"#
        ));
        replay(&history, &versions, &Options::default())
    };
    assert_found(&check("7", "7,8"), &[]);
    let second = ("transaction 3: key l is", &[1][..]);
    assert_found(&check("7", "8"), &[second]);
    assert_found(&check("7", "7,8,8"), &[second]);
    assert_found(&check("6,7", "6,7,8"), &[("transaction 1: key l is", &[0])]);
    assert_found(&check("7", "seven"), &[("transaction 3: key l holds no list", &[1])]);
}

fn load(seed: u64, isolation: Isolation) -> Load {
    let mut rng = Rng::new(!seed);
    let (transactions, keys, clients) = (10 + rng.below(60), 1 + rng.below(4), 1 + rng.below(6));
    Load { transactions, keys, clients, isolation, unknown_percent: 10, registers: true }
}

fn check(history: &History, dump: &Dump) -> Verdict {
    replay(history, dump, &Options::default())
}

/// The versions of all keys, to be changed and put back.
fn versions(dump: &Dump) -> Vec<(Blob, Vec<Version>)> {
    dump.iter().map(|(key, versions)| (key.clone(), versions.to_vec())).collect()
}

fn dump_of(versions: Vec<(Blob, Vec<Version>)>) -> Dump {
    let mut dump = Dump::default();
    for (key, versions) in versions {
        dump.insert(key, versions);
    }
    dump
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn simulated_histories_pass(seed: u64, snapshot: bool) {
        let isolation = if snapshot { Isolation::Snapshot } else { Isolation::Serializable };
        let (history, dump) = simulate(seed, load(seed, isolation));
        let verdict = check(&history, &dump);
        prop_assert!(verdict.ok(), "{verdict:?}");
    }

    /// The final transaction reads every key, so any change to a newest version is detected.
    #[test]
    fn a_change_of_a_version_is_noticed(seed: u64, kind in 0..5_usize) {
        let (history, dump) = simulate(seed, load(seed, Isolation::Snapshot));
        let mut rng = Rng::new(seed);
        let mut changed = versions(&dump);
        prop_assume!(!changed.is_empty());
        let key = rng.below(changed.len());
        let versions = &mut changed[key].1;
        let at = versions.len() - 1;
        match kind {
            0 => versions[at].value = Some(Blob::from("other")),
            1 => versions[at].commit_ts = versions[at].start_ts,
            2 => versions[at].start_ts += 1_000_000,
            3 if versions[at].value.is_some() => {
                versions.remove(at);
            }
            _ => {
                let mut twin = versions[at].clone();
                twin.commit_ts += 1;
                versions.push(twin);
            }
        }
        prop_assert!(!check(&history, &dump_of(changed)).ok());
    }

    #[test]
    fn a_change_of_a_read_is_noticed(seed: u64) {
        let (history, dump) = simulate(seed, load(seed, Isolation::Snapshot));
        let mut operations = history.operations().to_vec();
        let mut rng = Rng::new(seed);
        let reads: Vec<(usize, usize)> = history
            .transactions()
            .filter(|(_, operation, _)| operation.is_ok())
            .flat_map(|(index, _, txn)| (0..txn.steps.len()).map(move |step| (index, step)))
            .collect();
        let (index, step) = rng.pick(&reads).unwrap();
        let Op::Txn(txn) = &mut operations[index].op else { unreachable!() };
        let changed = match &mut txn.steps[step] {
            Step::Get { value, .. } => { *value = Some("other".into()); true }
            Step::List { elements, .. } => { elements.insert(0, 1_000_000); true }
            _ => false,
        };
        prop_assume!(changed);
        prop_assert!(!check(&operations.try_into().unwrap(), &dump).ok());
    }

    #[test]
    fn a_wrong_transaction_outcome_is_detected(seed: u64) {
        let (history, dump) = simulate(seed, load(seed, Isolation::Snapshot));
        let mut operations = history.operations().to_vec();
        let mut rng = Rng::new(seed);
        let writers: Vec<usize> = history
            .transactions()
            .filter(|(_, operation, txn)| match operation.outcome {
                Outcome::Ok => txn.commit_ts.is_some(),
                Outcome::Failed => {
                    txn.steps.iter().any(|step| !matches!(step, Step::Get { .. } | Step::List { .. }))
                }
                Outcome::Unknown => false,
            })
            .map(|(index, ..)| index)
            .collect();
        prop_assume!(!writers.is_empty());
        let changed = &mut operations[rng.pick(&writers).unwrap()];
        changed.outcome = match changed.outcome {
            Outcome::Ok => Outcome::Failed,
            _ => Outcome::Ok,
        };
        prop_assert!(!check(&operations.try_into().unwrap(), &dump).ok());
    }
}
