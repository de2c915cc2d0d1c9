//! Log levels, and filters that give modules levels of their own.

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];
/// Modules that log and whose name is one word, like a misspelt level.
const MODULES: [&str; 9] =
    ["cribwork", "openraft", "tokio", "mio", "tonic", "tower", "hyper", "h2", "axum"];

/// Reads a level, or a list such as `info,cribwork_client=debug`, and spells it as a `tracing` filter. Empty text
/// means `info`.
pub fn parse_log_level(text: &str) -> Result<String, String> {
    let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
    let directives: Vec<String> = items.map(directive).collect::<Result<_, _>>()?;
    Ok(if directives.is_empty() { "info".to_owned() } else { directives.join(",") })
}

fn directive(text: &str) -> Result<String, String> {
    // Filters on spans and fields have a grammar of their own, which the logger checks.
    if text.contains(['[', ']']) {
        return Ok(text.to_owned());
    }
    let is_module = text.contains(['_', ':']) || MODULES.contains(&text);
    match text.split_once('=') {
        Some((_, "")) => Ok(text.to_owned()),
        Some((module, name)) => Ok(format!("{}={}", module.trim(), level(name.trim())?)),
        None if is_module => Ok(text.to_owned()),
        // The logger would take any other word for a module, and log nothing.
        None => level(text),
    }
}

fn level(text: &str) -> Result<String, String> {
    let lower = text.to_ascii_lowercase();
    let is_number = lower.parse().is_ok_and(|number: usize| number < LEVELS.len());
    match lower.as_str() {
        "warning" => Ok("warn".to_owned()),
        known if is_number || LEVELS.contains(&known) => Ok(lower),
        _ => Err(format!("{text:?} is not a log level: use {}", LEVELS.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_filters_are_spelt_for_the_logger() {
        for (text, filter) in [
            ("Warning", "warn"),
            (" INFO\r", "info"),
            ("", "info"),
            ("4", "4"),
            ("info, openraft = WARNING,", "info,openraft=warn"),
            ("cribwork_server,openraft", "cribwork_server,openraft"),
            ("h2[conn{id=1}]=debug", "h2[conn{id=1}]=debug"),
        ] {
            assert_eq!(parse_log_level(text).as_deref(), Ok(filter));
        }
    }

    #[test]
    fn a_misspelt_level_is_refused() {
        for text in ["verbose", "infoo", "9", "eror,openraft=info", "info,openraft=loud"] {
            assert!(parse_log_level(text).unwrap_err().contains("is not a log level"), "{text}");
        }
    }
}
