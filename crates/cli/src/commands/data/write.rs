//! `put`, `delete` and `cas`.

use std::time::Duration;

use bytes::Bytes;
use cribwork_client::{
    Client, ClientError, Isolation, TransactOptions, Transacted, Transaction, TransactionOptions,
};
use cribwork_types::tuple_text::Readable;
use cribwork_types::{KeyRange, RuntimeExt};

use super::span::Target;
use super::{Api, input, loss, prefix_hint, raw};
use crate::args::{Cas, Consent, Family, Format, Put};
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::print_fields;
use crate::output::shapes::Acknowledged;

/// Longer values are not quoted in error messages.
const SHOWN_BYTES_MAX: usize = 100;
/// The default commit timeout for deleting a span, which can have a million keys.
const SPAN_COMMIT_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn put(
    context: &Context,
    api: Api,
    put: Put,
    ttl: Option<Duration>,
) -> Result<(), Failure> {
    let (value, key) = (input::value(&put)?, put.key);
    within(context, Kind::Write, async {
        let client = context.connect().await?;
        match api {
            // Atomic mode, so that the put cannot land between the read and the write of a `cas`.
            Api::Raw(family) => {
                let raw = raw(&client, family).atomic();
                raw.put_with_ttl(key, value, ttl.unwrap_or_default()).await?;
            }
            Api::Txn => {
                let (key, value) = (&key, &value);
                let put = |txn: Transaction| async move {
                    match ttl {
                        Some(ttl) => txn.put_with_ttl(key.clone(), value.clone(), ttl),
                        None => txn.put(key.clone(), value.clone()),
                    }
                };
                transact(context, &client, Isolation::Snapshot, put).await?;
            }
        }
        acknowledge(context)
    })
    .await
}

pub(super) async fn delete(
    context: &Context,
    api: Api,
    consent: Consent,
    target: Target,
) -> Result<(), Failure> {
    let apis = match &target {
        Target::Key(key) if !consent.dry_run => return delete_key(context, api, key.clone()).await,
        Target::All => api.in_all_families(),
        Target::Key(_) | Target::Span(_) => vec![api],
    };
    let (span, mut has_started) = (target.span(), false);
    let work = async {
        let client = context.connect().await?;
        if let Target::Span(span) = &target {
            prefix_hint::note_tuples(context, &client, api, span).await;
        }
        for api in &apis {
            match *api {
                Api::Raw(family) => {
                    has_started = true;
                    raw(&client, family).delete_range(span.clone()).await?;
                }
                Api::Txn => delete_in_transaction(context, &client, &span).await?,
            }
        }
        acknowledge(context)
    };
    let plan = loss::of_delete(context, consent, &apis, &target);
    let outcome = consent.guard(context, Kind::BulkWrite, plan, work).await;
    outcome.map_err(|failure| if has_started { partly_deleted(failure) } else { failure })
}

fn partly_deleted(failure: Failure) -> Failure {
    let message = format!("{}; the span may be partly deleted", failure.message);
    let hint = format!("{}; it is safe to run the command again", failure.hint);
    Failure { message, hint, ..failure }
}

async fn delete_key(context: &Context, api: Api, key: Bytes) -> Result<(), Failure> {
    within(context, Kind::Write, async {
        let (client, key) = (context.connect().await?, &key);
        match api {
            Api::Raw(cf) => raw(&client, cf).atomic().delete(key.clone()).await?,
            Api::Txn => {
                let delete = |txn: Transaction| async move { txn.delete(key.clone()) };
                transact(context, &client, Isolation::Snapshot, delete).await?;
            }
        }
        acknowledge(context)
    })
    .await
}

async fn delete_in_transaction(
    context: &Context,
    client: &Client,
    span: &KeyRange,
) -> Result<(), Failure> {
    let commit_timeout = Some(context.global.timeout.unwrap_or(SPAN_COMMIT_TIMEOUT));
    let options = TransactionOptions { commit_timeout, ..Default::default() };
    let delete = |txn| delete_span(txn, span.clone());
    match transact_with(context, client, options, delete).await {
        Ok(_) => Ok(()),
        Err(error @ ClientError::Invalid { what: "transaction", .. }) => Err(Failure {
            hint: "nothing was deleted; delete smaller spans, one at a time".to_owned(),
            ..error.into()
        }),
        Err(error) => Err(error.into()),
    }
}

async fn delete_span(transaction: Transaction, span: KeyRange) -> Result<(), ClientError> {
    let mut walk = transaction.scan_pages(span).keys_only();
    while let Some(page) = walk.next().await? {
        page.into_iter().try_for_each(|(key, _)| transaction.delete(key))?;
    }
    Ok(())
}

pub(super) async fn cas(context: &Context, cf: Option<Family>, cas: Cas) -> Result<(), Failure> {
    let expected = cas.expect.filter(|_| !cas.absent);
    let expected = expected.map(|old| input::argument(old, cas.put.hex)).transpose()?;
    let (value, key, ttl) = (input::value(&cas.put)?, cas.put.key, cas.ttl.unwrap_or_default());
    within(context, Kind::Write, async {
        let raw = raw(&context.connect().await?, cf);
        let outcome = raw.compare_and_swap_with_ttl(key.clone(), expected, value, ttl).await?;
        match outcome.swapped {
            true => acknowledge(context),
            false => Err(mismatch(&key, outcome.previous.as_ref())),
        }
    })
    .await
}

/// The error for a failed condition on `key`, whose current value is `found`.
pub(super) fn mismatch(key: &[u8], found: Option<&Bytes>) -> Failure {
    let state = match found {
        None => "does not exist".to_owned(),
        Some(value) if value.len() > SHOWN_BYTES_MAX => {
            format!("has a value of {} bytes", value.len())
        }
        Some(value) => format!("has the value \"{}\"", value.escape_ascii()),
    };
    let message = format!("comparison failed: key {} {state}", Readable(key));
    Failure::new("CW-CLI-MISMATCH", message, "nothing was written; check the key's current value")
}

/// Runs `body` in a transaction, retrying after conflicts. Then waits for its locks to be released: the process is
/// about to exit, and other clients would otherwise have to wait for them to expire.
pub(super) async fn transact<T, F>(
    context: &Context,
    client: &Client,
    isolation: Isolation,
    body: impl FnMut(Transaction) -> F,
) -> Result<Transacted<T>, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let options = TransactionOptions { isolation, ..Default::default() };
    transact_with(context, client, options, body).await
}

async fn transact_with<T, F>(
    context: &Context,
    client: &Client,
    transaction: TransactionOptions,
    body: impl FnMut(Transaction) -> F,
) -> Result<Transacted<T>, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let left = || context.time_left(context.global.timeout());
    let options = TransactOptions { timeout: left(), transaction, ..Default::default() };
    let outcome = client.transact(options, body).await;
    // The outcome is final even if this times out.
    let _ = context.runtime.timeout(left(), client.wait_for_cleanup()).await;
    outcome
}

/// Prints an acknowledgement in JSON mode, where scripts expect a document, and nothing otherwise.
pub(super) fn acknowledge(context: &Context) -> Result<(), Failure> {
    match context.global.output {
        Format::Table => Ok(()),
        Format::Json => print_fields(Format::Json, &Acknowledged { acknowledged: true }),
    }
}
