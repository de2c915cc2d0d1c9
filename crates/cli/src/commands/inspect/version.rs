//! `cribwork version`. It succeeds without a cluster too: the program's own version is always known.

use comfy_table::Table;
use cribwork_server::health::Contact;
use cribwork_types::FeatureLevel;
use serde::Serialize;

use super::check::{Check, WaitFor};
use super::report::Endpoint;
use crate::args::{COMMIT, Format};
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::{line, print, table};

#[derive(Serialize)]
struct Versions<'c> {
    version: &'static str,
    commit: &'static str,
    feature_level: u32,
    nodes: Vec<NodeVersion<'c>>,
}

/// The version, commit and feature level are null if the node did not respond or its build does not report them.
#[derive(Serialize)]
struct NodeVersion<'c> {
    address: &'c str,
    store: Option<u64>,
    version: Option<&'c str>,
    commit: Option<&'c str>,
    feature_level: Option<u32>,
    /// Why the node did not respond.
    error: Option<String>,
}

impl<'c> NodeVersion<'c> {
    fn new(contact: &'c Contact) -> Self {
        let Endpoint { store, version, .. } = Endpoint::new(contact);
        let feature_level = version.and(contact.answer.as_ref().ok()).map(|it| it.feature_level);
        let error = contact.answer.as_ref().err().map(ToString::to_string);
        let commit = contact.answer.as_ref().ok().map(|it| &*it.commit).filter(|it| !it.is_empty());
        Self { address: &contact.address, store, version, commit, feature_level, error }
    }
}

pub(super) async fn version(context: &Context) -> Result<(), Failure> {
    let Check { survey, .. } = Check::run(context, WaitFor::None).await;
    let mut nodes: Vec<_> = survey.contacts.iter().map(NodeVersion::new).collect();
    nodes.sort_by_key(|node| (node.store.is_none(), node.store));
    let (version, feature_level) = (env!("CARGO_PKG_VERSION"), FeatureLevel::OWN.0);
    if context.global.output == Format::Table {
        line(
            format!("cribwork {version}, feature level {feature_level}, commit {COMMIT}\n")
                .as_bytes(),
        )?;
    }
    print(
        context.global.output,
        &Versions { version, commit: COMMIT, feature_level, nodes },
        versions_table,
    )
}

fn versions_table(versions: &Versions<'_>) -> Table {
    let mut rows = table(["STORE", "ADDRESS", "VERSION", "FEATURE LEVEL", "COMMIT"]);
    let or_dash = |number: Option<u64>| number.map_or("-".to_owned(), |it| it.to_string());
    for node in &versions.nodes {
        let version = node.version.or(node.error.as_deref()).unwrap_or("an older build");
        let level = or_dash(node.feature_level.map(u64::from));
        rows.add_row(vec![
            or_dash(node.store),
            node.address.to_owned(),
            version.to_owned(),
            level,
            node.commit.unwrap_or("-").to_owned(),
        ]);
    }
    rows
}
