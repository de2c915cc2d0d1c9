//! Namespaces are separate from each other, and from the keys of TiKV's clients.

use cribwork_client::Client;
use cribwork_proto::cribwork::namespaces::namespaces_client::NamespacesClient;
use cribwork_proto::cribwork::namespaces::{
    ExportRequest, HistoryRequest, HoldRequest, LeasesRequest,
};
use cribwork_proto::etcd::etcdserverpb::LeaseRevokeRequest;
use cribwork_types::KeyRange;
use tonic::Code;

use super::client::{Etcd, ask, assert_refused, pair_of, wait};
use super::{DEFAULT_PORT, cluster_with, connect, start};

#[test]
fn namespaces_share_no_keys_revisions_leases_or_events() {
    let settings = format!("{DEFAULT_PORT}etcd.namespaces = ['events=127.0.0.1:0']");
    let mut cluster = cluster_with(1, &settings);
    let [main, events] = ["default", "events"].map(|name| connect(&mut cluster, 0, name));
    let mut watcher = events.watch(0);
    assert_eq!([main.put("k", "1").unwrap(), main.put("k", "2").unwrap()], [2, 3]);
    let id = main.put_leased("leased", 600);
    main.compact(3).unwrap();

    assert_eq!(events.all(1).unwrap().count, 0);
    assert_eq!(events.put("k", "event").unwrap(), 2);
    let seen = watcher.events_until(2);
    assert_eq!(seen.len(), 1);
    assert!(pair_of(&seen[0]).value == "event" && seen[0].prev_kv.is_none(), "{seen:?}");
    let revoked = ask(events.leases().lease_revoke(LeaseRevokeRequest { id }));
    assert_refused(revoked, Code::NotFound, "etcdserver: requested lease not found");
    assert_eq!(events.delete_all().deleted, 1);
    assert_eq!(main.all(0).unwrap().count, 2);
    assert_ne!(main.client_urls(), events.client_urls());
}

#[test]
fn tikv_clients_neither_see_nor_destroy_a_namespace() {
    let (mut cluster, etcd) = start(1);
    etcd.put("k", "etcd").unwrap();
    for space in ["kv", "txn"] {
        cluster.run(&[space, "get", "k"]).fails(1, &["CW-CLI-ABSENT"]);
        cluster.run(&[space, "put", "k", space]).ok();
    }
    let before = etcd.all(0).unwrap().kvs;
    assert!(before.len() == 1 && before[0].value == "etcd", "{before:?}");
    wait(async {
        let client = Client::connect_to(cluster.endpoints()).await.unwrap();
        let everything = || KeyRange::new("", "");
        assert_eq!(client.raw().scan(everything(), 100).await.unwrap().len(), 1);
        client.raw().delete_range(everything()).await.unwrap();
        client.unsafe_destroy_range(everything()).await.unwrap();
    });
    cluster.run(&["txn", "get", "k"]).fails(1, &["CW-CLI-ABSENT"]);

    // After a restart, no cache can hide a loss.
    cluster.node(0).stop("TERM").ok();
    cluster.node(0).restart();
    let etcd = connect(&mut cluster, 0, "default");
    assert_eq!(etcd.all(0).unwrap().kvs, before);
    assert_eq!(etcd.put("k", "again").unwrap(), 3);
}

#[test]
fn the_calls_of_a_backup_create_no_namespace() {
    let (cluster, _etcd) = start(1);
    let mut node = NamespacesClient::new(Etcd::connect(&cluster.endpoints()[0]).0);
    for (name, expected) in [("default", None), ("absent", Some(Code::Unavailable))] {
        let export = ExportRequest { namespace: name.into(), revision: 1, ..Default::default() };
        let history = HistoryRequest { namespace: name.into(), ..Default::default() };
        let leases = LeasesRequest { namespace: name.into(), ..Default::default() };
        let hold = HoldRequest { namespace: name.into(), ..Default::default() };
        let errors = [
            ask(node.export(export)).err(),
            ask(node.history(history)).err(),
            ask(node.leases(leases)).err(),
            ask(node.hold(hold)).err(),
        ];
        assert_eq!(errors.map(|it| it.map(|it| it.code())), [expected; 4], "{name}");
    }
}
