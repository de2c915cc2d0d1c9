//! An operator who changes the cluster in any order, and sometimes forgets to undo a change.
//!
//! The operator gives random commands while faults occur. When the faults have ended, it reviews the cluster as it is:
//! with its stopped nodes, drains and rules. Then it removes all that it has made, and looks for what is left.
//!
//! - `site`: the machines that the operator controls, and what the simulator observes of them.
//! - `session`: the operator's clients, and its waits.
//! - `settings`: the values of settings, and the placement rules.
//! - `objects`: keyspaces, namespaces, users, cursors and backups.
//! - `commands`: draws and gives the commands.
//! - `review`: the checkers `repair`, `health` and `quiet`.
//! - `cleanup`: undoes everything, and runs the checker `residue`.

mod cleanup;
mod commands;
mod objects;
mod review;
mod session;
mod settings;
mod site;

use std::sync::Arc;

use futures::future::join;

pub(crate) use self::objects::MARK;
use self::session::Operator;
pub(crate) use self::site::{Duty, MACHINES_MAX, ObservedRange, Site, Stage, has_quorum};
use super::Shared;

/// Runs the operator to its end.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut operator = Operator::new(&shared, 0);
    let mut colleague = Operator::new(&shared, 1);
    join(commands::give(&mut operator), commands::give(&mut colleague)).await;
    // A cluster that fails its review would only make the later steps time out.
    if review::run(&mut operator).await {
        cleanup::run(&mut operator).await;
    }
    if !shared.operator.lock().violations().is_empty() {
        operator.log_explanations().await;
    }
    shared.site.lock().stage = Stage::Done;
}
