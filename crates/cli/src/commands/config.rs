//! `config`: shows and changes cluster-wide settings.

use crate::args::{ConfigCommand, surprises};
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::shapes::{Setting, settings_table};
use crate::output::{print, warn};

pub(crate) async fn config(context: &Context, command: ConfigCommand) -> Result<(), Failure> {
    let (key, value) = match &command {
        ConfigCommand::Get { key } => (key.as_deref().unwrap_or_default(), None),
        ConfigCommand::Set { key, value } => (key.as_str(), Some(value.as_str())),
        ConfigCommand::Reset { key } if ["tls", "auth"].contains(&key.trim()) => {
            let hint = format!("to turn it off, run `cribwork config set {key} off`");
            return Err(Failure::usage(
                format!("{key} protects the cluster, and is not reset"),
                &hint,
            ));
        }
        ConfigCommand::Reset { key } => (key.as_str(), Some("default")),
    };
    let settings = context.admin().config(key, value).await?;
    for warning in settings.iter().filter_map(|it| surprises::of_setting(&it.key, &it.value)) {
        warn(&context.global, &warning);
    }
    let settings: Vec<_> = settings.into_iter().map(Setting::from).collect();
    print(context.global.output, &settings, settings_table)
}
