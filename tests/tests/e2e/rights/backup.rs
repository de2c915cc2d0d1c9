//! Backups and restores are clients, and have the rights of their users.

use super::calls::DENIED;
use super::{FOREIGN, MARKER, Tenants};

#[test]
fn a_user_backs_up_and_restores_only_its_own_keys() {
    let t = Tenants::enforcing(1, &["writer", "holder"]);
    t.rig.run("root", &["txn", "put", FOREIGN, MARKER]).ok();
    t.rig.run("writer", &["txn", "put", "a/k", "kept"]).ok();
    let url = |name: &str| t.rig.data.path().join(name).to_str().unwrap().to_owned();
    let (own, all) = (url("own"), url("all"));
    let create = ["backup", "create", &own, "--prefix", "a/"];
    t.rig.run("writer", &create).fails(1, &[DENIED, "hold"]);
    t.change("user grant writer holder");
    t.rig.run("writer", &["backup", "create", &all]).fails(1, &[DENIED, "may not read"]);
    t.rig.run("writer", &create).ok();

    t.rig.run("writer", &["txn", "delete", "a/k"]).ok();
    t.rig.run("writer", &["restore", &own]).fails(1, &[DENIED]);
    t.change("role grant writer write --space txn --prefix 0xffffffffffffffffff");
    t.rig.run("writer", &["restore", &own]).ok();
    for (key, value) in [("a/k", "kept"), (FOREIGN, MARKER)] {
        assert_eq!(t.rig.run("root", &["txn", "get", key]).ok().trim(), value);
    }
    t.assert_nothing_leaked();
}
