//! Runs `testdata/*.txt`. Each block is commands, `----`, their output and a blank line. `UPDATE_EXPECT=1` rewrites the
//! output. Every command is evaluated and applied a second time and must change nothing, except a resolve with a limit.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use cribwork_mvcc::memory_view::MemoryView;
use cribwork_mvcc::{
    AssertionLevel, CheckTxnStatusParams, CommitMode, Find, KeySpan, LockedKey, MvccError,
    PessimisticLockParams, PrewriteOutcome, PrewriteParams, ReadOptions, Reader, RefreshParams,
    ResolveParams, ScanOptions, SecondariesStatus, TxnRecordsParams, TxnStatus,
    check_secondary_locks, check_txn_status, cleanup, commit, destroy_range, heartbeat,
    pessimistic_lock, pessimistic_rollback, prewrite, refresh, resolve_locks, rollback, scan_locks,
    txn_records,
};
use cribwork_types::{CodedError, Timestamp, WriteBatch, key};

use crate::script_text::{Args, show_info, show_items, show_store, show_ts, show_value};

type Answer = Result<(WriteBatch, String), MvccError>;

#[test]
fn scripts() {
    let own = std::env::var("CARGO_MANIFEST_DIR").unwrap();
    let directory = Path::new(&own).join("testdata");
    let update = std::env::var_os("UPDATE_EXPECT").is_some();
    let mut count = 0;
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        let actual = run_file(&text);
        if update {
            std::fs::write(&path, &actual).unwrap();
        } else {
            assert_eq!(text, actual, "{} (UPDATE_EXPECT=1 rewrites it)", path.display());
        }
        count += 1;
    }
    assert!(count > 0, "no scripts found");
}

fn run_file(text: &str) -> String {
    let mut view = MemoryView::new();
    let mut blocks = Vec::new();
    for block in text.trim_end().split("\n\n") {
        let (commands, has_answer) = match block.split_once("\n----") {
            Some((commands, _)) => (commands, true),
            None => (block, block.lines().any(|line| !line.starts_with('#'))),
        };
        if !has_answer {
            blocks.push(block.to_owned());
            continue;
        }
        let lines = commands.lines().filter(|line| !line.starts_with('#'));
        let answers: Vec<String> = lines.map(|line| run_line(&mut view, line)).collect();
        blocks.push(format!("{commands}\n----\n{}", answers.join("\n")));
    }
    blocks.join("\n\n") + "\n"
}

pub(crate) fn run_line(view: &mut MemoryView, line: &str) -> String {
    let args = Args::parse(line);
    match evaluate(view, &args) {
        Ok((batch, answer)) => {
            view.apply(&batch);
            let once = view.clone();
            // A call with a limit resumes where it stopped, so it is not idempotent.
            if let Ok((again, _)) = evaluate(view, &args)
                && args.text("max").is_none()
            {
                view.apply(&again);
            }
            assert!(*view == once, "not idempotent: {line}");
            answer
        }
        Err(MvccError::Key(error)) => format!("{}: {error}", error.code()),
        Err(error) => panic!("{line}: {error}"),
    }
}

fn evaluate(view: &MemoryView, args: &Args) -> Answer {
    let start_ts = args.ts("start");
    let written = |batch: WriteBatch, answer: &str| {
        let nothing = if batch.is_empty() { " (nothing to write)" } else { "" };
        Ok((batch, format!("{answer}{nothing}")))
    };
    match &args.command[..] {
        "prewrite" => run_prewrite(view, args),
        "lock" => run_lock(view, args),
        "unlock" => {
            let batch = pessimistic_rollback(view, &args.keys(), start_ts, args.ts("for_update"))?;
            written(batch, "let go")
        }
        "commit" => {
            let outcome = commit(view, &args.keys(), start_ts, args.ts("commit"))?;
            written(outcome.batch, &format!("committed at {}", show_ts(outcome.commit_ts)))
        }
        "rollback" => written(rollback(view, &args.keys(), start_ts)?, "rolled back"),
        "cleanup" => {
            let outcome = cleanup(view, &args.keys()[0], start_ts, args.ts("now"))?;
            match outcome.committed {
                Some(ts) => written(outcome.batch, &format!("committed at {}", show_ts(ts))),
                None => written(outcome.batch, "rolled back"),
            }
        }
        "status" => run_status(view, args),
        "heartbeat" => {
            let advise_ttl_ms = args.number("ttl", 0);
            let outcome = heartbeat(view, &args.keys()[0], start_ts, advise_ttl_ms)?;
            written(outcome.batch, &format!("ttl {}", outcome.ttl_ms))
        }
        "resolve" => run_resolve(view, args),
        "secondaries" => {
            let outcome = check_secondary_locks(view, &args.keys(), start_ts)?;
            let answer = match outcome.status {
                SecondariesStatus::Committed(ts) => format!("committed at {}", show_ts(ts)),
                SecondariesStatus::RolledBack => "rolled back".to_owned(),
                SecondariesStatus::Locked(locks) => {
                    let lines: Vec<String> = locks.iter().map(show_info).collect();
                    lines.join("\n")
                }
            };
            written(outcome.batch, &answer)
        }
        "destroy" => written(destroy_range(view, &KeySpan::of(&args.range()))?, "destroyed"),
        "dump" => Ok((WriteBatch::new(), show_store(view))),
        _ => Ok((WriteBatch::new(), run_read(view, args)?)),
    }
}

fn run_prewrite(view: &MemoryView, args: &Args) -> Answer {
    let params = PrewriteParams {
        mutations: args.mutations.clone(),
        primary: args.bytes("primary"),
        start_ts: args.ts("start"),
        for_update_ts: args.ts("for_update"),
        lock_ttl_ms: args.number("ttl", 0),
        txn_size: args.number("size", 0),
        min_commit_ts: args.ts("min_commit"),
        mode: match args.text("others") {
            Some(list) => CommitMode::Async {
                secondaries: list.split(',').map(|key| Bytes::from(key.to_owned())).collect(),
            },
            None if args.has("one_phase") => CommitMode::OnePhase,
            None => CommitMode::TwoPhase,
        },
        assertion_level: match args.text("level") {
            Some("strict") => AssertionLevel::Strict,
            Some("fast") => AssertionLevel::Fast,
            _ => AssertionLevel::Off,
        },
        skip_constraint_check: args.has("skip_check"),
    };
    Ok(match prewrite(view, &params)? {
        PrewriteOutcome::Done { batch, min_commit_ts, committed } => {
            let mut answer = "locked".to_owned();
            if min_commit_ts != Timestamp::ZERO {
                answer += &format!(" min_commit={}", show_ts(min_commit_ts));
            }
            if let Some(ts) = committed {
                answer += &format!(" committed={}", show_ts(ts));
            }
            answer += if batch.is_empty() { " (nothing to write)" } else { "" };
            (batch, answer)
        }
        PrewriteOutcome::Refused(errors) => {
            let line = |error: &cribwork_mvcc::KeyError| format!("{}: {error}", error.code());
            (WriteBatch::new(), errors.iter().map(line).collect::<Vec<_>>().join("\n"))
        }
    })
}

/// `lock start=1 for_update=2 [values|existence] [only_if_exists] [with_conflict] keys=a,b!absent`
fn run_lock(view: &MemoryView, args: &Args) -> Answer {
    let key = |text: &str| match text.strip_suffix("!absent") {
        Some(key) => (Bytes::from(key.to_owned()), true),
        None => (Bytes::from(text.to_owned()), false),
    };
    let params = PessimisticLockParams {
        keys: args.text("keys").expect("keys").split(',').map(key).collect(),
        primary: args.bytes("primary"),
        start_ts: args.ts("start"),
        for_update_ts: args.ts("for_update"),
        lock_ttl_ms: args.number("ttl", 0),
        min_commit_ts: args.ts("min_commit"),
        find: match (args.has("values"), args.has("existence")) {
            (true, _) => Find::Values,
            (_, true) => Find::Existence,
            _ => Find::Nothing,
        },
        value_bytes_max: usize::MAX,
        only_if_exists: args.has("only_if_exists"),
        with_conflict: args.has("with_conflict"),
    };
    let outcome = pessimistic_lock(view, &params)?;
    let show = |row: &LockedKey| {
        let value = row.value.as_ref().map(|value| show_value(value));
        let found = value.unwrap_or_else(|| if row.exists { "exists" } else { "-" }.to_owned());
        match row.conflict_ts {
            Some(ts) => format!("{found} as of {}", show_ts(ts)),
            None => found,
        }
    };
    let rows: Vec<String> = outcome.keys.iter().map(show).collect();
    let nothing = if outcome.batch.is_empty() { " (nothing to write)" } else { "" };
    Ok((outcome.batch, format!("locked: {}{nothing}", rows.join(", "))))
}

fn run_status(view: &MemoryView, args: &Args) -> Answer {
    let params = CheckTxnStatusParams {
        primary: args.keys()[0].clone(),
        lock_ts: args.ts("start"),
        caller_start_ts: args.ts("caller"),
        current_ts: args.ts("now"),
        rollback_if_not_exist: args.has("rollback_if_not_exist"),
        force_sync_commit: args.has("force_sync_commit"),
        verify_is_primary: !args.has("any_key"),
    };
    let outcome = check_txn_status(view, &params)?;
    let status = match outcome.status {
        TxnStatus::Committed { commit_ts } => format!("committed at {}", show_ts(commit_ts)),
        TxnStatus::RolledBack => "rolled back".to_owned(),
        TxnStatus::Alive(info) => format!("alive: {}", show_info(&info)),
    };
    Ok((outcome.batch, format!("{status}, {:?}", outcome.action)))
}

fn run_resolve(view: &MemoryView, args: &Args) -> Answer {
    let commit_ts = args.ts("commit");
    let status = (commit_ts != Timestamp::ZERO).then_some(commit_ts);
    let keys: Option<Vec<Bytes>> =
        args.text("keys").map(|list| list.split(',').map(|key| key.to_owned().into()).collect());
    let params = ResolveParams {
        span: &KeySpan::of(&args.range()),
        txns: &args.ts_list("txns").into_iter().map(|ts| (ts, status)).collect::<BTreeMap<_, _>>(),
        keys: keys.as_deref(),
        locks_max: args.number("max", 256) as usize,
        resume: args.text("resume").map(|key| Bytes::from(key::encode(key.as_bytes()))),
    };
    let outcome = resolve_locks(view, &params)?;
    let mut answer = format!("resolved {}", outcome.resolved);
    if let Some(next) = outcome.resume {
        answer += &format!(", more from {}", key::decode(&next)?.escape_ascii());
    }
    Ok((outcome.batch, answer))
}

fn run_read(view: &MemoryView, args: &Args) -> Result<String, MvccError> {
    let reader = Reader::new(view);
    let (ts, limit) = (args.ts("ts"), args.number("limit", 100) as usize);
    let options = ReadOptions {
        resolved_locks: args.ts_list("resolved"),
        committed_locks: args.ts_list("committed"),
    };
    Ok(match &args.command[..] {
        "get" => match reader.get(&args.keys()[0], ts, &options)? {
            Some(value) => show_value(&value),
            None => "none".into(),
        },
        "batch_get" => show_items(&reader.batch_get(&args.keys(), ts, &options)?),
        "scan" => {
            let (key_only, reverse) = (args.has("key_only"), args.has("reverse"));
            let scan = ScanOptions { ts, limit, key_only, reverse };
            show_items(&reader.scan(&KeySpan::of(&args.range()), &scan, &options)?)
        }
        "locks" => {
            let locks = scan_locks(view, &KeySpan::of(&args.range()), args.ts("max"), limit)?;
            let lines: Vec<String> = locks.iter().map(show_info).collect();
            if lines.is_empty() { "none".into() } else { lines.join("\n") }
        }
        "refresh" => return run_refresh(view, args, &options),
        "traces" => return run_traces(view, args),
        other => panic!("unknown command {other}"),
    })
}

/// `refresh start=10 to=20 a@10 b..d@12`, in pages of `max` keys. The output shows each page break.
fn run_refresh(view: &MemoryView, args: &Args, options: &ReadOptions) -> Result<String, MvccError> {
    let mut params = RefreshParams {
        reads: &args.read_spans(),
        start_ts: args.ts("start"),
        to: args.ts("to"),
        options,
        resume: None,
        keys_max: args.number("max", 100) as usize,
    };
    let mut lines = Vec::new();
    loop {
        let outcome = refresh(view, &params)?;
        lines.extend(outcome.locks.iter().map(|lock| format!("locked: {}", show_info(lock))));
        params.resume = outcome.resume;
        if params.resume.is_none() {
            break;
        }
        lines.push("more".to_owned());
    }
    Ok(if lines.is_empty() { "unchanged".into() } else { lines.join("\n") })
}

/// `traces start=10 ..`, in pages of `max` rows. The output shows each page break.
fn run_traces(view: &MemoryView, args: &Args) -> Result<String, MvccError> {
    let mut stored = KeySpan::of(&args.range()).encoded().clone();
    let mut lines = Vec::new();
    loop {
        let params = TxnRecordsParams {
            start_ts: args.ts("start"),
            stored: &stored,
            rows_max: args.number("max", 100) as usize,
            bytes_max: args.number("bytes", 10_000) as usize,
        };
        let outcome = txn_records(view, &params)?;
        lines.extend(outcome.locks.iter().map(|lock| format!("locked: {}", show_info(lock))));
        lines.extend(outcome.records.iter().map(|it| {
            format!("{} {:?} at {}", it.key.escape_ascii(), it.kind, show_ts(it.commit_ts))
        }));
        match outcome.next {
            Some(next) => stored.start = next,
            None => break,
        }
        lines.push("more".to_owned());
    }
    Ok(if lines.is_empty() { "none".into() } else { lines.join("\n") })
}
