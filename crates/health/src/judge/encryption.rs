//! Plain stores beside encrypted ones. Every store may get a replica of any range.

use cribwork_proto::cribwork::monitor::NodeReport;
use cribwork_rpc::units::approximate_size as size;

use super::{Judge, ids};
use crate::survey::store_of;
use crate::verdict::ProblemKind as Kind;

impl Judge<'_> {
    pub(super) fn encryption(&mut self, reports: &[&NodeReport]) {
        let mut plain = Vec::new();
        for report in reports {
            let store = store_of(report);
            match report.encryption.as_ref().filter(|it| !it.data_key.is_empty()) {
                None => plain.push(store),
                Some(it) if it.plain_bytes > 0 => {
                    self.notes.push(format!(
                        "store {store} has {} left to encrypt",
                        size(it.plain_bytes)
                    ));
                }
                Some(_) => {}
            }
        }
        if !plain.is_empty() && plain.len() < reports.len() {
            let message =
                format!("encryption at rest is off on {}, and on elsewhere", ids("store", &plain));
            let hint = "restart each of these nodes with --encryption-key-file; `cribwork nodes` shows the progress";
            let store = (plain.len() == 1).then_some(plain[0]);
            self.found(Kind::PartlyEncrypted, store, "encryption", message, hint.to_owned());
        }
    }
}
