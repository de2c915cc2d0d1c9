//! `backup create`.

use std::num::NonZeroU64;

use cribwork_backup::{Access, CreateOptions};
use cribwork_types::KeyRange;
use rustix::fs::Mode;

use super::open;
use super::summary::{Summary, summaries_table};
use crate::args::S3;
use crate::context::Context;
use crate::context::deadline::{Kind, within};
use crate::output::failure::Failure;
use crate::output::{note, print};

const RAW_NOTE: &str =
    "raw keys have no snapshot: their copy is consistent only if no client wrote them meanwhile";

pub(super) async fn create(
    context: &Context,
    url: &str,
    s3: S3,
    spans: Option<Vec<KeyRange>>,
    bytes_per_second: Option<NonZeroU64>,
) -> Result<(), Failure> {
    // A backup holds all the data in plaintext, so only its owner may read it.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let (repository, bar) = open(context, url, s3, Access::Create)?;
    let defaults = CreateOptions::default();
    let options =
        CreateOptions { spans: spans.unwrap_or(defaults.spans), bytes_per_second, ..defaults };
    within(context, Kind::Stream, async {
        let client = context.connect().await?;
        let manifest = repository.create(&client, &options).await?;
        bar.clear();
        if manifest.raw_rows() > 0 {
            note(&context.global, RAW_NOTE);
        }
        let summary = Summary::new(&manifest);
        print(context.global.output, &summary, |it| summaries_table(std::slice::from_ref(it)))
    })
    .await
}
