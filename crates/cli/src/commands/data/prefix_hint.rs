//! The note for a prefix that is typed as text, while the keys are tuples.

use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, tuple_text};

use super::Api;
use super::read::Scanner;
use crate::args::Listing;
use crate::context::Context;
use crate::output::note;

/// Says how to select the tuples whose first string starts with the prefix of `span`, if `span` itself has no key.
pub(super) async fn note_tuples(context: &Context, client: &Client, api: Api, span: &KeyRange) {
    // The user may lack the right to read the tuples, and the command does not depend on them.
    if let Ok(Some(tuple)) = find(context, client, api, span).await {
        let text = format!(
            "no key has this prefix, but some tuples start with that text; for those, pass --prefix '{tuple}'"
        );
        note(&context.global, &text);
    }
}

async fn find(
    context: &Context,
    client: &Client,
    api: Api,
    span: &KeyRange,
) -> Result<Option<String>, ClientError> {
    let is_prefix = !span.start.is_empty() && *span == KeyRange::prefix(&span.start);
    if !is_prefix || tuple_text::format(&span.start).is_some() {
        return Ok(None);
    }
    let first = async |span| {
        let listing = Listing { limit: Some(1), keys_only: true, ..Listing::default() };
        let page = Scanner::new(context, client, api, span, listing).await?.next().await?;
        Ok::<_, ClientError>(page.into_iter().flatten().next().map(|(key, _)| key))
    };
    let Some(key) = first(KeyRange::prefix(tuple_text::string_prefix(&span.start))).await? else {
        return Ok(None);
    };
    if first(span.clone()).await?.is_some() {
        return Ok(None);
    }
    // A zero ends the first string.
    Ok(key.split_inclusive(|byte| *byte == 0).next().and_then(tuple_text::format))
}
