//! The arguments of `rule`.

use bytes::Bytes;
use clap::{Args, Subcommand};

use super::parse;

pub(super) const RULE_HELP: &str = "\
A rule says where the replicas and leaders of some keys belong. A PLACE is a region, such as eu, or a zone, such as
eu/a; nodes get theirs from `start --zone REGION/ZONE`. The rule with the longest prefix applies. The rule named
default covers all other keys, and the placement driver.

Examples:
  cribwork rule set default --voters eu:2,us:2,ap:1 --leaders eu,us
  cribwork rule set catalog --prefix catalog/ --voters us:3 --non-voters eu:1,ap:1
  cribwork rule list";

/// Subcommands of `rule`.
#[derive(Debug, Subcommand)]
pub(crate) enum RuleCommand {
    /// List the rules, and show whether the ranges satisfy them
    List,
    /// Create or replace a rule
    Set(RuleSet),
    /// Delete a rule
    Delete {
        /// Name of the rule
        name: String,
    },
}

/// The arguments of `rule set`.
#[derive(Debug, Args)]
pub(crate) struct RuleSet {
    /// Name of the rule: letters, digits and _
    pub(crate) name: String,
    /// Apply to the raw and transactional keys with this prefix: text, a tuple, or 0x and hexadecimal digits
    #[arg(long, value_parser = parse::key, conflicts_with = "namespace")]
    pub(crate) prefix: Option<Bytes>,
    /// Apply to this etcd namespace
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    /// The voters, 3 or 5 in total; a count without a place may be anywhere
    #[arg(long, value_name = "PLACE:COUNT,...")]
    pub(crate) voters: String,
    /// Further replicas, which serve follower reads and do not vote
    #[arg(long, value_name = "PLACE:COUNT,...")]
    pub(crate) non_voters: Option<String>,
    /// Where leaders belong, in order of preference
    #[arg(long, value_name = "PLACE,...")]
    pub(crate) leaders: Option<String>,
}
