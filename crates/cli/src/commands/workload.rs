//! `workload`: runs a workload, prints its report and derives the exit status from it.

mod check;
mod feed;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

use cribwork_checker::{History, Options as CheckOptions};
use cribwork_client::{Client, ClientOptions};
use cribwork_types::Runtime;
use cribwork_workload::{
    AppendOptions, BankMethod, BankOptions, HistoryReport, KeyLayout, KvOptions, KvReport,
    LoadStop, RegisterOptions, SkewOptions, Summary, Verdict, WorkloadError, YcsbOptions,
    run_append_on, run_bank_on, run_kv_on, run_register_on, run_skew_on, run_ycsb_on,
};

use self::check::check;
use crate::args::{Format, Workload};
use crate::context::Context;
use crate::context::signals::on_interrupt;
use crate::output::failure::{Failure, exit};
use crate::output::{print_fields, stderr_line};

pub(crate) async fn workload(context: &Context, workload: Workload) -> Result<(), Failure> {
    let stop = LoadStop::paced(workload.rate());
    let interrupted = stop.clone();
    on_interrupt(move || {
        let was_running = interrupted.end_load();
        if was_running {
            stderr_line("ending the load early; press Ctrl-C again to exit without a report");
        }
        was_running
    })?;
    stop.control(Box::pin(run(context, workload))).await
}

async fn run(context: &Context, workload: Workload) -> Result<(), Failure> {
    let format = context.global.output;
    if let Workload::Check(flags) = &workload {
        return check(&flags.file, &CheckOptions::from(flags), format);
    }
    let (layout, method) = (workload.layout()?, workload.bank_method()?);
    let without_refresh = workload.without_refresh();
    let options = ClientOptions { without_refresh, ..context.options() };
    let client = context.in_keyspace(context.connect_with(options).await?).await?;
    match workload {
        Workload::Bank(options) => {
            let options = BankOptions::from(options);
            bank(&client, &context.runtime, &options, &layout, method, format).await
        }
        Workload::Register(flags) => {
            let options = RegisterOptions::from(&flags);
            let run = run_register_on(&client, &context.runtime, &options, &layout);
            run_recorded(run, flags.file.as_deref(), format).await
        }
        Workload::Append(flags) => {
            let options = AppendOptions::from(&flags);
            let run = run_append_on(&client, &context.runtime, &options, &layout);
            run_recorded(run, flags.history.file.as_deref(), format).await
        }
        Workload::Skew(flags) => {
            let options = SkewOptions::from(&flags);
            let run = run_skew_on(&client, &context.runtime, &options, &layout);
            run_recorded(run, flags.history.as_deref(), format).await
        }
        Workload::Kv(options) => {
            let options = KvOptions::from(options);
            let report: KvReport = run_kv_on(&client, &context.runtime, &options, &layout).await?;
            print_fields(format, &report)?;
            require_success(&report.summary)
        }
        Workload::Ycsb(options) => {
            let options = YcsbOptions::from(options);
            let report = run_ycsb_on(&client, &context.runtime, &options, &layout).await?;
            print_fields(format, &report)?;
            require_success(&report.summary)
        }
        Workload::Feed(flags) => feed::latency(context, &client, flags).await,
        Workload::Check(_) => unreachable!("it is handled above, without a connection"),
    }
}

/// Runs the bank workload and prints its report.
pub(crate) async fn bank(
    client: &Client,
    runtime: &Arc<dyn Runtime>,
    options: &BankOptions,
    layout: &KeyLayout,
    method: BankMethod,
    format: Format,
) -> Result<(), Failure> {
    let report = run_bank_on(client, runtime, options, layout, method).await?;
    print_fields(format, &report)?;
    check_verdict(report.verdict, &report.evidence)
}

/// Runs a workload that records a history, saves the history to `path` if given, and prints the report.
async fn run_recorded(
    run: impl Future<Output = Result<(HistoryReport, History), WorkloadError>>,
    path: Option<&Path>,
    format: Format,
) -> Result<(), Failure> {
    let file = path.map(create).transpose()?;
    let (report, history) = run.await?;
    if let Some(file) = file {
        save(file, &history)?;
    }
    print_fields(format, &report)?;
    check_verdict(report.verdict, &report.evidence)
}

/// Opens the history file. This happens before the load, so that a mistyped path fails immediately. An earlier history
/// stays until there is a new one.
fn create(path: &Path) -> Result<File, Failure> {
    File::options()
        .create(true)
        .append(true)
        .open(path)
        .map_err(|error| Failure::system(&path.display().to_string(), &error))
}

fn save(file: File, history: &History) -> Result<(), Failure> {
    let hint = "check the disk; the run itself was not affected";
    let failed = |why: String| Failure::new("CW-CLI-SYSTEM", format!("history: {why}"), hint);
    // A pipe or a device cannot be truncated.
    if file.metadata().is_ok_and(|it| it.is_file()) {
        file.set_len(0).map_err(|error| failed(error.to_string()))?;
    }
    let mut file = BufWriter::new(file);
    history.write(&mut file).map_err(|error| failed(error.to_string()))?;
    file.flush().map_err(|error| failed(error.to_string()))
}

pub(crate) fn check_verdict(verdict: Verdict, evidence: &[String]) -> Result<(), Failure> {
    let evidence = evidence.join("; ");
    match verdict {
        Verdict::Holds => Ok(()),
        Verdict::Violated => Err(Failure {
            exit: exit::VIOLATED,
            ..Failure::new(
                "CW-CLI-VIOLATED",
                format!("an invariant is violated: {evidence}"),
                "keep the data directories and logs of all nodes, and report this",
            )
        }),
        Verdict::Unchecked => Err(Failure::new(
            "CW-CLI-UNCHECKED",
            format!("the result is inconclusive: {evidence}"),
            "check `cribwork status` for ranges without a leader, then run the workload again",
        )),
    }
}

fn require_success(summary: &Summary) -> Result<(), Failure> {
    if summary.ops > 0 {
        return Ok(());
    }
    let message = format!("no operation succeeded, {} failed", summary.errors);
    let hint = "check `cribwork status` for ranges without a leader";
    Err(Failure::new("CW-CLI-NO-OPERATION", message, hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_determines_the_exit_status() {
        let evidence = ["account 3 is gone".to_owned()];
        assert_eq!(check_verdict(Verdict::Holds, &[]), Ok(()));
        let violated = check_verdict(Verdict::Violated, &evidence).unwrap_err();
        assert_eq!(violated.exit, exit::VIOLATED);
        assert!(violated.message.contains("account 3 is gone"));
        assert_eq!(check_verdict(Verdict::Unchecked, &evidence).unwrap_err().exit, exit::FAILED);
    }

    #[test]
    fn only_a_new_history_replaces_an_earlier_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let content = || std::fs::read_to_string(file.path()).unwrap();
        std::fs::write(file.path(), "earlier").unwrap();
        let opened = create(file.path()).unwrap();
        assert_eq!(content(), "earlier");
        save(opened, &History::default()).unwrap();
        assert_eq!(content(), "");
    }

    #[test]
    fn a_load_without_success_has_failed() {
        assert_eq!(require_success(&Summary { ops: 1, errors: 5, ..Default::default() }), Ok(()));
        assert!(require_success(&Summary::default()).is_err());
    }
}
