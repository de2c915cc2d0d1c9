//! Backups, restores and imports are clients, and have the rights of their users.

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

#[test]
fn an_import_names_the_row_that_its_user_may_not_write() {
    let t = Tenants::enforcing(1, &["writer"]);
    let file = t.rig.data.path().join("rows.csv");
    std::fs::write(&file, "key,value\na/1,x\na/2,x\na/3,x\nz/4,x\na/5,x\n").unwrap();
    for (api, end) in [("txn", "3 rows were written\n"), ("kv", "later rows up to line 6 may be")] {
        let import = t.rig.run("writer", &[api, "import", file.to_str().unwrap()]);
        import.fails(1, &[DENIED, r#"line 5: cannot write the key "z/4""#, "may not write", end]);
        assert_eq!(t.rig.run("root", &[api, "export"]).ok().lines().count(), 3);
    }
}
