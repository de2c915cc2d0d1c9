//! `feed`: the change feed and its cursors.
//!
//! - `follow`, `status`, `cursors` (also `delete-cursor`): the commands.
//! - `lines`: the format of changes and checkpoints.
//! - `printer`: the thread that writes them to stdout.

mod cursors;
mod follow;
mod lines;
mod printer;
mod status;

use super::data::span::selected;
use crate::args::Feed;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;

pub(crate) async fn feed(context: &Context, command: Feed) -> Result<(), Failure> {
    match command {
        Feed::Follow(flags) => follow::follow(context, flags).await,
        Feed::Status { keys } => {
            let spans = selected(&keys)?;
            within(context, Kind::Read, status::status(context, &spans)).await
        }
        Feed::Cursors => within(context, Kind::Read, cursors::list(context)).await,
        Feed::DeleteCursor { name, consent } => {
            let plan = cursors::plan(context, consent, Some(&name));
            consent.guard(context, Kind::Write, plan, cursors::delete(context, &name)).await
        }
    }
}
