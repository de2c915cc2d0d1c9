//! The output of `health`, and the first part of that of `status`. Scripts rely on the JSON: fields may be added, but
//! never renamed.

use comfy_table::Table;
use cribwork_console::shapes::ProblemRow;
use cribwork_server::health::Contact;
use serde::Serialize;

use super::check::Check;
use crate::args::Format;
use crate::output::failure::Failure;
use crate::output::{escaped, line, print, table};

#[derive(Debug, Serialize)]
pub(super) struct Report<'c> {
    verdict: &'static str,
    summary: &'c str,
    problems: Vec<ProblemRow<'c, u64>>,
    warnings: Vec<ProblemRow<'c, u64>>,
    notes: &'c [String],
    endpoints: Vec<Endpoint<'c>>,
}

/// A report followed by additional fields.
#[derive(Serialize)]
pub(super) struct Extended<'c, T> {
    #[serde(flatten)]
    report: Report<'c>,
    #[serde(flatten)]
    more: T,
}

/// One of `--endpoints`. Fields that the node did not report are null.
#[derive(Debug, Serialize)]
pub(super) struct Endpoint<'c> {
    endpoint: &'c str,
    pub(super) store: Option<u64>,
    pub(super) version: Option<&'c str>,
    ready: Option<bool>,
    /// Why the node is not ready or did not respond.
    reason: Option<String>,
}

impl<'c> Endpoint<'c> {
    pub(super) fn new(contact: &'c Contact) -> Self {
        let report = contact.answer.as_ref().ok().filter(|report| !report.version.is_empty());
        let reason = match &contact.answer {
            Ok(report) => Some(report.not_ready.clone()).filter(|why| !why.is_empty()),
            Err(why) => Some(why.to_string()),
        };
        Self {
            endpoint: &contact.address,
            store: contact.store(),
            version: report.map(|report| report.version.as_str()),
            ready: report.map(|report| report.not_ready.is_empty()),
            reason,
        }
    }

    fn state(&self) -> String {
        match (self.ready, &self.reason) {
            (Some(_), None) => "ready".to_owned(),
            (Some(_), Some(why)) => format!("not ready: {why}"),
            (None, Some(why)) => why.clone(),
            (None, None) => "responding (older build)".to_owned(),
        }
    }
}

impl<'c> Report<'c> {
    pub(super) fn new(Check { survey, health }: &'c Check) -> Self {
        let endpoints = survey.contacts.iter().filter(|contact| contact.is_endpoint);
        Self {
            verdict: health.verdict.name(),
            summary: &health.summary,
            problems: health.problems.iter().map(ProblemRow::from).collect(),
            warnings: health.warnings.iter().map(ProblemRow::from).collect(),
            notes: &health.notes,
            endpoints: endpoints.map(Endpoint::new).collect(),
        }
    }

    pub(super) fn with<T>(self, more: T) -> Extended<'c, T> {
        Extended { report: self, more }
    }

    /// Prints the verdict on one line, then each problem and warning with its hint, then the notes.
    pub(super) fn print_verdict(&self) -> Result<(), Failure> {
        let mut lines = vec![format!("{}: {}", self.verdict, self.summary)];
        for (label, rows) in [("problem", &self.problems), ("warning", &self.warnings)] {
            for ProblemRow { message, hint, .. } in rows {
                lines.extend([format!("  {label}: {message}"), format!("     hint: {hint}")]);
            }
        }
        lines.extend(self.notes.iter().map(|note| format!("     note: {note}")));
        lines.iter().try_for_each(|text| line(escaped(text).as_bytes()))
    }

    pub(super) fn print_endpoints(&self) -> Result<(), Failure> {
        print(Format::Table, &self.endpoints, |endpoints| endpoints_table(endpoints))
    }
}

fn endpoints_table(endpoints: &[Endpoint<'_>]) -> Table {
    let mut rows = table(["ENDPOINT", "STORE", "VERSION", "STATE"]);
    for it in endpoints {
        let store = it.store.map_or("-".to_owned(), |store| store.to_string());
        let version = it.version.unwrap_or("-").to_owned();
        rows.add_row(vec![it.endpoint.to_owned(), store, version, it.state()]);
    }
    rows
}
