//! The backups of a repository as a chain: full backups, each followed by the increments that build on it.
//!
//! - `walk`: reads manifests in order, and checks that each increment continues the backup before it.
//! - `survey`: checks every backup, and finds the times that can be restored.
//! - `select`: finds the backups that a restore to one time needs.
//! - `namespaces`: finds the copy and the changes of each etcd namespace in those backups.
//! - `users`: finds its users.

mod namespaces;
mod select;
mod survey;
mod users;
mod walk;

pub(crate) use self::namespaces::{History, Until};
pub use self::select::{RestorePoint, Selection};
pub use self::survey::{Check, Entry, Interval, Survey};
pub(crate) use self::walk::{Link, Walk};
