//! Asks the user to confirm a bulk or irreversible change to data (decision 0101).
//!
//! A command describes what would be lost in a [`Plan`]. With `--dry-run` it prints the plan and stops. At a terminal
//! it shows the plan and asks. Otherwise it notes the plan on stderr and continues.

use std::io::{self, BufRead, IsTerminal, Write};
use std::ops::ControlFlow;

use cribwork_types::mutant;
use serde::Serialize;

use super::Context;
use super::deadline::{Kind, within};
use crate::args::{AllowEmpty, Consent, Format, Global};
use crate::output::failure::Failure;
use crate::output::{escaped, line, note, print_fields};

/// The most that is read of an answer. A terminal's line is no longer.
const ANSWER_BYTES_MAX: u64 = 4096;

/// What a command is about to delete or replace.
#[derive(Debug, Serialize)]
pub(crate) struct Plan {
    /// Where it happens, such as "the cluster at HOST:PORT".
    target: String,
    changes: Vec<Change>,
}

#[derive(Debug, Serialize)]
struct Change {
    action: Action,
    /// The object of the action, with any number in it.
    what: String,
    /// Null unless the change concerns keys, and they have been counted.
    keys: Option<u64>,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Delete,
    Replace,
}

impl Change {
    /// The change as an infinitive, and as a participle.
    fn texts(&self) -> (String, String) {
        let (verb, participle) = match self.action {
            Action::Delete => ("delete", "deleting"),
            Action::Replace => ("replace", "replacing"),
        };
        (format!("{verb} {}", self.what), format!("{participle} {}", self.what))
    }
}

/// `count` with a noun whose plural ends in "s".
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl Plan {
    pub(crate) fn new(target: impl Into<String>) -> Self {
        Self { target: target.into(), changes: Vec::new() }
    }

    /// An empty plan for the cluster of `--endpoints`, and the keyspace of `--keyspace`.
    pub(crate) fn in_cluster(global: &Global) -> Self {
        Self::new(place("the cluster", &global.endpoints.join(","), global.keyspace.as_deref()))
    }

    /// Adds a deletion, unless it is known to concern no key.
    pub(crate) fn delete(&mut self, what: impl Into<String>, keys: Option<u64>) {
        self.add(Action::Delete, what.into(), keys);
    }

    /// Adds a replacement, unless it is known to concern no key.
    pub(crate) fn replace(&mut self, what: impl Into<String>, keys: Option<u64>) {
        self.add(Action::Replace, what.into(), keys);
    }

    fn add(&mut self, action: Action, what: String, keys: Option<u64>) {
        if keys != Some(0) {
            self.changes.push(Change { action, what, keys });
        }
    }

    /// What a dry run says.
    fn forecast(&self) -> Vec<String> {
        let target = &self.target;
        if self.changes.is_empty() {
            return vec![format!("would delete nothing in {target}")];
        }
        self.changes.iter().map(|it| format!("would {} in {target}", it.texts().0)).collect()
    }

    fn print(&self, format: Format) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct DryRun<'p> {
            dry_run: bool,
            #[serde(flatten)]
            plan: &'p Plan,
        }
        match format {
            Format::Json => print_fields(format, &DryRun { dry_run: true, plan: self }),
            Format::Table => self.forecast().iter().try_for_each(|it| line(escaped(it).as_bytes())),
        }
    }

    /// Shows the plan on `screen`, and fails unless `keyboard` agrees.
    fn ask(&self, keyboard: impl BufRead, mut screen: impl Write) -> Result<(), Failure> {
        let mut question = format!("In {}, this command will:\n", escaped(&self.target));
        for change in &self.changes {
            question += &format!("  {}\n", escaped(&change.texts().0));
        }
        let mut answer = Vec::new();
        write!(screen, "{question}Continue? [y/N] ")
            .and_then(|()| keyboard.take(ANSWER_BYTES_MAX).read_until(b'\n', &mut answer))
            .map_err(|error| Failure::system("the terminal", &error))?;
        if !answer.ends_with(b"\n") {
            // Ctrl-D leaves the cursor behind the question.
            let _ = writeln!(screen);
        }
        if matches!(answer.to_ascii_lowercase().trim_ascii(), b"y" | b"yes") {
            return Ok(());
        }
        let hint = "answer y to continue, or pass --yes to skip the question";
        Err(Failure::new("CW-CLI-DECLINED", "not confirmed, so nothing was changed", hint))
    }
}

/// Names a cluster in a plan or a message.
pub(crate) fn place(name: &str, addresses: &str, keyspace: Option<&str>) -> String {
    let keyspace = keyspace.map(|it| format!("keyspace {it} of ")).unwrap_or_default();
    format!("{keyspace}{name} at {addresses}")
}

impl Consent {
    /// True if the command asks before it deletes. A question that nobody can see or answer would hang a script.
    pub(crate) fn asks(self) -> bool {
        !self.dry_run && !self.yes && io::stdin().is_terminal() && io::stderr().is_terminal()
    }

    /// True if someone reads the plan before anything happens. Only then may it take time or further rights to make.
    pub(crate) fn reviews(self) -> bool {
        self.dry_run || self.asks()
    }

    /// Applies the rule. It breaks after a dry run. Call it outside any deadline, because it may wait for an answer.
    pub(crate) fn confirm(self, global: &Global, plan: &Plan) -> Result<ControlFlow<()>, Failure> {
        if self.dry_run {
            return plan.print(global.output).map(ControlFlow::Break);
        }
        self.announce(global, plan).map(ControlFlow::Continue)
    }

    /// As [`Self::confirm`], for a command that carries out its own dry run and prints its own report.
    pub(crate) fn announce(self, global: &Global, plan: &Plan) -> Result<(), Failure> {
        match &plan.changes[..] {
            [] => {}
            _ if self.dry_run => plan.forecast().iter().for_each(|it| note(global, it)),
            _ if self.asks() => plan.ask(io::stdin().lock(), io::stderr())?,
            changes => changes.iter().for_each(|it| note(global, &it.texts().1)),
        }
        Ok(())
    }

    /// Runs `work` like [`within`], if the rule allows it. The deadline starts again after a question.
    pub(crate) async fn guard(
        self,
        context: &Context,
        kind: Kind,
        plan: impl Future<Output = Result<Plan, Failure>>,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let (global, plan, work) = (&context.global, Box::pin(plan), Box::pin(work));
        if !self.reviews() {
            let both = async {
                self.announce(global, &plan.await?)?;
                work.await
            };
            return within(context, kind, both).await;
        }
        match self.confirm(global, &within(context, Kind::BulkRead, plan).await?)? {
            ControlFlow::Break(()) => Ok(()),
            ControlFlow::Continue(()) => within(context, kind, work).await,
        }
    }
}

impl AllowEmpty {
    /// Call it when the empty `source` is about to replace `data`. It fails without `--allow-empty`.
    pub(crate) fn check(self, source: &str, data: &str) -> Result<(), Failure> {
        if self.allow_empty || mutant!("empty-source-replaces") {
            return Ok(());
        }
        Err(empty_source(source, data))
    }
}

/// The refusal to replace `data` with the empty `source`.
pub(crate) fn empty_source(source: &str, data: &str) -> Failure {
    Failure::new(
        "CW-CLI-EMPTY-SOURCE",
        format!("{source} is empty, and would replace {data}; nothing was changed"),
        "check the source, and the options that select its keys; if it is right, add --allow-empty",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(answer: &[u8]) -> (bool, String) {
        let (mut plan, mut screen) = (Plan::new("here"), Vec::new());
        plan.delete("user \x1b[2J", None);
        plan.replace("0 keys", Some(0));
        (plan.ask(answer, &mut screen).is_ok(), String::from_utf8(screen).unwrap())
    }

    #[test]
    fn only_a_yes_is_consent() {
        for answer in ["y\n", "Y\r\n", " yes \n"] {
            assert!(ask(answer.as_bytes()).0, "{answer:?}");
        }
        for answer in [&b""[..], b"\n", b"n\n", b"\ny\n", b"yes please\n", b"\xff\n"] {
            assert!(!ask(answer).0, "{answer:?}");
        }
    }

    #[test]
    fn the_question_shows_names_as_text() {
        let shown = "In here, this command will:\n  delete user \\x1b[2J\nContinue? [y/N] ";
        assert_eq!(ask(b"n\n").1, shown);
    }

    #[test]
    fn an_empty_source_needs_its_own_flag() {
        let check = |allow_empty| AllowEmpty { allow_empty }.check("a", "b");
        assert!(check(false).is_err(), "an empty source replaced data");
        assert_eq!(check(true), Ok(()));
    }
}
