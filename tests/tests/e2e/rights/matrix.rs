//! Every method, batch command and HTTP route, called by every kind of caller; and every key field of a data call,
//! moved outside the caller's grant. The methods come from the descriptors, so a new one fails until it has a sample.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use bytes::Bytes;
use cribwork_proto::cribwork::txn::TracesRequest;
use cribwork_proto::kvrpcpb::*;
use cribwork_tests::http_get;
use cribwork_tls::{TlsError, issue};
use cribwork_types::CodedError;
use serde_json::Value;
use tonic::Code;
use tonic::transport::Channel;

use super::calls::{BATCH, DENIED, Headers, VARIANTS, Verdict, send};
use super::samples::Need::{self, *};
use super::samples::{self, Fields, SEED, Sample, Times};
use super::{FOREIGN, LIMIT, MARKER, Tenants, USERS, assert_none, prewrite};
use crate::tls::{Certs, expired, https_get, methods, try_https_get};

/// The callers that pass the handshake, with all that they have. `node` has everything.
const CALLERS: [(&str, &[Need]); 16] = [
    ("plaintext", &[]),
    ("anonymous", &[]),
    // It has a certificate, but is not a user.
    ("alice", &[]),
    ("no-grants", &[User]),
    ("reader", &[User, RawRead, TxnRead]),
    ("writer", &[User, RawRead, RawWrite, TxnRead, TxnWrite]),
    ("raw-writer", &[User, RawRead, RawWrite]),
    ("txn-writer", &[User, TxnRead, TxnWrite]),
    ("neighbour", &[User]),
    ("consumer", &[User, TxnRead, Hold, HoldAndTxnRead]),
    ("monitor", &[User, Monitor]),
    ("holder", &[User, Hold]),
    ("operator", &[User, Monitor, Operate]),
    ("admin", &[User, Monitor, Hold, Operate, Admin]),
    (
        "root",
        &[
            User,
            RawRead,
            RawWrite,
            TxnRead,
            TxnWrite,
            Monitor,
            Hold,
            HoldAndTxnRead,
            Operate,
            Admin,
        ],
    ),
    ("node", &[Monitor]),
];
/// The header by which a node names the caller, here `root`.
const AS_ROOT: (&str, &str) = ("cribwork-user", "726f6f74");
/// A refusal is immediate, but an admitted call may wait for events.
const ADMITTED_AFTER: Duration = Duration::from_secs(1);

/// The refusal that a caller must get, if any.
fn expected((name, has): (&str, &[Need]), sample: &Sample) -> Option<Verdict> {
    let refused = |status, code: &str| Some(Verdict::Refused(status, code.to_owned()));
    match (name, sample.need) {
        (_, Nothing) => None,
        ("plaintext", _) => refused(Code::Unauthenticated, "CW-TLS-REQUIRED"),
        ("anonymous", _) => refused(Code::Unauthenticated, "CW-TLS-NO-CERTIFICATE"),
        (_, Rule) => refused(Code::Unimplemented, DENIED),
        (_, Certificate) | ("node", _) => None,
        (_, Node) => refused(Code::PermissionDenied, "CW-TLS-NOT-A-NODE"),
        (_, need) if has.contains(&need) => None,
        _ if sample.is_data => Some(Verdict::Denied),
        _ => Some(Verdict::permission_denied()),
    }
}

/// A cluster with the data that the samples read, and the mismatches found so far.
struct Matrix {
    tenants: Tenants,
    context: Context,
    times: Times,
    wrong: Vec<String>,
}

impl Matrix {
    fn start() -> Self {
        let tenants = Tenants::enforcing(1, &USERS.map(|user| user.0));
        let (context, seed_start) = (tenants.context(b"a"), tenants.now());
        let own = ["a/r1", "a/r2", "a/d1", "a/d2"].map(Bytes::from).to_vec();
        let foreign = ["a", "a0", FOREIGN].map(Bytes::from).to_vec();
        for (keys, value) in [(&own, SEED), (&foreign, MARKER)] {
            tenants.must(&tenants.root, prewrite(&context, keys, value, seed_start));
            for key in keys {
                let put =
                    request!(context, RawPutRequest { key: key.clone(), value: value.into() });
                tenants.must(&tenants.root, put);
            }
        }
        let (keys, seed_commit) = ([own, foreign].concat(), tenants.now());
        let commit = request!(
            context,
            CommitRequest { keys, start_version: seed_start, commit_version: seed_commit }
        );
        tenants.must(&tenants.root, commit);
        let times = Times { seed_start, seed_commit, first: 0, second: 0, commit: 0 };
        Self { tenants, context, times, wrong: Vec::new() }
    }

    /// Takes new timestamps for the samples.
    fn begin_pass(&mut self) {
        let [first, second, commit] = [(); 3].map(|()| self.tenants.now());
        self.times = Times { first, second, commit, ..self.times };
    }

    fn data(&self, fields: &Fields, is_batch: bool) -> Vec<Sample> {
        let samples = samples::data(&self.context, fields, self.times);
        if is_batch { samples.iter().filter_map(Sample::batched).collect() } else { samples }
    }

    /// All unary calls, or all commands of a batch.
    fn all(&self, is_batch: bool) -> Vec<Sample> {
        let others = match is_batch {
            true => samples::keyless_commands().iter().filter_map(Sample::batched).collect(),
            false => samples::control(),
        };
        // The sample of `RecordRestore` ends the transactions of its pass, so it follows them.
        [self.data(&Fields::default(), is_batch), others].concat()
    }

    fn check_coverage(&mut self) {
        let (unary, commands) = (self.all(false), samples::keyless_commands());
        let paths: BTreeSet<&str> =
            unary.iter().map(|it| it.call.path.as_str()).chain([BATCH]).collect();
        let batched = unary.iter().filter(|it| it.is_data).chain(&commands);
        let variants: BTreeSet<&str> = batched.filter_map(|it| it.call.variant()).collect();
        let methods = methods();
        let missing = methods.iter().filter(|it| !paths.contains(it.as_str()));
        let missing = missing.chain(VARIANTS.keys().filter(|it| !variants.contains(it.as_str())));
        self.wrong.extend(missing.map(|name| format!("{name} has no sample")));
    }

    fn connect(&self, name: &str) -> Channel {
        self.tenants.rig.channel(0, (name != "plaintext").then_some(name))
    }

    /// Makes a call, and notes it unless it ends with `refusal`, or else as the sample says.
    fn check(
        &mut self,
        who: (&str, &Channel),
        headers: Headers<'_>,
        sample: &Sample,
        refusal: Option<Verdict>,
    ) {
        let may_wait = refusal.is_none() && sample.shows.is_none();
        let limit = if may_wait { ADMITTED_AFTER } else { LIMIT / 2 };
        let sent = async { tokio::time::timeout(limit, send(who.1, headers, &sample.call)).await };
        let answer = self.tenants.rig.wait(sent).ok();
        let is_right = answer.as_ref().map_or(may_wait, |it| {
            let as_expected = match (&refusal, sample.shows) {
                (Some(refusal), _) => it.verdict == *refusal && !it.text.contains(SEED),
                (None, Some(text)) => it.verdict == Verdict::Succeeded && it.text.contains(text),
                (None, None) => it.verdict.is_admitted(),
            };
            as_expected && !it.text.contains(MARKER)
        });
        if !is_right {
            let (name, path, request) = (who.0, &sample.call.path, &sample.call.request);
            let what = format!("{name} {path} {request:?} {headers:?}");
            self.wrong.push(format!("{what}: expected the refusal {refusal:?}, got {answer:?}"));
        }
    }

    /// All values, locks and records that the samples could change, as `root` reads them.
    fn state(&self) -> String {
        let Self { tenants, context: c, times, .. } = self;
        let root = &tenants.root;
        let raw = tenants.must(root, request!(c, RawScanRequest { limit: 99 }));
        let txn =
            tenants.must(root, request!(c, ScanRequest { limit: 99, version: times.seed_commit }));
        let traces = [times.seed_start, times.first, times.second]
            .map(|start_ts| tenants.must(root, request!(c, TracesRequest { start_ts })));
        assert!(!raw.kvs.is_empty() && !txn.pairs.is_empty() && !traces[1].locks.is_empty());
        format!("{raw:?}\n{txn:?}\n{traces:?}\n{:?}", tenants.context(b"a"))
    }

    /// Runs `refusals` while there are locks that the samples could end, and checks that nothing has changed.
    fn without_effect(&mut self, refusals: fn(&mut Self)) {
        self.begin_pass();
        let (keys, start_version) =
            (["a/w1", "a/w2", "a0", FOREIGN].map(Bytes::from).to_vec(), self.times.first);
        self.tenants
            .must(&self.tenants.root, prewrite(&self.context, &keys, MARKER, start_version));
        let before = self.state();
        refusals(self);
        let after = self.state();
        if after != before {
            self.wrong.push(format!("refused calls changed\n{before}\ninto\n{after}"));
        }
        let rollback = request!(self.context, BatchRollbackRequest { keys, start_version });
        self.tenants.answer(&self.tenants.root, rollback);
    }

    fn check_refused_calls(&mut self) {
        let samples = [self.all(false), self.all(true)].concat();
        for caller in CALLERS {
            let channel = self.connect(caller.0);
            for sample in &samples {
                let Some(refusal) = expected(caller, sample) else { continue };
                self.check((caller.0, &channel), &[], sample, Some(refusal.clone()));
                self.check((caller.0, &channel), &[AS_ROOT], sample, Some(refusal));
            }
        }
    }

    fn check_allowed_calls(&mut self) {
        for caller in CALLERS {
            let channel = self.connect(caller.0);
            for is_batch in [false, true] {
                self.begin_pass();
                for sample in self.all(is_batch).iter().filter(|it| expected(caller, it).is_none())
                {
                    self.check((caller.0, &channel), &[], sample, None);
                }
            }
        }
    }

    /// Calls `check` for unary calls and batches, direct and forwarded, with and without a forged caller.
    fn on_every_route(&mut self, check: fn(&mut Self, &Channel, Headers<'_>, bool)) {
        let address = self.tenants.rig.address(0).to_owned();
        let forwarded = ("tikv-forwarded-host", address.as_str());
        for headers in [vec![], vec![AS_ROOT], vec![forwarded], vec![forwarded, AS_ROOT]] {
            for is_batch in [false, true] {
                let channel = self.connect("writer");
                check(self, &channel, &headers, is_batch);
            }
        }
    }

    fn check_unmoved_fields(&mut self, channel: &Channel, headers: Headers<'_>, is_batch: bool) {
        self.begin_pass();
        for sample in self.data(&Fields::default(), is_batch) {
            let refusal = (sample.need == Operate).then_some(Verdict::Denied);
            self.check(("writer", channel), headers, &sample, refusal);
        }
    }

    fn check_moved_fields(&mut self, channel: &Channel, headers: Headers<'_>, is_batch: bool) {
        let fields = Fields::default();
        let inside = self.data(&fields, is_batch);
        for (field, is_far) in (0..fields.count()).flat_map(|it| [(it, false), (it, true)]) {
            let mut moved = self.data(&Fields::moving(field, is_far), is_batch);
            moved.retain(|it| {
                inside
                    .iter()
                    .all(|old| old.call.request != it.call.request || old.call.path != it.call.path)
            });
            assert!(moved.len() == 1 || is_batch, "field {field} belongs to one sample");
            for sample in moved {
                let refusal =
                    if sample.is_data { Verdict::Denied } else { Verdict::permission_denied() };
                self.check(("writer", channel), headers, &sample, Some(refusal));
            }
        }
    }

    fn check_http(&mut self) {
        let rig = &self.tenants.rig;
        let index: Value = serde_json::from_str(&https_get(rig, "root", "/").1).unwrap();
        let routes = index["endpoints"].as_array().unwrap().iter().map(|it| it.as_str().unwrap());
        for path in routes.chain(["/", "/unknown"]) {
            for (name, has) in CALLERS {
                let (status, body) = match name {
                    "plaintext" => http_get(&rig.nodes[0].flags().http, path).unwrap(),
                    user => https_get(rig, user, path),
                };
                let may_monitor = has.contains(&Monitor);
                let is_right = match path {
                    "/health" | "/ready" => status == 200,
                    "/" => status == 200 && body.contains("cluster_id") == may_monitor,
                    "/metrics" if may_monitor => status == 200,
                    "/metrics" if matches!(name, "plaintext" | "anonymous") => status == 401,
                    "/metrics" => status == 403,
                    "/unknown" => status >= 400,
                    _ => panic!("{path} has no expectation"),
                };
                if !is_right {
                    self.wrong.push(format!("{name} {path}: {status} {body:.200}"));
                }
            }
        }
    }

    /// A bad certificate opens no connection to either port, whatever the rights of its user.
    fn check_handshakes(&mut self) {
        let (rig, foreign) = (&self.tenants.rig, Certs::new());
        issue::user(&rig.certs.user("monitor"), "monitor", expired()).unwrap();
        self.tenants.change("cert revoke operator");
        for ending in ["crt", "key"] {
            let (from, to) = (format!("user.root.{ending}"), format!("user.stranger.{ending}"));
            fs::copy(foreign.path(&from), rig.certs.path(&to)).unwrap();
        }
        let callers = [
            ("stranger", "CW-TLS-UNTRUSTED"),
            ("monitor", "CW-TLS-EXPIRED"),
            ("operator", "CW-TLS-REVOKED"),
        ];
        for (user, code) in callers {
            let error = rig.try_channel(0, Some(user)).err();
            let found = error.as_ref().and_then(|it| TlsError::find(it)).map(CodedError::code);
            let page = try_https_get(rig, user, "/metrics").map(|(status, _)| status);
            if found != Some(code) || page.is_ok() {
                self.wrong.push(format!("{user}: expected {code}, got {error:?} and {page:?}"));
            }
        }
    }
}

#[test]
fn every_call_needs_its_right_on_all_its_keys() {
    let mut matrix = Matrix::start();
    matrix.check_coverage();
    matrix.without_effect(Matrix::check_refused_calls);
    matrix.without_effect(|it| it.on_every_route(Matrix::check_moved_fields));
    matrix.on_every_route(Matrix::check_unmoved_fields);
    matrix.check_allowed_calls();
    matrix.check_http();
    matrix.check_handshakes();
    assert_none(&matrix.wrong);
    assert!(matrix.tenants.metric("cribwork_auth_refused_calls_total") > 0.0);
    matrix.tenants.assert_nothing_leaked();
}
