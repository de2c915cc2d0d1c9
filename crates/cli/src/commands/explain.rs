//! `explain`: the placement driver's decisions and their reasons.

use cribwork_proto::cribwork::admin::explain_request::Subject;

use crate::args::{Explain, Format};
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{escaped_lines, line, print_fields};

type Explanation = cribwork_console::shapes::Explanation<u64>;

/// The text output. Times are relative to the last entry, which is the current assessment.
fn text(explanation: &Explanation) -> String {
    let now = explanation.decisions.last().map_or(0, |last| last.time_ms);
    let mut lines = Vec::new();
    for decision in &explanation.decisions {
        let when = match now.saturating_sub(decision.time_ms) {
            0 => "now".to_owned(),
            age => format!("{:.1}s ago", age as f64 / 1000.0),
        };
        lines.push(format!("{when}  {}: {}", decision.scheduler, decision.summary));
        for candidate in &decision.candidates {
            let why = candidate.rejected_because.as_deref().unwrap_or("chosen");
            lines.push(format!("    store {} (score {}): {why}", candidate.store, candidate.score));
        }
    }
    lines.join("\n")
}

pub(crate) async fn explain(context: &Context, subject: Explain) -> Result<(), Failure> {
    let subject = match subject {
        Explain::Range { id } => Subject::Range(id),
        Explain::Store { id } => Subject::Store(id),
    };
    let explanation = Explanation::from(context.admin().explain(subject).await?);
    match context.global.output {
        Format::Json => print_fields(Format::Json, &explanation),
        Format::Table => line(escaped_lines(&text(&explanation)).as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use cribwork_proto::cribwork::admin;

    use super::*;

    fn response() -> admin::ExplainResponse {
        let rejected = |store, why: &str| admin::CandidateInfo {
            store,
            score: 7,
            rejected_because: why.to_owned(),
        };
        let decision = |time_ms, chosen_store, candidates| admin::DecisionInfo {
            time_ms,
            scheduler: "repair".to_owned(),
            chosen_store,
            candidates,
            summary: "range 1: it has its 3 replicas".to_owned(),
        };
        let decisions = vec![
            decision(5_000, 4, vec![rejected(2, "is down"), rejected(4, "")]),
            decision(6_500, 0, Vec::new()),
        ];
        admin::ExplainResponse { subject: "range 1".to_owned(), decisions }
    }

    #[test]
    fn explanations_have_the_documented_shape() {
        let json = serde_json::to_string(&Explanation::from(response())).unwrap();
        assert_eq!(
            json,
            r#"{"subject":"range 1","decisions":[{"time_ms":5000,"scheduler":"repair","chosen":4,"candidates":[{"store":2,"score":7,"rejected_because":"is down"},{"store":4,"score":7,"rejected_because":null}],"summary":"range 1: it has its 3 replicas"},{"time_ms":6500,"scheduler":"repair","chosen":null,"candidates":[],"summary":"range 1: it has its 3 replicas"}]}"#
        );
    }

    #[test]
    fn explanations_print_in_time_order() {
        let text = text(&Explanation::from(response()));
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[0], "1.5s ago  repair: range 1: it has its 3 replicas");
        assert_eq!(lines[1], "    store 2 (score 7): is down");
        assert_eq!(lines[2], "    store 4 (score 7): chosen");
        assert!(lines[3].starts_with("now  "));
    }
}
