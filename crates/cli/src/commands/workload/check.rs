//! `workload check`: checks a history that was recorded earlier or by another program.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use cribwork_checker::{History, Options, Report, check_all};
use cribwork_types::CodedError;

use crate::args::Format;
use crate::output::failure::{Failure, exit};
use crate::output::print_fields;

/// Maximum number of violations per checker in the error message. The report lists more.
const QUOTED_MAX: usize = 3;

/// Runs every checker that applies to the history in `path`, and prints the report.
pub(crate) fn check(path: &Path, options: &Options, format: Format) -> Result<(), Failure> {
    let report = check_all(&read(path)?, None, options);
    print_fields(format, &report)?;
    check_verdict(&report)
}

fn read(path: &Path) -> Result<History, Failure> {
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| Failure::system(&name, &error))?;
    History::read(BufReader::new(file))
        .map_err(|error| Failure::new(error.code(), format!("{name}: {error}"), error.hint()))
}

fn check_verdict(report: &Report) -> Result<(), Failure> {
    let mut violations = Vec::new();
    let mut inconclusive = Vec::new();
    for verdict in &report.verdicts {
        let checker = verdict.checker;
        for violation in verdict.violations.iter().take(QUOTED_MAX) {
            violations.push(format!("{checker}: {}", violation.what));
        }
        if verdict.exhausted {
            inconclusive.push(format!("{checker} gave up"));
        }
    }
    if !violations.is_empty() {
        let message = format!("an invariant is violated: {}", violations.join("; "));
        let hint = "keep the history, and the data directories and logs of all nodes";
        let failure = Failure::new("CW-CLI-VIOLATED", message, hint);
        return Err(Failure { exit: exit::VIOLATED, ..failure });
    }
    inconclusive
        .extend(report.missing.iter().map(|checker| format!("{checker} had nothing to check")));
    if inconclusive.is_empty() && report.verdicts.iter().all(|verdict| verdict.checked == 0) {
        inconclusive.push("no checker had anything to check".to_owned());
    }
    if inconclusive.is_empty() {
        return Ok(());
    }
    let message = format!("the result is inconclusive: {}", inconclusive.join("; "));
    let hint = "check that the recording is complete; if a checker gave up, raise --steps";
    Err(Failure::new("CW-CLI-UNCHECKED", message, hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: &str = r#"{"kind":"put","key":"k","value":"a"}"#;
    const GET: &str = r#"{"kind":"get","key":"k","value":"a"}"#;
    const GET_NOTHING: &str = r#"{"kind":"get","key":"k","value":null}"#;

    /// Checks a history of acknowledged operations that ran sequentially.
    fn checked(ops: &[&str], options: &Options) -> Result<(), Failure> {
        let mut text = String::new();
        for (index, op) in ops.iter().enumerate() {
            let times = format!(r#""invoke":{},"complete":{}"#, 2 * index, 2 * index + 1);
            text += &format!(r#"{{"process":1,{times},"outcome":"ok","op":{op}}}"#);
            text.push('\n');
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        check(file.path(), options, Format::Json)
    }

    #[test]
    fn a_correct_history_passes() {
        assert_eq!(checked(&[PUT, GET], &Options::default()), Ok(()));
    }

    #[test]
    fn a_lost_write_is_a_violation() {
        let failure = checked(&[PUT, GET_NOTHING], &Options::default()).unwrap_err();
        assert_eq!((failure.code.as_str(), failure.exit), ("CW-CLI-VIOLATED", exit::VIOLATED));
        assert!(failure.message.contains("not linearizable"), "{}", failure.message);
    }

    #[test]
    fn an_empty_history_is_inconclusive() {
        let failure = checked(&[], &Options::default()).unwrap_err();
        assert_eq!((failure.code.as_str(), failure.exit), ("CW-CLI-UNCHECKED", exit::FAILED));
    }

    #[test]
    fn a_required_checker_must_check_something() {
        let options = Options { required: ["bank".to_owned()].into(), ..Options::default() };
        let failure = checked(&[PUT, GET], &options).unwrap_err();
        assert_eq!(failure.message, "the result is inconclusive: bank had nothing to check");
    }

    #[test]
    fn a_checker_that_gives_up_is_inconclusive() {
        let options = Options { steps_max: 1, ..Options::default() };
        let failure = checked(&[PUT, PUT, GET], &options).unwrap_err();
        assert_eq!(failure.message, "the result is inconclusive: linearizable gave up");
    }

    #[test]
    fn a_malformed_line_is_named() {
        let failure = checked(&[PUT, "{}"], &Options::default()).unwrap_err();
        assert_eq!(failure.code, "CW-CHECKER-SYNTAX");
        assert!(failure.message.contains("line 2"), "{}", failure.message);
    }
}
