//! Stores that are stuck or slow. A store judges that itself, and its peers repeat what it says.

use cribwork_proto::cribwork::monitor::Stall;

use super::{Judge, Kind, Problem};

impl Judge<'_> {
    /// What `store` says, or else what a peer has heard from it. A stuck node may accept no connection.
    fn stall_of(&self, store: u64) -> Option<&Stall> {
        let is_about = |stall: &&Stall| stall.store == store;
        match self.survey.report(store) {
            Some(report) => report.stalls.iter().find(is_about),
            None => self.survey.members().flat_map(|(_, report)| &report.stalls).find(is_about),
        }
    }

    /// Reports the stores that are stuck, or else those that are slow.
    pub(super) fn stalls(&mut self, stuck: bool) {
        let stalls = self.stores.iter().filter_map(|node| self.stall_of(node.store));
        let problems: Vec<_> = stalls.filter(|it| it.stuck == stuck).map(problem).collect();
        self.problems.extend(problems);
    }

    /// True if so many stores are stuck that the others are no quorum.
    pub(super) fn are_most_stuck(&self) -> bool {
        let stalls = self.stores.iter().filter_map(|node| self.stall_of(node.store));
        let stuck = stalls.filter(|stall| stall.stuck).count();
        stuck > 0 && 2 * stuck >= self.stores.len()
    }

    /// Notes the stores that have recovered, and still want no leaderships.
    pub(super) fn note_resigned(&mut self) {
        for store in self.stores.iter().map(|node| node.store) {
            let left_ms = self.survey.report(store).map_or(0, |report| report.resigned_for_ms);
            if left_ms > 0 && self.stall_of(store).is_none() {
                let left = left_ms.div_ceil(1000);
                self.notes
                    .push(format!("store {store} was slow or stuck, and leads again in {left} s"));
            }
        }
    }
}

fn problem(stall: &Stall) -> Problem {
    let is_disk = matches!(stall.stage.as_str(), "log" | "reads");
    let hint = match stall.stage.as_str() {
        _ if is_disk => {
            "check that node's disk with `iostat -x 1` and `dmesg`; the node recovers with it"
        }
        "compaction" => "its disk does not keep up: check it with `iostat -x 1`, or write less",
        "files" => "raise that process's limit on open files, for example with `prlimit`",
        "stderr" => "restart the program that reads that node's log; the node serves meanwhile",
        "cpu" => "check that node's CPU quota, and the other programs on its machine",
        _ => "read that node's log and check its disk; if this persists, restart the node",
    };
    Problem {
        kind: if is_disk && !stall.stuck { Kind::SlowDisk } else { Kind::Stalled },
        store: Some(stall.store),
        subject: Some(stall.stage.clone()),
        message: format!("store {} is {}", stall.store, stall.description),
        hint: hint.to_owned(),
    }
}
