//! `feed follow`: passes a feed to the printer, and commits the printed checkpoints to the cursor.

use std::pin::pin;
use std::time::Duration;

use cribwork_client::bulk::Retry;
use cribwork_client::feed::{
    Cursor, CursorOptions, Feed, FeedError, FeedEvent, FeedOptions, Position,
};
use cribwork_client::{Client, ClientError};
use cribwork_types::{KeyRange, RuntimeExt, Timestamp};
use futures::FutureExt;
use tokio::sync::watch;

use super::printer::{self, Printed, Printer};
use crate::args::Follow;
use crate::args::time::Time;
use crate::commands::data::span::selected;
use crate::context::Context;
use crate::context::deadline::Kind;
use crate::context::signals::Signals;
use crate::output::failure::Failure;
use crate::output::{note, warn};

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between warnings while the feed delivers nothing, not even checkpoints.
const STALL_WARNING_INTERVAL: Duration = Duration::from_secs(15);
/// How long a reader that has stopped reading may delay the exit.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The last checkpoint that has been flushed to stdout.
type Flushed = watch::Receiver<Option<Timestamp>>;

/// Why the command stops following.
enum Ending {
    /// The printer has ended, after `--until` or a failure of the feed or of stdout.
    Printed(Result<(), Failure>),
    CursorLost(ClientError),
    /// By a signal or a closed pipe.
    Stopped,
}

/// Where the printed feed begins and ends.
#[derive(Clone, Copy)]
struct Bounds {
    /// The history of the starting position, which is printed before any node has named one; 0 if it is unknown.
    first_history_id: u64,
    until: Timestamp,
}

pub(super) async fn follow(context: &Context, flags: Follow) -> Result<(), Failure> {
    if flags.raw {
        let hint = "write the keys with `txn put` or in transactions, and omit --raw";
        return Err(Failure::usage("raw keys have no history, so they have no change feed", hint));
    }
    let spans = selected(&flags.keys)?;
    let absolute = |time: Option<Time>| {
        time.filter(|it| !matches!(it, Time::Relative { .. })).map(Time::timestamp)
    };
    if let Some(start) = absolute(flags.after.map(|after| after.time)) {
        check_until(start, absolute(flags.until))?;
    }
    let reset = flags.cursor.as_deref().filter(|_| flags.reset);
    let plan = super::cursors::plan(context, flags.consent, reset);
    let work = async {
        let mut signals = Signals::take()?;
        let (feed, mut cursor, bounds) = tokio::select! {
            opened = open(context, &flags, spans) => opened?,
            () = signals.next() => return Ok(()),
            () = printer::pipe_closed(context) => return Ok(()),
        };
        let (printer, mut printed) = printer::start(context, feed.cluster_id());
        let flushed = printed.checkpoint.clone();
        let ending = tokio::select! {
            outcome = print_all(context, feed, bounds, printer, &mut printed) => Ending::Printed(outcome),
            error = keep_committing(context, cursor.as_mut(), &flushed) => Ending::CursorLost(error),
            () = signals.next() => Ending::Stopped,
            () = printer::pipe_closed(context) => Ending::Stopped,
        };
        let outcome = match ending {
            Ending::Printed(outcome) => outcome,
            Ending::Stopped => drain(context, printed).await,
            Ending::CursorLost(error) => {
                return drain(context, printed).await.and(Err(error.into()));
            }
        };
        let Some(cursor) = &mut cursor else { return outcome };
        tokio::select! {
            committed = commit(cursor, &flushed) => outcome.and(committed.map_err(Failure::from)),
            () = signals.next() => outcome,
        }
    };
    flags.consent.guard(context, Kind::Stream, plan, work).await
}

/// Lets the printer finish its queue, so that the output does not end within a line.
async fn drain(context: &Context, mut printed: Printed) -> Result<(), Failure> {
    context.runtime.timeout(DRAIN_TIMEOUT, printed.ended()).await.unwrap_or(Ok(()))
}

fn check_until(start: Timestamp, until: Option<Timestamp>) -> Result<(), Failure> {
    match until.filter(|until| *until < start) {
        Some(until) => Err(Failure::usage(
            format!("--until {until} is before the start of the feed, {start}"),
            "a feed starts at its cursor, at --after, or now; choose an earlier start or a later end",
        )),
        None => Ok(()),
    }
}

/// Returns the feed, its cursor and its bounds.
async fn open(
    context: &Context,
    flags: &Follow,
    spans: Vec<KeyRange>,
) -> Result<(Feed, Option<Cursor>, Bounds), Failure> {
    let client = context.connect().await?;
    let start = flags.after.map(|after| after.time);
    let now = retry(context).run(|| context.now_after(&client, start)).await?;
    let [start, until] = [start, flags.until].map(|time| time.map(|it| it.on_cluster(now)));
    let after = start.map(Position::at);
    let mut origin = flags.after.and_then(|after| after.cluster);
    let history_id = flags.after.map_or(0, |after| after.history_id);
    let (options, cursor) = match &flags.cursor {
        None => (FeedOptions { spans, after, unordered: false }, None),
        Some(name) => {
            // Checked first, so that an error neither leaves a new cursor nor resets one. The feed then starts at the
            // cursor, about which `origin` says nothing.
            if let Some(cluster) = origin.take() {
                retry(context).run(|| client.check_feed_cluster(cluster)).await?;
            }
            if let Some(ts) = start.filter(|_| history_id != 0) {
                check_history(context, &client, ts, history_id).await?;
            }
            if until.is_some() {
                let cursors = retry(context).run(|| client.cursors()).await?;
                if flags.reset || cursors.iter().all(|cursor| cursor.name != *name) {
                    check_until(start.unwrap_or(now), until)?;
                }
            }
            let options =
                CursorOptions { spans, after, max_lag: flags.max_lag, reset: flags.reset };
            let cursor = retry(context).run(|| client.open_cursor(name, options.clone())).await?;
            let position = cursor.position();
            if options.after.is_some_and(|after| after != *position) {
                let text = format!("cursor {name} resumes at {position}; --after needs --reset");
                note(&context.global, &text);
            }
            (cursor.feed_options(), Some(cursor))
        }
    };
    let feed = match origin {
        Some(cluster) => {
            retry(context)
                .run(|| client.resume_feed_in_history(cluster, history_id, options.clone()))
                .await?
        }
        None => retry(context).run(|| client.feed(options.clone())).await?,
    };
    // A feed that starts "now" takes its timestamp after `--until now` did.
    let starts_now = |until: Timestamp| start.is_none() && until >= now;
    let until = until.map(|it| if starts_now(it) { it.max(feed.position().ts) } else { it });
    check_until(feed.position().ts, until)?;
    let first_history_id = first_history_id(&client, &feed).await;
    Ok((feed, cursor, Bounds { first_history_id, until: until.unwrap_or(Timestamp::MAX) }))
}

/// The feed has passed this check already, so only an outage or an older node makes it fail.
async fn first_history_id(client: &Client, feed: &Feed) -> u64 {
    match feed.history_id() {
        0 => client.check_history(feed.position().ts, 0).await.map_or(0, |(_, id)| id),
        id => id,
    }
}

/// Refuses a position of another history.
async fn check_history(
    context: &Context,
    client: &Client,
    ts: Timestamp,
    history_id: u64,
) -> Result<(), ClientError> {
    match retry(context).run(|| client.check_history(ts, history_id)).await {
        // An existing cursor ignores the position, and a new one cannot start there.
        Err(error) if FeedError::of(&error) == Some(FeedError::TooOld) => Ok(()),
        checked => checked.map(drop),
    }
}

/// Repeats a call until it succeeds or fails permanently. Every call of this command is idempotent.
fn retry(context: &Context) -> Retry<'_, impl Fn(&ClientError)> {
    Retry::until(&*context.runtime, Duration::MAX)
        .reporting(|error| warn(&context.global, &format!("{error}; retrying")))
}

/// Prints the feed until it ends or fails, or stdout does. Returns once the thread has written what it was given.
async fn print_all(
    context: &Context,
    feed: Feed,
    bounds: Bounds,
    printer: Printer,
    printed: &mut Printed,
) -> Result<(), Failure> {
    let forwarded = forward(context, feed, bounds, printer).await;
    printed.ended().await?;
    Ok(forwarded?)
}

async fn forward(
    context: &Context,
    mut feed: Feed,
    Bounds { first_history_id, until }: Bounds,
    mut printer: Printer,
) -> Result<(), ClientError> {
    let history_id = |feed: &Feed| match feed.history_id() {
        0 => first_history_id,
        id => id,
    };
    // A cursor that a program has committed may lie within a timestamp, which is no checkpoint.
    let mut event = match feed.position() {
        Position { ts, within: None } => FeedEvent::Checkpoint(*ts),
        _ => next(context, &mut feed).await?,
    };
    while !reaches(&event, until) {
        if !printer.print(event, feed.deadline_ms(), history_id(&feed)).await {
            return Ok(());
        }
        event = next(context, &mut feed).await?;
    }
    printer.print(FeedEvent::Checkpoint(until), None, history_id(&feed)).await;
    Ok(())
}

/// True if `event` shows that all changes up to `until` have been delivered.
fn reaches(event: &FeedEvent, until: Timestamp) -> bool {
    match event {
        FeedEvent::Change(change) => change.commit_ts > until,
        FeedEvent::Checkpoint(ts) => *ts >= until,
    }
}

/// Waits for the next event, through outages.
async fn next(context: &Context, feed: &mut Feed) -> Result<FeedEvent, ClientError> {
    let mut retry = retry(context);
    loop {
        let mut event = pin!(feed.next());
        // Most events have arrived already, and need no timer.
        let mut received = event.as_mut().now_or_never();
        loop {
            match received {
                Some(Ok(event)) => return Ok(event),
                Some(Err(error)) => break retry.wait(error).await?,
                None => {
                    received =
                        context.runtime.timeout(STALL_WARNING_INTERVAL, &mut event).await.ok()
                }
            }
            if received.is_none() {
                warn(&context.global, "the feed is not advancing; run `cribwork feed status`");
            }
        }
    }
}

/// Commits periodically. Returns only after a permanent error, such as when another consumer has opened the cursor.
async fn keep_committing(
    context: &Context,
    cursor: Option<&mut Cursor>,
    flushed: &Flushed,
) -> ClientError {
    let Some(cursor) = cursor else { return std::future::pending().await };
    loop {
        context.runtime.sleep(COMMIT_INTERVAL).await;
        if let Err(error) = commit(cursor, flushed).await
            && let Err(error) = retry(context).wait(error).await
        {
            return error;
        }
    }
}

async fn commit(cursor: &mut Cursor, flushed: &Flushed) -> Result<(), ClientError> {
    let position = flushed.borrow().map(Position::at);
    match position.filter(|position| position > cursor.position()) {
        Some(position) => cursor.commit(&position).await,
        None => Ok(()),
    }
}
