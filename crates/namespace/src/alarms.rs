//! The alarms that clients raise and disarm. As in etcd, the alarm of any member applies to the whole namespace.

use cribwork_proto::etcd::cribwork::rows::Alarm;
use cribwork_proto::etcd::etcdserverpb::alarm_request::AlarmAction;
use cribwork_proto::etcd::etcdserverpb::{AlarmRequest, AlarmType};
use cribwork_types::mutant;

use crate::draft::{Draft, Stop};
use crate::limits::ALARMS_MAX;
use crate::{Failure, FailureKind};

impl Draft {
    pub(crate) fn has_alarm(&self, kind: AlarmType) -> bool {
        self.state.alarms.iter().any(|it| it.kind == kind as i32) && !mutant!("etcd-alarm-ignored")
    }

    pub(crate) fn set_alarm(&mut self, request: &AlarmRequest) -> Result<(), Stop> {
        let alarm = Alarm { member: request.member_id, kind: request.alarm };
        let alarms = &mut self.state.alarms;
        match request.action() {
            AlarmAction::Activate if !alarms.contains(&alarm) => alarms.push(alarm),
            AlarmAction::Deactivate => alarms.retain(|it| *it != alarm),
            AlarmAction::Activate | AlarmAction::Get => {}
        }
        if alarms.len() > ALARMS_MAX {
            let why = format!("a namespace has at most {ALARMS_MAX} alarms: disarm some");
            return Err(Failure::new(FailureKind::OverLimit, why).into());
        }
        Ok(())
    }
}
