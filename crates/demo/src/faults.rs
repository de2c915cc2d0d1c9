//! The faults of each node, and which actions they allow. No I/O.

use serde::{Deserialize, Serialize};

/// A button of the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    Stop,
    Restart,
    Isolate,
    Slow,
    Heal,
}

/// Whether a node runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    #[default]
    Running,
    Stopping,
    Stopped,
    Starting,
}

/// The faults of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Faults {
    pub(crate) state: Phase,
    pub(crate) isolated: bool,
    pub slow: bool,
}

impl Faults {
    /// The faults once `action` has begun, or why it is refused.
    pub(crate) fn after(self, action: Action) -> Result<Self, &'static str> {
        match (self.state, action) {
            (Phase::Stopping, _) => Err("is still stopping"),
            (Phase::Starting, _) => Err("is still starting"),
            (Phase::Stopped, Action::Restart) => Ok(Self::only(Phase::Starting)),
            (Phase::Stopped, _) => Err("is stopped"),
            (_, Action::Restart) => Err("is already running"),
            // An isolated node must not reach its peers in its last moments.
            (_, Action::Stop) => Ok(Self { state: Phase::Stopping, slow: false, ..self }),
            (_, Action::Isolate) if self.isolated => Err("is already isolated"),
            (_, Action::Isolate) => Ok(Self { isolated: true, ..self }),
            (_, Action::Slow) if self.slow => Err("already has a slow disk"),
            (_, Action::Slow) => Ok(Self { slow: true, ..self }),
            (_, Action::Heal) if self == Self::default() => Err("has no fault"),
            (_, Action::Heal) => Ok(Self::default()),
        }
    }

    /// A node in `state` that is neither isolated nor slow.
    pub(crate) fn only(state: Phase) -> Self {
        Self { state, ..Self::default() }
    }

    /// The actions that [`Self::after`] accepts.
    pub(crate) fn actions(self) -> Vec<Action> {
        let all = [Action::Stop, Action::Restart, Action::Isolate, Action::Slow, Action::Heal];
        all.into_iter().filter(|action| self.after(*action).is_ok()).collect()
    }

    /// The action that ends all faults; `None` if there are none.
    pub(crate) fn remedy(self) -> Option<Action> {
        match self.state {
            Phase::Stopped => Some(Action::Restart),
            _ => (self != Self::default()).then_some(Action::Heal),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Heal, Isolate, Restart, Slow, Stop};
    use super::*;

    #[test]
    fn faults_add_up_and_heal_together() {
        let healthy = Faults::default();
        assert_eq!((healthy.actions(), healthy.remedy()), (vec![Stop, Isolate, Slow], None));
        let both = healthy.after(Isolate).unwrap().after(Slow).unwrap();
        assert_eq!((both.actions(), both.remedy()), (vec![Stop, Heal], Some(Heal)));
        assert_eq!(both.after(Heal), Ok(healthy));
    }

    #[test]
    fn a_node_accepts_nothing_while_it_stops_or_starts() {
        assert!(Faults::default().after(Stop).unwrap().actions().is_empty());
        let stopped = Faults::only(Phase::Stopped);
        assert_eq!((stopped.actions(), stopped.remedy()), (vec![Restart], Some(Restart)));
        assert_eq!(stopped.after(Restart).unwrap().after(Restart), Err("is still starting"));
    }
}
