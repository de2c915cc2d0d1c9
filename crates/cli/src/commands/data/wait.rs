//! `txn wait`: waits until a key, or the keys with a prefix, change or meet a condition.

use std::cell::OnceCell;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use cribwork_client::{ClientError, Database, Txn};
use cribwork_types::KeyRange;

use super::input;
use super::write::acknowledge;
use crate::args::Wait;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;

enum Until {
    /// The keys or their values differ from those of the first read, which have this hash.
    Changed(OnceCell<u64>),
    Exists(bool),
    Equals(Bytes),
}

impl Until {
    async fn holds(&self, txn: &Txn, span: &KeyRange) -> Result<bool, ClientError> {
        match self {
            Self::Changed(first) => {
                let mut hasher = DefaultHasher::new();
                let mut scan = txn.scan(span);
                while let Some(pair) = scan.try_next().await? {
                    pair.hash(&mut hasher);
                }
                Ok(*first.get_or_init(|| hasher.finish()) != hasher.finish())
            }
            Self::Exists(wanted) => {
                Ok(txn.scan(span).keys_only().limit(1).try_next().await?.is_some() == *wanted)
            }
            Self::Equals(value) => Ok(txn.get(&span.start).await?.as_ref() == Some(value)),
        }
    }
}

pub(super) async fn wait(context: &Context, args: Wait) -> Result<(), Failure> {
    let until = &match args.value {
        Some(value) => Until::Equals(input::argument(value, args.hex)?),
        None if args.exists || args.absent => Until::Exists(args.exists),
        None => Until::Changed(OnceCell::new()),
    };
    let span = &if args.prefix { KeyRange::prefix(args.key) } else { KeyRange::single(args.key) };
    within(context, Kind::BulkRead, async {
        let database = Database::from(context.connect().await?);
        // A wait may end without a change, so each run checks the condition.
        let run = |txn: Txn| async move {
            if until.holds(&txn, span).await? { Ok(()) } else { txn.wait() }
        };
        Box::pin(database.run(run)).await?;
        acknowledge(context)
    })
    .await
}
