//! The HTTP port.
//!
//! - `port`: connections and their limits.
//! - `routes`: the node's own routes: health, readiness and metrics.
//! - `site`: the hook for all other routes. The console uses it.
//! - `handle`, `channel`, `visitor`: what a site may use of the node, of its services, and of a request's connection.

mod channel;
mod handle;
mod port;
mod routes;
mod site;
mod visitor;

pub use channel::LocalChannel;
use channel::OwnDial;
pub use handle::NodeHandle;
pub(crate) use port::limits;
pub(crate) use routes::serve;
pub(crate) use site::LinkService;
pub use site::{Site, SitePort};
pub use visitor::{PasswordCheck, Visitor};
