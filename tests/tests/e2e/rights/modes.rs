//! One node on its way from `auth` off to on: the guards against a lockout, trial mode, quotas and the audit log.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use bytes::Bytes;
use cribwork_proto::kvrpcpb::*;
use cribwork_proto::pdpb::AllocIdRequest;
use cribwork_tests::wait_until;
use serde_json::Value;
use tonic::Code;

use super::calls::{Call, RELAY, Stream, Verdict};
use super::{FOREIGN, LIMIT, MARKER, NOWHERE, Tenants, prewrite, words};

const QUOTA: &str = "CW-AUTH-QUOTA";
/// How often one refusal is repeated.
const REPEATS: u64 = 20;

fn get(t: &Tenants, key: &'static str) -> Call {
    Call::of(request!(t.context(b"a"), RawGetRequest { key: key.into() }))
}

fn put(t: &Tenants, key: &'static str) -> Call {
    Call::of(request!(t.context(b"a"), RawPutRequest { key: key.into(), value: MARKER.into() }))
}

#[track_caller]
fn assert_guarded(t: &Tenants, user: &str, command: &str) {
    t.rig.run(user, &words(command)).fails(1, &["CW-SECURITY-REFUSED"]);
}

/// The lines of the audit log with this user, call and outcome, once they count `count` events.
#[track_caller]
fn audited(t: &Tenants, [user, call, outcome]: [&str; 3], count: u64) -> Vec<Value> {
    let path = t.rig.nodes[0].flags().data.join("audit.log");
    wait_until(&format!("{user}, {call}, {outcome} is audited"), LIMIT, || {
        let text = fs::read_to_string(&path).map_err(|error| error.to_string())?;
        let lines: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
        let mut lines = lines.map_err(|error| format!("{error}: {text}"))?;
        lines.retain(|it| it["user"] == user && it["call"] == call && it["outcome"] == outcome);
        let found: u64 = lines.iter().filter_map(|it| it["count"].as_u64()).sum();
        if found >= count { Ok(lines) } else { Err(text) }
    })
}

/// A trial refuses, masks and limits nothing, but reports what it would refuse.
fn check_trial(t: &Tenants) {
    t.change("user quota writer --rate 1 --connections 1");
    t.change("config set auth trial");
    let (channels, call) = ([t.connect("writer"), t.connect("writer")], put(t, FOREIGN));
    for channel in channels.iter().cycle().take(10) {
        assert_eq!(t.send(channel, &call).verdict, Verdict::Succeeded);
    }
    t.rig.run("writer", &["status"]).ok();
    let (c, keys) = (t.context(b"a"), [FOREIGN, "a/locked"].map(Bytes::from));
    t.must(&t.root, prewrite(&c, &keys, "v", t.now()));
    let read =
        t.ask(&channels[0], request!(c, GetRequest { key: keys[1].clone(), version: t.now() }));
    assert_eq!(read.error.unwrap().locked.unwrap().primary_lock, FOREIGN);

    audited(t, ["writer", "raw_put", "would-refuse"], 1);
    audited(t, ["writer", "/cribwork.admin.Admin/Status", "would-refuse"], 1);
    wait_until("the node warns", LIMIT, || {
        let log = t.rig.nodes[0].log();
        let warning = log.lines().find(|line| line.contains("WARN") && line.contains("writer"));
        warning.map(drop).ok_or_else(|| "no warning names the user".to_owned())
    });
    t.change("user quota writer --rate 0 --connections 0");
}

fn check_guards(t: &Tenants) {
    assert_guarded(t, "writer", "config set auth on");
    t.rig.run("admin", &words("config set auth on")).ok();
    for command in [
        "user revoke admin admin",
        "role revoke admin admin",
        "role delete admin",
        "user delete admin",
        "config set tls accept",
    ] {
        assert_guarded(t, "admin", command);
    }
    for command in
        ["user delete root", "user create root", "user quota root --rate 1", "user create node"]
    {
        assert_ne!(t.rig.run("admin", &words(command)).code, Some(0), "{command}");
    }
    t.rig.run("admin", &words("config get auth")).ok();
}

/// `anonymous` is a user only while it has a role, and only over TLS.
fn check_anonymous(t: &Tenants) {
    let (read, write) = (get(t, "a/k"), put(t, "a/k"));
    let verdict = |user: Option<&str>, call: &Call| t.send(&t.rig.channel(0, user), call).verdict;
    let refused = |code: &str| Verdict::Refused(Code::Unauthenticated, code.to_owned());
    t.change("user grant anonymous reader");
    assert_eq!(verdict(Some("anonymous"), &read), Verdict::Succeeded);
    assert_eq!(verdict(Some("anonymous"), &write), Verdict::Denied);
    assert_eq!(verdict(None, &read), refused("CW-TLS-REQUIRED"));
    t.change("user revoke anonymous reader");
    assert_eq!(verdict(Some("anonymous"), &read), refused("CW-TLS-NO-CERTIFICATE"));
}

fn check_rate(t: &Tenants) {
    let (writer, neighbour) = (t.connect("writer"), t.connect("neighbour"));
    let (c, own, foreign) = (t.context(b"a"), get(t, "a/k"), get(t, "b/k"));
    t.change("user quota writer --rate 1");
    for call in [own.batched(), own.clone()] {
        wait_until("the writer is throttled", LIMIT, || match t.send(&writer, &call).text {
            text if text.contains("server_is_busy: Some(") && text.contains(QUOTA) => Ok(()),
            text => Err(text),
        });
    }
    for _ in 0..10 {
        assert_eq!(t.send(&neighbour, &foreign).verdict, Verdict::Succeeded);
        // The writer can still end its transactions.
        t.must(
            &writer,
            request!(c, BatchRollbackRequest { keys: vec!["a/k".into()], start_version: t.now() }),
        );
    }
    assert!(t.metric("cribwork_auth_throttled_calls_total") >= 2.0);
    t.change("user quota writer --rate 0");
    for _ in 0..10 {
        assert_eq!(t.send(&writer, &own).verdict, Verdict::Succeeded);
    }
}

fn check_connections(t: &Tenants) {
    let (own, foreign) = (get(t, "a/k"), get(t, "b/k"));
    t.change("user quota reader --connections 1");
    let first = t.connect("reader");
    assert_eq!(t.send(&first, &own).verdict, Verdict::Succeeded);
    let exhausted = Verdict::Refused(Code::ResourceExhausted, QUOTA.to_owned());
    assert_eq!(t.send(&t.connect("reader"), &own).verdict, exhausted);
    assert_eq!(t.send(&first, &own).verdict, Verdict::Succeeded);
    for channel in &[t.connect("neighbour"), t.connect("neighbour")] {
        assert_eq!(t.send(channel, &foreign).verdict, Verdict::Succeeded);
    }
    drop(first);
    wait_until("a closed connection frees its place", LIMIT, || {
        match t.send(&t.connect("reader"), &own) {
            answer if answer.verdict == Verdict::Succeeded => Ok(()),
            answer => Err(answer.text),
        }
    });
}

fn check_audit(t: &Tenants) {
    let (admin, merge) = (t.connect("admin"), "/cribwork.admin.Admin/Merge");
    t.must(&admin, AllocIdRequest::default());
    assert_eq!(t.send(&admin, &Call::untyped(merge, NOWHERE)).verdict, Verdict::Failed);
    let delete = request!(
        t.context(b"a"),
        RawDeleteRangeRequest { start_key: FOREIGN.into(), end_key: "b0".into() }
    );
    t.must(&t.connect("neighbour"), delete);
    for event in [
        ["admin", "login", "allowed"],
        ["admin", "/pdpb.PD/AllocID", "started"],
        ["admin", "/pdpb.PD/AllocID", "finished"],
        ["admin", merge, "started"],
        ["admin", merge, "failed"],
        ["neighbour", "raw_delete_range", "started"],
    ] {
        let line = &audited(t, event, 1)[0];
        let text = |field: &str| line[field].as_str().unwrap_or_default();
        assert!(text("time").contains('T') && !text("serial").is_empty(), "{line}");
        assert!(text("address").starts_with("127.0.0.1:"), "{line}");
    }
    let lines = audited(t, ["neighbour", "raw_put", "refused"], REPEATS);
    assert!((lines.len() as u64) < REPEATS, "repeats are counted: {lines:?}");
    let file = fs::metadata(t.rig.nodes[0].flags().data.join("audit.log")).unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
    t.assert_nothing_leaked();
}

/// A call that must be audited does not run if it cannot be. Data calls go on.
fn check_unwritable_audit_log(t: &mut Tenants) {
    let node = &mut t.rig.nodes[0];
    let settings = fs::read_to_string(node.flags().data.with_extension("toml")).unwrap();
    node.reconfigure(&format!("{settings}audit-log = '/dev/full'\n"));
    t.rig.wait_ready();
    t.root = t.connect("root");
    t.wait_for_success(&t.connect("writer"), &put(t, "a/k"));
    let before = t.context(b"a").region_epoch;
    let split = request!(t.context(b"a"), SplitRegionRequest { split_key: "m".into() });
    for call in [Call::of(AllocIdRequest::default()), Call::of(split)] {
        let answer = t.send(&t.root, &call);
        assert!(answer.text.contains("CW-AUDIT-FAILED"), "{}: {answer:?}", call.path);
    }
    assert_eq!(t.context(b"a").region_epoch, before);
    assert!(t.metric("cribwork_auth_audit_failures_total") > 0.0);
}

#[test]
fn a_node_goes_from_trial_to_enforcement_with_quotas_and_an_audit_log() {
    let mut tenants = Tenants::start(1, "accept");
    assert_guarded(&tenants, "root", "config set auth on");
    tenants.change("config set tls required");
    tenants.create(&["reader", "writer", "neighbour", "admin"]);
    check_trial(&tenants);
    check_guards(&tenants);
    // The line that counts these repeats comes some seconds later, so other checks run in between.
    let (neighbour, call) = (tenants.connect("neighbour"), put(&tenants, "a/k"));
    for _ in 0..REPEATS {
        assert_eq!(tenants.send(&neighbour, &call).verdict, Verdict::Denied);
    }
    check_anonymous(&tenants);
    check_rate(&tenants);
    check_connections(&tenants);
    check_audit(&tenants);
    drop(neighbour);
    check_unwritable_audit_log(&mut tenants);
}

#[test]
fn a_stream_between_nodes_ends_once_it_needs_a_node_certificate() {
    let t = Tenants::start(1, "accept");
    // An empty batch gets no response, so the only answer is the end of the stream.
    let call = Call::untyped(RELAY, ());
    let channels = [None, Some("alice")].map(|user| t.rig.channel(0, user));
    let streams = channels.each_ref().map(|it| t.rig.wait(Stream::open(it, &[], &call)).unwrap());
    t.change("config set tls peers");
    for mut stream in streams {
        assert_ne!(t.rig.wait(stream.answer()).verdict, Verdict::Succeeded);
    }
}
