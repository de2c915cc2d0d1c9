//! `rule`: shows and changes placement rules. The cluster keeps the rule `NAME` as the setting `rule.NAME`.

use cribwork_proto::cribwork::admin::Setting;
use serde::Serialize;

use crate::args::{RuleCommand, RuleSet};
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{hex, print, table};

const PREFIX: &str = "rule.";
/// The value of a rule that does not exist.
const NONE: &str = "none";

#[derive(Serialize)]
struct Row {
    name: String,
    rule: String,
    met: bool,
    status: String,
}

fn row(Setting { key, value, meaning, .. }: Setting) -> Option<Row> {
    let name = key.strip_prefix(PREFIX)?.to_owned();
    Some(Row { name, rule: value, met: meaning.starts_with("Met"), status: meaning })
}

fn text(set: RuleSet) -> String {
    let fields = [
        ("prefix", set.prefix.map(|prefix| format!("0x{}", hex(&prefix)))),
        ("namespace", set.namespace),
        ("voters", Some(set.voters)),
        ("non_voters", set.non_voters),
        ("leaders", set.leaders),
    ];
    let word = |(field, value): (&str, Option<String>)| {
        Some(format!("{field}={}", value?.replace(", ", ",")))
    };
    fields.into_iter().filter_map(word).collect::<Vec<_>>().join(" ")
}

/// Makes the change, if any, and prints all rules.
pub(crate) async fn rule(context: &Context, command: RuleCommand) -> Result<(), Failure> {
    let admin = context.admin();
    match command {
        RuleCommand::List => {}
        RuleCommand::Set(set) => {
            admin.config(&format!("{PREFIX}{}", set.name), Some(&text(set))).await?;
        }
        RuleCommand::Delete { name } => {
            let key = format!("{PREFIX}{name}");
            if admin.config(&key, None).await?.iter().all(|it| it.value == NONE) {
                let hint = "`cribwork rule list` shows the rules";
                return Err(Failure::usage(format!("there is no rule {name:?}"), hint));
            }
            admin.config(&key, Some(NONE)).await?;
        }
    }
    let rules: Vec<Row> = admin.config("", None).await?.into_iter().filter_map(row).collect();
    print(context.global.output, &rules, |rules| {
        let mut rows = table(["NAME", "RULE", "STATUS"]);
        for it in rules {
            rows.add_row(vec![it.name.clone(), it.rule.clone(), it.status.clone()]);
        }
        rows
    })
}
