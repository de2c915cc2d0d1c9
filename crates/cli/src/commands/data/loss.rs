//! What `delete` and `import` would destroy.

use std::path::Path;

use cribwork_client::{Client, ClientError};
use cribwork_transfer::ImportOptions;
use cribwork_types::KeyRange;
use cribwork_types::tuple_text::Readable;

use super::Api;
use super::read::Scanner;
use super::span::{Target, with_prefix};
use crate::args::{Consent, Listing};
use crate::context::Context;
use crate::context::consent::{Plan, counted};
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;

/// A question stops counting above this many keys, so that it appears soon. A dry run counts all.
const ASKED_KEYS_MAX: u64 = 100_000;

/// The number of keys in `span`, or `None` if it is above `max`.
async fn count(
    context: &Context,
    client: &Client,
    apis: &[Api],
    span: &KeyRange,
    max: u64,
) -> Result<Option<u64>, ClientError> {
    let (listing, mut count) = (Listing { count: true, ..Listing::default() }, 0);
    for api in apis {
        let mut walk = Scanner::new(context, client, *api, span.clone(), listing).await?;
        while let Some(page) = walk.next().await? {
            count += page.len() as u64;
            if count > max {
                return Ok(None);
            }
        }
    }
    Ok(Some(count))
}

/// Describes the keys in `span`. It counts them if it gets a client.
async fn describe(
    context: &Context,
    client: Option<&Client>,
    consent: Consent,
    apis: &[Api],
    span: &KeyRange,
) -> Result<(String, Option<u64>), ClientError> {
    let noun = if apis == [Api::Txn] { "transactional key" } else { "raw key" };
    let max = if consent.dry_run { u64::MAX } else { ASKED_KEYS_MAX };
    let keys = match client {
        Some(client) => count(context, client, apis, span, max).await?,
        None => None,
    };
    let mut what = match keys {
        Some(keys) => counted(keys, noun),
        None if client.is_some() => format!("more than {max} {noun}s"),
        None => format!("all {noun}s"),
    };
    if let [Api::Raw(Some(family))] = apis {
        what += &format!(" of column family {}", family.name());
    }
    if *span != KeyRange::all() {
        what += &format!(" in {span}");
    }
    Ok((what, keys))
}

pub(super) async fn of_delete(
    context: &Context,
    consent: Consent,
    apis: &[Api],
    target: &Target,
) -> Result<Plan, Failure> {
    let mut plan = Plan::in_cluster(&context.global);
    let client = if consent.reviews() { Some(context.connect().await?) } else { None };
    let (what, keys) = describe(context, client.as_ref(), consent, apis, &target.span()).await?;
    match target {
        Target::Key(key) => plan.delete(format!("key {}", Readable(key)), keys),
        Target::Span(_) | Target::All => plan.delete(what, keys),
    }
    Ok(plan)
}

/// The keys of a keyspace, for `client` in it.
pub(crate) async fn of_keyspace(
    context: &Context,
    client: &Client,
    consent: Consent,
) -> Result<Vec<(String, Option<u64>)>, ClientError> {
    let mut found = Vec::new();
    for api in [Api::Raw(None), Api::Txn] {
        found.push(
            describe(context, Some(client), consent, &api.in_all_families(), &KeyRange::all())
                .await?,
        );
    }
    Ok(found)
}

/// Asks before a file is imported among existing keys. It cannot tell which of them the file has, because a file may be
/// a pipe that can be read only once. Rows that the user types need no question.
pub(super) async fn confirm_import(
    context: &Context,
    api: Api,
    file: &Path,
    options: &ImportOptions,
    yes: bool,
) -> Result<(), Failure> {
    let consent = Consent { dry_run: options.dry_run, yes };
    if !consent.asks() || file == Path::new("-") || !file.exists() {
        return Ok(());
    }
    let span = options.key_prefix.clone().map_or_else(KeyRange::all, with_prefix);
    let apis = api.in_all_families();
    let existing = within(context, Kind::BulkRead, async {
        match describe(context, Some(&context.connect().await?), consent, &apis, &span).await {
            // The user's rights may cover only the keys of the file.
            Err(error) if error.is_denied() => Ok(("the existing keys".to_owned(), None)),
            described => Ok(described?),
        }
    });
    let ((what, keys), mut plan) = (existing.await?, Plan::in_cluster(&context.global));
    plan.replace(format!("the keys that {} also has, among {what}", file.display()), keys);
    consent.announce(&context.global, &plan)
}
