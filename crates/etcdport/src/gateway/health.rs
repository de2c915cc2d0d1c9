//! The health routes of an etcd port. Like those of the HTTP port, they need no credentials.

use cribwork_etcd::EtcdApi;
use cribwork_types::namespace::Name;
use futures::future::join_all;
use http::{Response, StatusCode};
use serde_json::json;
use tonic::body::Body;

use super::response;
use crate::host::Host;

/// The reason that a caller without the right `monitor` is told.
const UNHEALTHY: &str = "the namespace is unavailable";
pub(super) const STOPPING: &str = "the node is stopping";
const NO_SPACE: &str = "NOSPACE";
const CORRUPT: &str = "CORRUPT";

/// One check of `/livez` or `/readyz`. As in etcd, a full namespace passes all, because it serves reads and deletions.
#[derive(Clone, Copy)]
pub(super) enum Check {
    /// As `LocalRead`, but it passes before `init`, so that a node that waits for it is not restarted.
    Alive,
    Corruption,
    LocalRead,
    LeaderRead,
    /// The node has joined the cluster, and has not left it. It then serves every request, with or without a replica.
    Member,
}

impl Check {
    pub(super) const READY: [Self; 4] =
        [Self::Corruption, Self::LocalRead, Self::LeaderRead, Self::Member];

    /// As etcd names it.
    fn name(self) -> &'static str {
        match self {
            Self::Alive | Self::LocalRead => "serializable_read",
            Self::Corruption => "data_corruption",
            Self::LeaderRead => "linearizable_read",
            Self::Member => "non_learner",
        }
    }
}

/// A request for a health route.
pub(super) struct Probe<'p> {
    pub(super) node: &'p dyn Host,
    pub(super) name: &'p Name,
    pub(super) shows_reasons: bool,
    pub(super) query: &'p str,
}

impl Probe<'_> {
    /// `/health`. Liveness probes pass `serializable=true`, so that a node without a quorum is not restarted.
    /// Any other check also fails while an alarm is raised, unless it passes `exclude=ALARM`.
    pub(super) async fn health(&self) -> Response<Body> {
        let is_local = self.values("serializable").any(|it| it == "true");
        let mut reason =
            self.run(if is_local { Check::LocalRead } else { Check::LeaderRead }).await.err();
        if reason.is_none() && !is_local {
            let alarm = self.alarms().await.into_iter().find(|alarm| !self.excludes(alarm));
            reason = alarm.map(|alarm| format!("ALARM {alarm}"));
        }
        let status =
            if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let health = reason.is_none().to_string();
        response::json(
            status,
            json!({ "health": health, "reason": reason.unwrap_or_default() }).to_string(),
        )
    }

    /// `/livez`, `/readyz`, or one of their checks. It lists the results after a failure, and with `verbose`.
    pub(super) async fn checks(&self, checks: &[Check]) -> Response<Body> {
        let checks: Vec<_> =
            checks.iter().copied().filter(|it| !self.excludes(it.name())).collect();
        let results = join_all(checks.clone().into_iter().map(|check| self.run(check))).await;
        let lines = checks.iter().zip(&results).map(|(check, result)| match result {
            Ok(()) => format!("[+]{} ok\n", check.name()),
            Err(reason) => format!("[-]{} failed: {reason}\n", check.name()),
        });
        let lines: String = lines.collect();
        match self.values("verbose").next() {
            _ if results.iter().any(Result::is_err) => {
                response::text(StatusCode::SERVICE_UNAVAILABLE, lines)
            }
            Some(_) => response::text(StatusCode::OK, lines + "ok\n"),
            None => response::text(StatusCode::OK, "ok\n".to_owned()),
        }
    }

    fn values(&self, parameter: &str) -> impl Iterator<Item = &str> {
        let pairs = self.query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs.filter(move |pair| pair.0 == parameter).map(|pair| pair.1)
    }

    fn excludes(&self, name: &str) -> bool {
        self.values("exclude").any(|it| it == name)
    }

    fn api(&self) -> Result<EtcdApi, String> {
        Ok(self.node.etcd().map_err(|error| error.to_string())?.api(self.name))
    }

    /// The alarms that the node knows of.
    async fn alarms(&self) -> Vec<&'static str> {
        let Ok(api) = self.api() else { return Vec::new() };
        let errors = api.member_status().await.unwrap_or_default().errors.concat();
        [NO_SPACE, CORRUPT]
            .into_iter()
            .filter(|it| errors.contains(&format!("alarm:{it}")))
            .collect()
    }

    async fn run(&self, check: Check) -> Result<(), String> {
        let result = match (check, self.api()) {
            (Check::Alive, Err(_)) => Ok(()),
            (_, Err(reason)) => Err(reason),
            (Check::Alive | Check::LocalRead, Ok(api)) => {
                self.node.liveness().and_then(|()| api.check_local_read())
            }
            (Check::LeaderRead, _) if self.node.is_stopping() => Err(STOPPING.to_owned()),
            (Check::LeaderRead, Ok(api)) => api.health().await,
            (Check::Corruption, _) => match self.alarms().await.contains(&CORRUPT) {
                true => Err(format!("alarm activated: {CORRUPT}")),
                false => Ok(()),
            },
            (Check::Member, _) => match self.node.is_decommissioned() {
                true => Err("the store is decommissioned".to_owned()),
                false => Ok(()),
            },
        };
        result.map_err(|reason| if self.shows_reasons { reason } else { UNHEALTHY.to_owned() })
    }
}
