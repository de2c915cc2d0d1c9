//! `cribwork node-config`: the settings that a running node uses.

use comfy_table::Table;
use serde::Serialize;

use super::check::{Check, RESPONSE_TIMEOUT, WaitFor};
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{print, table};

#[derive(Serialize)]
struct NodeConfig<'c> {
    /// The address that was queried.
    address: &'c str,
    /// Null if the node is not a member of a cluster.
    store: Option<u64>,
    settings: Vec<Setting>,
}

/// A key and its value, in configuration file syntax.
#[derive(Serialize)]
struct Setting {
    key: String,
    value: String,
}

pub(super) async fn node_config(context: &Context, store: Option<u64>) -> Result<(), Failure> {
    let deadline = context.runtime.now().saturating_add(context.global.timeout());
    let check = Check::run(context, WaitFor::None).await;
    check.require_admission(context).await?;
    let survey = &check.survey;
    let is_member = |address: &str| survey.members().any(|(at, _)| at == address);
    let found = survey.contacts.iter().find(|contact| match store {
        Some(_) => contact.store() == store && is_member(&contact.address),
        None => contact.answer.is_ok(),
    });
    let contact = found.ok_or_else(|| match store.filter(|_| survey.cluster().is_some()) {
        Some(store) if survey.nodes().iter().any(|node| node.store == store) => {
            not_responding(format!("store {store} is not responding"))
        }
        Some(store) => {
            let hint = "list the stores with `cribwork nodes`";
            Failure::new("CW-CLI-NOT-FOUND", format!("store {store} does not exist"), hint)
        }
        None => check.failure(),
    })?;
    let address = &contact.address;
    let limit = RESPONSE_TIMEOUT.min(deadline.saturating_sub(context.runtime.now()));
    let report = context.prober().settings(address, limit).await;
    let report =
        report.map_err(|why| not_responding(format!("{address} is not responding: {why}")))?;
    if report.settings.is_empty() {
        let message =
            format!("the node at {address} runs a build that does not report its settings");
        let hint = "upgrade it, or read its flags, environment and configuration file";
        return Err(Failure::new("CW-CLI-OLD-NODE", message, hint));
    }
    let settings = report.settings.into_iter().map(|it| Setting { key: it.key, value: it.value });
    let config = NodeConfig { address, store: contact.store(), settings: settings.collect() };
    print(context.global.output, &config, settings_table)
}

fn not_responding(message: String) -> Failure {
    let hint = "start the node, or pass its listen address in --endpoints";
    Failure { retryable: true, ..Failure::new("CW-CLI-UNHEALTHY", message, hint) }
}

fn settings_table(config: &NodeConfig<'_>) -> Table {
    let mut rows = table(["KEY", "VALUE"]);
    rows.add_rows(config.settings.iter().map(|it| vec![&it.key, &it.value]));
    rows
}
