//! `backup` and `restore`.
//!
//! - `create` (with `follow`), `inspect` (`list` and `verify`), `prune`, `restore`: the commands.
//! - `keys`: `keygen`, and the options that name keys.
//! - `progress`: the progress bar.
//! - `report`: tells the cluster the results, and `forget`.
//! - `summary`: how a backup is printed.

mod create;
mod inspect;
mod keys;
mod progress;
mod prune;
mod report;
mod restore;
mod summary;
mod unmatched;

use std::sync::Arc;

use cribwork_backup::{
    Access, CreateOptions, FollowOptions, PruneOptions, Repository, S3Options, Scratch,
};
use cribwork_types::KeyRange;

pub(super) use self::progress::Bar;
use self::report::Chain;
pub(crate) use self::restore::{Unfinished, restore, unfinished};
use super::data::span::with_prefix;
use crate::args::{Backup, Keys, S3, TempDir};
use crate::context::Context;
use crate::output::failure::Failure;

pub(crate) async fn backup(context: &Context, command: Backup) -> Result<(), Failure> {
    let existing = |url: &str, s3| open(context, url, s3, Access::Existing);
    match command {
        Backup::Create { url, full, full_every, no_cursor, source, s3 } => {
            let keys = keys::recipients(&source)?;
            let options = CreateOptions { full, no_cursor, ..create::options(source)? };
            let chain = Chain { context, url: &url, keys: &options.spans.clone() };
            chain.watching(create::create(chain, s3, keys, options, full_every)).await
        }
        Backup::Follow { url, interval, full_every, source, s3 } => {
            let keys = keys::recipients(&source)?;
            let options = FollowOptions { create: create::options(source)?, interval, full_every };
            let chain = Chain { context, url: &url, keys: &options.create.spans.clone() };
            chain.watching(create::follow(chain, s3, keys, options)).await
        }
        Backup::List { url, identity, s3 } => {
            let keys = keys::identities(&identity)?;
            inspect::list(context, &existing(&url, s3)?.0.with_keys(keys)).await
        }
        Backup::Verify { url, at, against, identity, temp_dir, s3 } => {
            let keys = keys::identities(&identity)?;
            let (repository, bar) = existing(&url, s3)?;
            let repository = repository.with_scratch(scratch(temp_dir)).with_keys(keys);
            inspect::verify(context, &repository, &bar, at, against).await
        }
        Backup::Prune { url, keep, older_than, consent, s3 } => {
            let options = PruneOptions { keep, older_than, dry_run: consent.dry_run };
            prune::prune(context, &url, &existing(&url, s3)?.0, options, consent).await
        }
        Backup::Forget { url } => report::forget(context, &url).await,
        Backup::Keygen { file, post_quantum } => keys::keygen(context, &file, post_quantum),
    }
}

/// Opens the repository at `url`, with a progress bar for its operations.
fn open(
    context: &Context,
    url: &str,
    s3: S3,
    access: Access,
) -> Result<(Repository, Arc<Bar>), Failure> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let options = S3Options {
        endpoint: s3.s3_endpoint,
        instance_credentials: s3.s3_instance_credentials,
        variables: variables.collect(),
    };
    let storage = cribwork_backup::open_with_retry_time(url, access, &options, s3.retry_time)?;
    let bar = Arc::new(Bar::default());
    Ok((Repository::new(storage, context.runtime.clone()).with_progress(bar.clone()), bar))
}

fn scratch(TempDir { temp_dir }: TempDir) -> Scratch {
    let defaults = Scratch::default();
    Scratch { directory: temp_dir.or(defaults.directory), ..defaults }
}

/// The selected spans; `None` if no option selects any.
fn spans(Keys { prefix, span }: Keys) -> Result<Option<Vec<KeyRange>>, Failure> {
    let bounded =
        span.as_chunks::<2>().0.iter().map(|pair| KeyRange::new(pair[0].clone(), pair[1].clone()));
    let spans: Vec<KeyRange> = prefix.into_iter().map(with_prefix).chain(bounded).collect();
    if spans.iter().any(KeyRange::is_empty) {
        return Err(Failure::usage("END must be greater than START", "put the lower bound first"));
    }
    Ok(Some(spans).filter(|spans| !spans.is_empty()))
}
