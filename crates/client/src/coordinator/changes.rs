//! Converts the changes of `Commit` and `Apply` to those of a step.

use cribwork_proto::cribwork::coordinator::change::Action;
use cribwork_proto::cribwork::steps::change::Kind;

/// Converts the action of the change at `index`. The error says what the change lacks.
pub(super) fn kind_of(index: usize, action: Option<Action>) -> Result<Kind, String> {
    match action {
        Some(Action::Put(value)) => Ok(Kind::Put(value)),
        Some(Action::Delete(true)) => Ok(Kind::Delete(true)),
        Some(Action::Add(amount)) => Ok(Kind::Add(amount)),
        Some(Action::Min(number)) => Ok(Kind::Min(number)),
        Some(Action::Max(number)) => Ok(Kind::Max(number)),
        Some(Action::Delete(false)) | None => {
            Err(format!("change {index} needs put, delete (true), add, min or max"))
        }
    }
}
