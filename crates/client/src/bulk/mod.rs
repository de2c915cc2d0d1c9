//! What long jobs such as imports, copies and restores share (decision 0102).
//!
//! * `retry`: [`Retry`], the policy for repeating a call that has used up the client's own retries.
//! * `parts`: divides transactional rows, so that they commit without locks.
//! * `raw`: writes raw rows, and fences the requests whose outcome is unknown.
//! * `writer`: [`BulkWriter`].

mod parts;
mod raw;
mod retry;
#[cfg(test)]
mod tests;
mod writer;

pub use retry::Retry;
pub use writer::{BulkError, BulkRow, BulkWriter, Expiry};
