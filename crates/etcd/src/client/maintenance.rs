//! Alarms, hashes, and waiting for the space of compacted versions.

use std::time::Duration;

use bytes::Bytes;
use cribwork_namespace::{Failure, FailureKind, Reply, Request, State};
use cribwork_proto::cribwork::namespaces::ExportRequest;
use cribwork_proto::etcd::cribwork::relay::HeadStatus;
use cribwork_proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use cribwork_proto::etcd::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, HashKvResponse,
};
use cribwork_types::mutant;
use prost::Message;

use super::{Client, Source, split_status};
use crate::errors::{invalid, no_leader, unexpected};
use crate::route::Operation;

/// How long a hash waits for this store's replica to apply what the leader has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a client may wait for the purge.
const PURGE_TIMEOUT: Duration = Duration::from_secs(600);
/// The pause between two checks of the purge doubles within these bounds.
const PURGE_PAUSE_MIN: Duration = Duration::from_millis(2);
const PURGE_PAUSE_MAX: Duration = Duration::from_millis(200);

fn raised(state: &State) -> impl Iterator<Item = AlarmMember> {
    state.alarms.iter().map(|it| AlarmMember { member_id: it.member, alarm: it.kind })
}

/// The alarms that clients have raised, and the leader's `NOSPACE` while the quota or the disks are full.
pub(crate) fn alarms(state: &State, head: &HeadStatus) -> Vec<AlarmMember> {
    let full = AlarmMember { member_id: head.store, alarm: AlarmType::Nospace.into() };
    let mut alarms: Vec<_> = raised(state).collect();
    if head.is_full && !alarms.contains(&full) {
        alarms.push(full);
    }
    alarms
}

impl Client {
    /// Lists, raises or disarms alarms. That of a full namespace cannot be disarmed, and ends by itself.
    pub(crate) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Failure> {
        let action = AlarmAction::try_from(request.action)
            .map_err(|_| invalid("the action is not GET, ACTIVATE or DEACTIVATE"))?;
        let kind = AlarmType::try_from(request.alarm)
            .map_err(|_| invalid("the alarm is not NONE, NOSPACE or CORRUPT"))?;
        let named = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let (state, head) = self.status().await?;
        if action != AlarmAction::Get {
            self.reach_accounts(state.accounts_version).await?;
            self.check_root("/etcdserverpb.Maintenance/Alarm", &self.hub.accounts.table())?;
        }
        let is_raised = raised(&state).any(|it| it == named);
        let alarms = match action {
            AlarmAction::Get => {
                let mut all = alarms(&state, &head);
                all.retain(|it| kind == AlarmType::None || it.alarm == request.alarm);
                all
            }
            AlarmAction::Activate if kind == AlarmType::None => Vec::new(),
            AlarmAction::Deactivate if !is_raised => Vec::new(),
            AlarmAction::Activate if self.parts().multi.features().is_none() => {
                return Err(no_leader("the cluster's feature level is not known yet"));
            }
            AlarmAction::Activate if !self.parts().has_maintenance() => {
                let why = "raising an alarm needs all nodes upgraded, and hold_features off";
                return Err(Failure::new(FailureKind::Unavailable, why));
            }
            AlarmAction::Activate | AlarmAction::Deactivate => {
                self.call(Request::Alarm(request)).await?;
                let (action, alarm) = (action.as_str_name(), kind.as_str_name());
                tracing::warn!(namespace = %self.name, action, alarm, "a client changed an alarm");
                vec![named]
            }
        };
        Ok(AlarmResponse { header: self.header(state.revision), alarms })
    }

    /// A status request that makes the leader flush its followers and start the purge.
    fn urgent_status(&self) -> Operation {
        Operation::new(&self.name, Request::Status(false))
    }

    /// A CRC-32C of all pairs at `revision`, or at the newest one for 0. It covers this store's own copy of all rows
    /// that it has.
    pub(crate) async fn hash(&self, revision: i64) -> Result<HashKvResponse, Failure> {
        let (_, leader) =
            split_status(self.ask_from(Source::LeaderOrReplica, &self.urgent_status()).await?)?;
        let head = self.context().head(&self.name);
        if let Some(head) = &head {
            // A replica that stays behind reports an older revision.
            _ = head.follower_read(leader.applied_index, CATCH_UP_TIMEOUT).await;
        }
        let is_local = head.is_some() && !mutant!("etcd-hash-from-leader");
        let member =
            self.clone().reading_from(if is_local { Source::Replica } else { Source::Leader });
        let state = member.state().await?;
        let hash_revision = if revision > 0 { revision } else { state.revision };
        if hash_revision < state.compacted {
            return Err(FailureKind::Compacted.into());
        }
        let (mut hash, mut start) = (0, Bytes::new());
        loop {
            let request = ExportRequest { revision: hash_revision, start, ..Default::default() };
            let Some(Reply::Export(page)) = member.call(Request::Export(request)).await?.reply
            else {
                return Err(unexpected());
            };
            for pair in page.pairs {
                hash = crc32c::crc32c_append(hash, &pair.encode_length_delimited_to_vec());
            }
            if page.next.is_empty() {
                let (header, compact_revision) = (self.header(state.revision), state.compacted);
                return Ok(HashKvResponse { header, hash, compact_revision, hash_revision });
            }
            start = page.next;
        }
    }

    /// Removes all compacted versions that no hold keeps. It does nothing while the namespace cannot be written.
    pub(crate) async fn defragment(&self) -> Result<(), Failure> {
        let (state, head) = self.member_status().await?;
        if head.store != 0 && state.importing.is_empty() && self.parts().has_maintenance() {
            // One in progress may be for an earlier compaction, and its end would also end this one.
            if state.is_defragmenting {
                self.wait_for_purge(state.compacted).await?;
            }
            self.call(Request::Defragment(true)).await?;
            self.wait_for_purge(state.compacted).await?;
        }
        Ok(())
    }

    /// Waits until a purge has followed the compaction at `revision`, and any defragmentation has ended.
    pub(crate) async fn wait_for_purge(&self, revision: i64) -> Result<(), Failure> {
        let runtime = &self.parts().runtime;
        let (deadline, mut pause) = (runtime.now() + PURGE_TIMEOUT, PURGE_PAUSE_MIN);
        while runtime.now() < deadline {
            let (state, _) = split_status(self.ask(&self.urgent_status()).await?)?;
            // An older leader may not measure.
            let is_measured = state.measured >= revision || !self.parts().has_maintenance();
            if is_measured && state.purged >= state.floor.min(revision) && !state.is_defragmenting {
                return Ok(());
            }
            runtime.sleep(pause).await;
            pause = PURGE_PAUSE_MAX.min(2 * pause);
        }
        let why = "the compacted versions are still being removed: see `cribwork health`";
        Err(Failure::new(FailureKind::Unavailable, why))
    }
}
