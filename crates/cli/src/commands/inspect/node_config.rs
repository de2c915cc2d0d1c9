//! `cribwork node-config`: the settings that a running node uses.

use comfy_table::Table;
use serde::Serialize;

use super::check::{Check, RESPONSE_TIMEOUT, WaitFor, not_responding};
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
    let contact = check.contact_of(store)?;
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

fn settings_table(config: &NodeConfig<'_>) -> Table {
    let mut rows = table(["KEY", "VALUE"]);
    rows.add_rows(config.settings.iter().map(|it| vec![&it.key, &it.value]));
    rows
}
