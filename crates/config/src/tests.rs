//! Tests of the settings, through their released forms.

use std::time::Duration;

use cribwork_engine::DiskSpace;
use cribwork_types::StoreId;

use super::*;

fn message(text: &str) -> String {
    Config::from_toml(text).and_then(|config| config.check()).unwrap_err().to_string()
}

#[test]
fn reads_all_kinds_of_settings() {
    let config = Config::from_toml(
        r#"
            data-dir = "/var/lib/cribwork"
            listen = "0.0.0.0:1"
            advertise = "a.example:1"
            join = ["a.example:1", "b.example:1"]
            [engine]
            block-cache = "64MiB"
            wal-max = 1048576
            [raft]
            lease = "900ms"
            [log]
            format = "json"
            "#,
    )
    .unwrap();
    config.check().unwrap();
    assert_eq!(config.engine.block_cache, 64 << 20);
    assert_eq!(config.engine.wal_max, 1 << 20);
    assert_eq!(config.engine.options().data_memtable_bytes, 16 << 20, "the default");
    assert_eq!(config.raft.options(StoreId(3)).lease, Duration::from_millis(900));
    assert_eq!(config.log.format, LogFormat::Json);
    assert_eq!(Config::from_toml("").unwrap(), Config::default());
    Config::default().check().unwrap();
}

#[test]
fn the_file_accepts_the_same_values_as_flags() {
    let plain = "listen = 'a:1'\njoin = ['a:1', 'b:2']\nrebuild-damaged = true\nlog.level = 'warn'";
    for text in [
        "listen = 'http://a:1/'\njoin = 'a:1, b:2,'\nrebuild-damaged = 'Yes'\nlog.level = 'WARNING'",
        "listen = ' a:1'\nadvertise = ''\njoin = ['a:1,b:2', '', 'a:1']\nrebuild-damaged = 1\n\
             log = { level = 'warn', format = 'Human' }",
    ] {
        assert_eq!(Config::from_toml(text).unwrap(), Config::from_toml(plain).unwrap(), "{text}");
    }
    assert_eq!(Config::from_toml("workers = '2'").unwrap().workers, 2);
    assert!(message("engine.background-jobs = 65536").contains("too large"));
    for line in ["log.level = 'loud'", "rebuild-damaged = 2", "join = ['a:1', 2]", "http = 80"] {
        let refusal = message(&format!("\n{line}"));
        assert!(refusal.contains("line 2") && refusal.contains(line), "{refusal}");
    }
}

#[test]
fn a_small_volume_limits_the_bytes_in_flight() {
    let mib = |capacity_mib: u64| {
        let disk = DiskSpace { capacity_bytes: capacity_mib << 20, available_bytes: 0 };
        Limits::default().commands_within(disk).bytes_in_flight_max >> 20
    };
    assert_eq!([1000, 10_000, 100_000, 0].map(mib), [16, 100, 512, 512]);
}

#[test]
fn errors_name_the_line_and_the_key() {
    let misspelt = message("listen = \"a:1\"\nzoen = \"x\"");
    assert!(misspelt.contains("line 2") && misspelt.contains("zoen"), "{misspelt}");
    let unit = message("[raft]\n\nlease = \"700\"");
    assert!(unit.contains("line 3") && unit.contains("500ms"), "{unit}");
    let size = message("[engine]\nblock-cache = \"lots\"");
    assert!(size.contains("line 2") && size.contains("64MiB"), "{size}");
    assert!(message("workers = -1").contains("line 1"));
}

#[test]
fn checks_what_types_cannot() {
    assert!(message("listen = \"0.0.0.0:20160\"").contains("advertise"));
    assert!(message("listen = \"20160\"").contains("HOST:PORT"));
    assert!(message("join = [\"a\"]").contains("HOST:PORT"));
    assert!(message("advertise = 'a:0'").contains("advertise"));
    assert!(message("engine.block-cache = 512").contains("engine.block-cache"));
    assert!(message("engine.data-memtable = 0").contains("engine.data-memtable"));
    Config::from_toml("engine.block-cache = 0").unwrap().check().unwrap();
    let url = Config { join: vec!["http://a:1".to_owned()], ..Config::default() };
    assert!(url.check().unwrap_err().to_string().contains("join"));
    assert!(message("workers = 0").contains("workers"));
    assert!(message("rebuild-damaged = true").contains("join"));
    assert!(message("[engine]\nbackground-writes = 1024").contains("background-writes"));
    assert!(message("[raft]\nlease = \"10ms\"").contains("raft.lease"));
    assert!(message("[raft]\nsnapshot-rate = \"1KiB\"").contains("snapshot-rate"));
    assert!(message("[raft]\nliveness-timeout = \"1ms\"").contains("liveness"));
}
