//! Resolves a node's settings. In order of precedence: flags, environment variables, the file, the defaults.

use cribwork_server::{
    Config, ConsoleConfig, EncryptionConfig, EtcdConfig, EtcdNamespace, EtcdPortConfig,
    ExtraConfig, LogFormat, ServerError, TraceConfig, parse_duration, parse_size,
};
use cribwork_types::namespace::Name;

use super::traces;
use crate::args::{Global, LogStyle, NodeFlags, Start, path};
use crate::output::failure::Failure;

/// A node's resolved settings.
pub(super) struct Settings {
    pub(super) config: Config,
    pub(super) extra: ExtraConfig,
    /// The bytes that caches and budgets are sized for; `None` if the system does not report its memory.
    pub(super) memory: Option<u64>,
}

impl Settings {
    /// Every setting as a dotted key and a TOML value.
    pub(super) fn listed(&self) -> Vec<(String, String)> {
        self.listed_with(&self.extra.encryption)
    }

    /// The same without what may be secret.
    pub(super) fn listed_for_log(&self) -> Vec<(String, String)> {
        self.listed_with(&self.extra.encryption.without_commands())
    }

    fn listed_with(&self, encryption: &EncryptionConfig) -> Vec<(String, String)> {
        let fixed = [
            self.config.settings(&self.extra.limits),
            self.extra.security.settings(),
            encryption.settings(),
            self.extra.etcd.settings(),
            self.extra.console.settings(),
            self.extra.trace.settings(),
        ];
        let fixed = fixed.concat().into_iter().map(|(key, value)| (key.to_owned(), value));
        fixed.chain(self.extra.etcd.port_settings()).collect()
    }
}

/// Merges and validates the settings. clap has already filled in missing flags from the environment.
pub(super) fn settings(global: &Global, flags: &Start) -> Result<Settings, Failure> {
    let node = &flags.node;
    let Settings { mut config, mut extra, memory } = from_file(node)?;
    extra.commit = crate::args::COMMIT;
    let ExtraConfig { security, etcd, console, trace, .. } = &mut extra;
    let join = flags.join.as_ref().map(|lists| lists.join(","));
    let advertise = value("advertise", &node.advertise, Config::parse_address)?;
    let rebuild = value("rebuild-damaged", &flags.rebuild_damaged, Config::parse_bool)?;
    set(&mut config.data_dir, node.data_dir.clone());
    set(&mut config.listen, value("listen", &node.listen, Config::parse_address)?);
    set(&mut config.http, value("http", &node.http, Config::parse_address)?);
    set(&mut config.advertise, advertise.map(Some));
    set(&mut config.join, value("join", &join, Config::parse_addresses)?);
    set(&mut config.zone, flags.zone.clone());
    set(&mut config.workers, value("workers", &node.workers, parse_count)?);
    set(&mut config.rebuild_damaged, rebuild);
    set(&mut config.log.level, value("log-level", &global.log_level, Config::parse_log_level)?);
    config.log.format = match global.log_format {
        Some(LogStyle::Human) => LogFormat::Text,
        Some(LogStyle::Json) => LogFormat::Json,
        None => config.log.format,
    };
    config.check()?;
    let files = global.certificates.clone();
    set(&mut security.certs_dir, files.certs_dir.map(Some));
    set(&mut security.ca, files.tls_ca.map(Some));
    set(&mut security.users_ca, files.tls_users_ca.map(Some));
    set(&mut security.cert, files.tls_cert.map(Some));
    set(&mut security.key, files.tls_key.map(Some));
    set(&mut security.tls, value("tls", &node.tls, str::parse)?.map(Some));
    set(&mut security.audit_log, node.audit_log.clone().map(Some));
    set(&mut security.redact, value("redact", &node.redact, Config::parse_bool)?.map(Some));
    security.paths()?;
    let namespaces = node.etcd_namespace.as_ref().map(|lists| lists.join(";"));
    let advertise = value("etcd-advertise", &node.etcd_advertise, Config::parse_address)?;
    let interval = value("etcd-progress-interval", &node.etcd_progress_interval, parse_duration)?;
    set(
        &mut etcd.listen,
        value("etcd-listen", &node.etcd_listen, Config::parse_address)?.map(Some),
    );
    set(&mut etcd.advertise, advertise.map(Some));
    set(&mut etcd.namespaces, value("etcd-namespace", &namespaces, parse_namespaces)?);
    set(&mut etcd.progress_interval, interval);
    set(&mut etcd.name, value("etcd-name", &node.etcd_name, |name| Ok(name.to_owned()))?);
    set(&mut etcd.max_txn_ops, value("etcd-max-txn-ops", &node.etcd_max_txn_ops, parse_count)?);
    let bytes = value("etcd-max-request-bytes", &node.etcd_max_request_bytes, parse_size)?;
    set(&mut etcd.max_request_bytes, bytes);
    set_default_port(etcd, node)?;
    etcd.check(&config)?;
    let hosts = node.console_host.as_ref().map(|lists| lists.join(","));
    set(&mut console.mode, value("console", &node.console, str::parse)?);
    set(&mut console.hosts, value("console-host", &hosts, ConsoleConfig::parse_hosts)?);
    set(&mut trace.endpoint, node.trace_endpoint.clone().filter(|url| !url.trim().is_empty()));
    set(&mut trace.sample, value("trace-sample", &node.trace_sample, TraceConfig::parse_sample)?);
    traces::endpoint(trace)?;
    set_encryption(&mut extra.encryption, node)?;
    resolve_paths(&mut config, &mut extra)?;
    extra.encryption.check(&config.data_dir)?;
    Ok(Settings { config, extra, memory })
}

/// A flag for a key replaces the file's setting for that key, whether that names a file or a command.
fn set_encryption(encryption: &mut EncryptionConfig, node: &NodeFlags) -> Result<(), ServerError> {
    if node.encryption_key_file.is_some() || node.encryption_key_command.is_some() {
        encryption.key_file.clone_from(&node.encryption_key_file);
        encryption.key_command.clone_from(&node.encryption_key_command);
    }
    if node.old_encryption_key_file.is_some() || node.old_encryption_key_command.is_some() {
        encryption.old_key_file.clone_from(&node.old_encryption_key_file);
        encryption.old_key_command.clone_from(&node.old_encryption_key_command);
    }
    let decrypts = value("decrypt-store", &node.decrypt_store, Config::parse_bool)?;
    set(&mut encryption.decrypt_store, decrypts);
    Ok(())
}

/// Applies the flags of the port of the namespace `default`.
fn set_default_port(etcd: &mut EtcdConfig, node: &NodeFlags) -> Result<(), ServerError> {
    let port = etcd.port.entry(Name::DEFAULT.to_owned()).or_default();
    let metrics = value("etcd-metrics-listen", &node.etcd_metrics_listen, Config::parse_address)?;
    let names_user =
        value("etcd-client-cert-auth", &node.etcd_client_cert_auth, Config::parse_bool)?;
    let split = |text: &str| Ok(text.split(',').map(|origin| origin.trim().to_owned()).collect());
    set(&mut port.cert_file, node.etcd_cert_file.clone().map(Some));
    set(&mut port.key_file, node.etcd_key_file.clone().map(Some));
    set(&mut port.trusted_ca_file, node.etcd_trusted_ca_file.clone().map(Some));
    set(&mut port.client_cert_auth, names_user);
    set(&mut port.metrics_listen, metrics.map(Some));
    set(&mut port.cors, value("etcd-cors", &node.etcd_cors, split)?);
    etcd.port.retain(|_, port| *port != EtcdPortConfig::default());
    Ok(())
}

fn set<T>(setting: &mut T, flag: Option<T>) {
    if let Some(flag) = flag {
        *setting = flag;
    }
}

/// Parses the value of a flag. A blank one counts as not given, because service files pass `--flag ${VARIABLE}`.
fn value<T>(
    flag: &str,
    text: &Option<String>,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Option<T>, ServerError> {
    let text = text.as_deref().filter(|text| !text.trim().is_empty());
    text.map(parse).transpose().map_err(|why| {
        let variable = flag.replace('-', "_").to_uppercase();
        ServerError::Config(format!("{why} (--{flag}, CRIBWORK_{variable})"))
    })
}

fn parse_namespaces(text: &str) -> Result<Vec<EtcdNamespace>, String> {
    text.split(';').filter(|entry| !entry.trim().is_empty()).map(str::parse).collect()
}

fn parse_count(text: &str) -> Result<usize, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a whole number"))
}

/// Treats the paths of the file like those of flags.
fn resolve_paths(config: &mut Config, extra: &mut ExtraConfig) -> Result<(), ServerError> {
    let files = &mut extra.security;
    let paths = [
        &mut files.certs_dir,
        &mut files.ca,
        &mut files.users_ca,
        &mut files.cert,
        &mut files.key,
        &mut files.audit_log,
        &mut extra.encryption.key_file,
        &mut extra.encryption.old_key_file,
    ];
    let of_ports = extra
        .etcd
        .port
        .values_mut()
        .flat_map(|it| [&mut it.cert_file, &mut it.key_file, &mut it.trusted_ca_file]);
    for path in paths.into_iter().chain(of_ports).flatten().chain([&mut config.data_dir]) {
        *path = path::resolve(path.clone()).map_err(ServerError::Config)?;
    }
    Ok(())
}

/// Reads the file, and sizes what it omits for the node's memory.
fn from_file(node: &NodeFlags) -> Result<Settings, ServerError> {
    let chosen = value("memory", &node.memory, Config::parse_memory)?;
    let available = Config::available_memory();
    let (config, extra) = Config::load_with_override(node.config.as_deref(), available, chosen)?;
    Ok(Settings { memory: extra.memory.or(available), config, extra })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command, Serve};
    use crate::output::failure::exit;

    fn settings_of(line: &str) -> Result<Config, Failure> {
        resolve(line).map(|settings| settings.config)
    }

    fn resolve(line: &str) -> Result<Settings, Failure> {
        let words = ["cribwork", "start"].into_iter().chain(line.split_whitespace());
        let cli = Cli::try_parse_from(words).unwrap();
        let Command::Serve(Serve::Start(flags)) = cli.command else { panic!("{line}") };
        settings(&cli.global, &flags)
    }

    /// Every setting that has a flag, with its values in the file, the environment and the flag.
    const SETTINGS: [(&str, [&str; 3]); 10] = [
        ("data-dir", ["file", "environment", "flag"]),
        ("listen", ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]),
        ("http", ["127.0.0.1:4", "127.0.0.1:5", "127.0.0.1:6"]),
        ("advertise", ["a:1", "a:2", "a:3"]),
        ("join", ["b:1", "b:2", "b:3"]),
        ("zone", ["file", "environment", "flag"]),
        ("rebuild-damaged", ["true", "false", "true"]),
        ("workers", ["2", "3", "4"]),
        ("log.level", ["error", "info", "debug"]),
        ("log.format", ["human", "json", "human"]),
    ];

    /// Tells a child process of the precedence test which source should win: 0 file, 1 environment, 2 flags.
    const UP_TO: &str = "SETTINGS_UP_TO";

    /// A configuration file with each setting's value for `source`.
    fn file_of(source: usize) -> String {
        let line = |(key, values): &(&str, [&str; 3])| {
            let value = values[source];
            match *key {
                "workers" | "rebuild-damaged" => format!("{key} = {value}\n"),
                "join" => format!("{key} = [{value:?}]\n"),
                "log.format" => format!("{key} = {:?}\n", value.replace("human", "text")),
                _ => format!("{key} = {value:?}\n"),
            }
        };
        SETTINGS.iter().map(line).collect()
    }

    /// Asserts that the values of `source` win. The environment must already be set up for it.
    fn check_winner(source: usize) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cribwork.toml");
        std::fs::write(&path, file_of(0)).unwrap();
        let flag = |(key, values): &(&str, [&str; 3])| {
            format!(" --{}={}", key.replace('.', "-"), values[2])
        };
        let flags: String = SETTINGS.iter().filter(|_| source == 2).map(flag).collect();
        let config = settings_of(&format!("--config {}{flags}", path.display())).unwrap();
        std::fs::write(&path, file_of(source)).unwrap();
        assert_eq!(config, Config::load(Some(&path), Config::available_memory()).unwrap().0);
    }

    /// Each environment gets its own child process, which runs this same test.
    #[test]
    fn flags_override_the_environment_which_overrides_the_file() {
        if let Ok(source) = std::env::var(UP_TO) {
            return check_winner(source.parse().unwrap());
        }
        // A blank variable counts as not set, so the file wins.
        for (source, blank) in [(0, None), (0, Some("")), (0, Some(" ")), (1, None), (2, None)] {
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            let name = "flags_override_the_environment_which_overrides_the_file";
            child.arg(name).env(UP_TO, source.to_string());
            let others = ["endpoints", "config", "memory"].map(|key| (key, None));
            let given = SETTINGS.map(|(key, values)| (key, (source > 0).then_some(values[1])));
            for (key, value) in given.into_iter().chain(others) {
                let name = format!("CRIBWORK_{}", key.replace(['.', '-'], "_").to_uppercase());
                match value.or(blank) {
                    Some(value) => child.env(name, value),
                    None => child.env_remove(name),
                };
            }
            let ended = child.output().unwrap();
            let stdout = String::from_utf8_lossy(&ended.stdout);
            assert!(ended.status.success() && stdout.contains("1 passed"), "{source}: {stdout}");
        }
    }

    #[test]
    fn unset_settings_have_their_defaults() {
        let config = settings_of("--join a:1,b:2 --rebuild-damaged").unwrap();
        assert_eq!(config.join, ["a:1", "b:2"]);
        assert!(config.rebuild_damaged, "the bare flag means true");
        assert_eq!(config.http, Config::default().http);
    }

    #[test]
    fn flags_are_read_like_the_file() {
        let line = "--join http://a:1/,b:2, --join a:1,c:3 --listen=tcp://127.0.0.1:4 --advertise= \
                    --rebuild-damaged=Yes --log-level WARNING --memory 1.75G";
        let config = settings_of(line).unwrap();
        assert_eq!(config.join, ["a:1", "b:2", "c:3"]);
        assert_eq!((config.listen.as_str(), config.advertise), ("127.0.0.1:4", None));
        assert_eq!((config.rebuild_damaged, config.log.level.as_str()), (true, "warn"));
        assert_eq!(config.engine.block_cache, 64 << 20);
    }

    #[test]
    fn a_wrong_value_is_refused_with_its_flag_and_variable() {
        for (line, names) in [
            ("--listen 20160", "--listen, CRIBWORK_LISTEN"),
            ("--http https://a:1", "--http, CRIBWORK_HTTP"),
            ("--join a:1,b", "--join, CRIBWORK_JOIN"),
            ("--log-level loud", "--log-level, CRIBWORK_LOG_LEVEL"),
            ("--rebuild-damaged=maybe", "--rebuild-damaged, CRIBWORK_REBUILD_DAMAGED"),
            ("--redact maybe", "--redact, CRIBWORK_REDACT"),
            ("--console on", "--console, CRIBWORK_CONSOLE"),
            ("--console-host a:1", "--console-host, CRIBWORK_CONSOLE_HOST"),
            ("--workers two", "--workers, CRIBWORK_WORKERS"),
            ("--etcd-listen 2379", "--etcd-listen, CRIBWORK_ETCD_LISTEN"),
            ("--etcd-namespace a:1", "--etcd-namespace, CRIBWORK_ETCD_NAMESPACE"),
            ("--etcd-progress-interval 5", "CRIBWORK_ETCD_PROGRESS_INTERVAL"),
            ("--memory 512", "--memory, CRIBWORK_MEMORY"),
        ] {
            let failure = settings_of(line).unwrap_err();
            assert!(failure.exit == exit::USAGE && failure.message.contains(names), "{failure:?}");
        }
    }

    #[test]
    fn auditing_and_redaction_need_no_certificates() {
        let security = resolve("--audit-log audit.jsonl --redact false").unwrap().extra.security;
        assert_eq!(security.audit_log, Some("audit.jsonl".into()));
        assert_eq!(security.redact, Some(false));
        assert!(security.paths().unwrap().is_none());
        let keys: Vec<_> = security.settings().into_iter().map(|(key, _)| key).collect();
        assert!(keys.contains(&"security.redact") && !keys.contains(&"security.tls"), "{keys:?}");
    }

    #[test]
    fn a_wildcard_listen_address_requires_advertise() {
        let failure = settings_of("--listen 0.0.0.0:20160").unwrap_err();
        assert_eq!(failure.exit, exit::USAGE);
        assert!(failure.message.contains("advertise"), "{failure:?}");
        assert!(settings_of("--listen 0.0.0.0:20160 --advertise db1.example:20160").is_ok());
    }

    #[test]
    fn etcd_flags_override_the_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "[etcd]\nlisten = 'a:1'\nnamespaces = ['old=a:2']").unwrap();
        let flags = "--etcd-namespace b=a:3,b:3;c=a:4 --etcd-namespace d=a:5 --etcd-advertise b:1";
        let etcd =
            resolve(&format!("--config {} {flags}", file.path().display())).unwrap().extra.etcd;
        assert_eq!((etcd.listen.as_deref(), etcd.advertise.as_deref()), (Some("a:1"), Some("b:1")));
        let namespaces: Vec<_> = etcd.namespaces.iter().map(ToString::to_string).collect();
        assert_eq!(namespaces, ["b=a:3,b:3", "c=a:4", "d=a:5"]);
    }

    #[test]
    fn a_missing_config_file_is_named() {
        let failure = settings_of("--config /nonexistent/cribwork.toml").unwrap_err();
        assert!(failure.message.contains("/nonexistent/cribwork.toml"), "{failure:?}");
    }
}
