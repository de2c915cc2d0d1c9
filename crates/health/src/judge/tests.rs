//! Each fault, applied to the survey of a healthy cluster.

use cribwork_proto::cribwork::admin::{StatusResponse, StoreInfo};
use cribwork_proto::cribwork::monitor::{
    BlockingHold, BlockingTransaction, CertificateExpiry, CriticalZone, LaggingReplica,
    LapsedCursor, Link, NamespaceUsage, PlacementFigures, PortAccess, StoreAge,
};

use super::*;
use crate::PlacementView;

const HOUR_MS: u64 = 3_600_000;

fn row(store: u64) -> NodeInfo {
    NodeInfo { store, address: format!("n{store}:1"), state: "up".into(), ..NodeInfo::default() }
}

/// Stores 1 to `stores`, all of them endpoints. Store 1 leads placement.
pub(crate) fn healthy(stores: u64) -> Survey {
    let placement_stores: Vec<u64> = (1..=stores.min(3)).collect();
    let remembered = |it: NodeInfo| StoreInfo {
        id: it.store,
        address: it.address,
        state: it.state,
        ..StoreInfo::default()
    };
    let figures =
        PlacementFigures { replication_factor: 3, slow_sync_ms: 100, ..Default::default() };
    let contact = |store| {
        let report = NodeReport {
            cluster_id: 7,
            instance: store,
            version: "1".into(),
            node: Some(row(store)),
            stores: (1..=stores).map(row).map(remembered).collect(),
            placement_stores: placement_stores.clone(),
            placement_leader: 1,
            sync_ms: Some(2),
            placement: (store == 1).then_some(figures),
            ..NodeReport::default()
        };
        Contact { address: row(store).address, is_endpoint: true, answer: Ok(report) }
    };
    let contacts = (1..=stores).map(contact).collect();
    let status = StatusResponse {
        cluster_id: 7,
        ranges: 10,
        placement_leader: 1,
        placement_stores,
        ..StatusResponse::default()
    };
    let nodes = (1..=stores).map(row).collect();
    Survey { contacts, placement: Some(PlacementView { status, nodes }) }
}

pub(crate) fn report(survey: &mut Survey, store: usize) -> &mut NodeReport {
    survey.contacts[store - 1].answer.as_mut().unwrap()
}

fn view(survey: &mut Survey) -> &mut PlacementView {
    survey.placement.as_mut().unwrap()
}

pub(crate) fn kill(survey: &mut Survey, store: usize) {
    survey.contacts[store - 1].answer = Err(NoAnswer::NoConnection("refused".into()));
    for report in survey.contacts.iter_mut().filter_map(|it| it.answer.as_mut().ok()) {
        report.silent_peers.push(store as u64);
    }
}

type Found = (Verdict, Vec<(Kind, Option<u64>)>);

fn found(survey: &Survey) -> Found {
    let health = judge(survey);
    assert!(health.problems.iter().all(|problem| !problem.hint.is_empty()));
    (health.verdict, health.problems.iter().map(|it| (it.kind, it.store)).collect())
}

fn after(fault: impl FnOnce(&mut Survey)) -> Found {
    let mut survey = healthy(3);
    fault(&mut survey);
    found(&survey)
}

fn degraded(kind: Kind, store: u64) -> Found {
    (Verdict::Degraded, vec![(kind, Some(store))])
}

fn states(survey: &Survey) -> Vec<String> {
    survey.nodes().into_iter().map(|node| node.state).collect()
}

#[test]
fn one_node_is_healthy_and_told_that_it_has_no_redundancy() {
    let three = judge(&healthy(3));
    assert_eq!((three.verdict, &*three.summary), (Verdict::Healthy, "3 nodes, 10 ranges"));
    assert_eq!(three.notes, [""; 0]);
    let one = judge(&healthy(1));
    assert_eq!((one.verdict, &*one.summary), (Verdict::Healthy, "1 node, 10 ranges"));
    assert!(one.notes[0].starts_with("no redundancy: 1 node"), "{one:?}");
}

#[test]
fn a_dead_store_is_one_problem_before_placement_misses_it() {
    let mut survey = healthy(3);
    kill(&mut survey, 3);
    report(&mut survey, 1).lagging.push(LaggingReplica { range: 4, store: 3 });
    assert_eq!(found(&survey), degraded(Kind::Down, 3));
    assert_eq!(states(&survey), ["up", "up", "down"]);
    assert!(judge(&survey).problems[0].hint.contains("cribwork decommission 3"));
    view(&mut survey).nodes[2].state = "decommissioned".into();
    let health = judge(&survey);
    assert_eq!(health.verdict, Verdict::Healthy);
    assert_eq!(health.notes[0], "the endpoint n3:1 does not answer (refused)");
}

#[test]
fn a_lost_quorum_is_reported_whether_or_not_the_leader_knows() {
    let mut survey = healthy(3);
    kill(&mut survey, 2);
    kill(&mut survey, 3);
    let problems = vec![(Kind::NoQuorum, None), (Kind::Down, Some(2)), (Kind::Down, Some(3))];
    assert_eq!(found(&survey), (Verdict::Unavailable, problems.clone()));
    survey.placement = None;
    assert_eq!(found(&survey), (Verdict::Unavailable, problems));
    assert_eq!(states(&survey), ["up", "down", "down"]);
    assert!(judge(&survey).problems.iter().all(|problem| problem.hint.contains("store recover")));
    let electing = after(|survey| survey.placement = None);
    assert_eq!(electing, (Verdict::Unavailable, vec![(Kind::NoPlacementLeader, None)]));
}

#[test]
fn a_range_can_lose_its_quorum_while_placement_has_one() {
    let mut survey = healthy(5);
    kill(&mut survey, 4);
    kill(&mut survey, 5);
    assert_eq!(found(&survey).0, Verdict::Degraded);
    report(&mut survey, 1).placement.as_mut().unwrap().without_quorum = 2;
    let health = judge(&survey);
    assert_eq!(health.verdict, Verdict::Unavailable);
    assert_eq!(health.summary, "no quorum in 2 of 10 ranges, and 2 more problems");
}

#[test]
fn a_placement_group_without_its_replicas_is_a_problem_once_there_are_nodes_for_them() {
    let problems = [4, 5].map(|nodes| {
        let mut survey = healthy(nodes);
        report(&mut survey, 1).placement.as_mut().unwrap().replication_factor = 5;
        view(&mut survey).status.placement_stores = vec![1, 2, 3];
        found(&survey).1
    });
    assert_eq!(problems, [vec![], vec![(Kind::UnderReplicated, None)]]);
}

#[test]
fn a_store_must_answer_at_the_address_that_it_advertises() {
    let mut survey = healthy(3);
    view(&mut survey).nodes[2].address = "n2:1".into();
    assert_eq!(found(&survey), degraded(Kind::DuplicateAddress, 3));
    view(&mut survey).nodes[2].address = "nowhere:1".into();
    let answer = Err(NoAnswer::TimedOut);
    survey.contacts.push(Contact { address: "nowhere:1".into(), is_endpoint: false, answer });
    assert_eq!(found(&survey), degraded(Kind::Unreachable, 3));
    assert_eq!(states(&survey), ["up", "up", "unreachable"]);

    let only_from_here = after(|survey| view(survey).nodes[1].state = UNREACHABLE.into());
    assert_eq!(only_from_here, degraded(Kind::Unreachable, 2));
    let mut alone = healthy(1);
    view(&mut alone).nodes[0].address = "nowhere:1".into();
    assert_eq!(found(&alone), (Verdict::Unavailable, vec![(Kind::Unreachable, Some(1))]));
}

#[test]
fn what_a_node_reports_of_itself_degrades_the_cluster() {
    type Fault = fn(&mut NodeReport);
    let faults: [(Kind, Fault); 8] = [
        (Kind::Stopping, |it| it.stopping = true),
        (Kind::Disconnected, |it| it.silent_peers.push(3)),
        (Kind::UnstableNetwork, |it| it.unstable_peers.push(1)),
        (Kind::DiskFull, |it| it.node.as_mut().unwrap().disk_full = true),
        (Kind::SlowDisk, |it| it.stalls.push(stall(2, "log", false))),
        (Kind::WrongClock, |it| it.wrong_clock = true),
        (Kind::Differing, |it| it.differing = 1),
        (Kind::NotReady, |it| it.not_ready = "no".into()),
    ];
    for (kind, fault) in faults {
        assert_eq!(after(|survey| fault(report(survey, 2))), degraded(kind, 2));
    }
}

#[test]
fn a_partition_is_blamed_on_the_store_that_is_alone() {
    let found = after(|survey| {
        report(survey, 1).silent_peers = vec![2];
        report(survey, 2).silent_peers = vec![1, 3];
        report(survey, 3).silent_peers = vec![2];
    });
    assert_eq!(found, degraded(Kind::Disconnected, 2));
}

#[test]
fn a_tunnelled_link_is_named_once_with_its_direction() {
    let mut survey = healthy(3);
    report(&mut survey, 3).links.push(Link { store: 2, via: 1, round_trip_us: Some(600_000) });
    assert_eq!(found(&survey), degraded(Kind::LinkCut, 3));
    let expected = "the link from store 3 to store 2 is cut, so its traffic goes through store 1";
    assert_eq!(judge(&survey).summary, expected);
    report(&mut survey, 2).links.push(Link { store: 3, via: 1, round_trip_us: Some(600_000) });
    assert_eq!(found(&survey), degraded(Kind::LinkCut, 2));
    assert!(judge(&survey).summary.starts_with("the link between stores 2 and 3 is cut"));
    assert_eq!(judge(&survey).warnings, []);
    kill(&mut survey, 3);
    assert_eq!(found(&survey), degraded(Kind::Down, 3));
}

#[test]
fn a_long_round_trip_is_a_warning_if_both_ends_measure_it() {
    let warnings = |there: u64, back: u64| {
        let mut survey = healthy(3);
        for (from, store, ms) in [(1, 3, there), (3, 1, back)] {
            let link = Link { store, via: 0, round_trip_us: Some(ms * 1000) };
            report(&mut survey, from).links.push(link);
        }
        assert_eq!(found(&survey).0, Verdict::Healthy);
        judge(&survey).warnings.into_iter().map(|it| it.message).collect::<Vec<_>>()
    };
    assert!(warnings(305, 305).is_empty() && warnings(900, 1).is_empty());
    let expected = "the round trip between stores 1 and 3 is 400 ms, above the supported 300 ms";
    assert_eq!(warnings(400, 410), [expected]);
}

#[test]
fn a_stuck_store_is_named_with_its_stage_even_if_it_accepts_no_connection() {
    let mut survey = healthy(3);
    kill(&mut survey, 2);
    report(&mut survey, 3).stalls.push(stall(2, "files", true));
    assert_eq!(found(&survey), degraded(Kind::Stalled, 2));
    let problem = judge(&survey).problems.remove(0);
    assert_eq!(
        (&*problem.message, problem.subject),
        ("store 2 is stuck: why", Some("files".into()))
    );
    assert!(problem.hint.contains("open files"), "{}", problem.hint);
}

#[test]
fn a_cluster_whose_only_store_is_stuck_is_unavailable() {
    let mut survey = healthy(1);
    report(&mut survey, 1).stalls.push(stall(1, "log", true));
    assert_eq!(found(&survey), (Verdict::Unavailable, vec![(Kind::Stalled, Some(1))]));
}

#[test]
fn a_store_that_has_recovered_is_only_a_note() {
    let mut survey = healthy(3);
    report(&mut survey, 1).stalls.push(stall(2, "log", true));
    report(&mut survey, 2).resigned_for_ms = 41_200;
    assert_eq!(found(&survey).0, Verdict::Healthy, "the store knows better than its peer");
    assert_eq!(judge(&survey).notes, ["store 2 was slow or stuck, and leads again in 42 s"]);
}

fn stall(store: u64, stage: &str, stuck: bool) -> cribwork_proto::cribwork::monitor::Stall {
    let (stage, description) = (stage.to_owned(), "stuck: why".to_owned());
    cribwork_proto::cribwork::monitor::Stall { store, stage, stuck, delay_ms: 4000, description }
}

#[test]
fn a_stuck_replica_is_blamed_on_the_store_that_holds_it() {
    let mut survey = healthy(3);
    report(&mut survey, 1).lagging =
        (1..=10).map(|range| LaggingReplica { range, store: 3 }).collect();
    assert_eq!(found(&survey), degraded(Kind::Lagging, 3));
    let expected = "store 3 does not keep up with ranges 1, 2, 3, 4, 5, 6, 7, 8 and 2 more";
    assert_eq!(judge(&survey).summary, expected);
}

#[test]
fn the_figures_of_placement_count() {
    let leaderless = after(|survey| view(survey).status.leaderless = 1);
    assert_eq!(leaderless, (Verdict::Unavailable, vec![(Kind::Leaderless, None)]));
    let few = after(|survey| view(survey).status.under_replicated = 1);
    assert_eq!(few, (Verdict::Degraded, vec![(Kind::UnderReplicated, None)]));
    let unheard = after(|survey| view(survey).nodes[1].state = "down".into());
    assert_eq!(unheard, degraded(Kind::Disconnected, 2));
}

#[test]
fn endpoints_that_are_not_stores_of_the_cluster_are_problems() {
    let with = |report: NodeReport| {
        let contact = Contact { address: "x:1".into(), is_endpoint: true, answer: Ok(report) };
        after(|survey| survey.contacts.push(contact)).1
    };
    let member = report(&mut healthy(3), 2).clone();
    assert_eq!(with(member.clone()), [], "a second name of one process");
    assert_eq!(
        with(NodeReport { instance: 9, ..member.clone() }),
        [(Kind::DuplicateStore, Some(2))]
    );
    assert_eq!(with(NodeReport { cluster_id: 8, ..member }), [(Kind::OtherCluster, None)]);
    assert_eq!(with(NodeReport::default()), [(Kind::NotMember, None)]);
}

#[test]
fn a_build_below_the_level_of_the_cluster_is_not_blamed_on_the_network() {
    let mut survey = healthy(3);
    view(&mut survey).status.feature_level = 11;
    view(&mut survey).nodes[2].state = "down".into();
    for (level, hint) in [(6, "build of the other nodes"), (11, "check the network")] {
        report(&mut survey, 3).feature_level = level;
        assert_eq!(found(&survey), degraded(Kind::Disconnected, 3));
        assert!(judge(&survey).problems[0].hint.contains(hint));
    }
}

#[test]
fn an_older_build_is_not_a_fault() {
    let mut survey = healthy(3);
    let old = NodeReport { cluster_id: 7, node: Some(row(1)), ..NodeReport::default() };
    *report(&mut survey, 1) = old;
    let health = judge(&survey);
    assert_eq!(health.verdict, Verdict::Healthy);
    assert!(health.notes[0].starts_with("store 1: an older build"), "{health:?}");
    view(&mut survey).nodes[0].disk_full = true;
    assert_eq!(found(&survey), degraded(Kind::DiskFull, 1));
}

#[test]
fn the_first_mistakes_get_their_own_hints() {
    for (answer, kind, hint) in [
        (Ok(NodeReport::default()), Kind::NotInitialised, "cribwork init"),
        (Err(NoAnswer::NoConnection("refused".into())), Kind::NoNode, "cribwork start"),
        (Err(NoAnswer::NotANode), Kind::NoNode, "not the HTTP port"),
    ] {
        let contacts = vec![Contact { address: "x:1".into(), is_endpoint: true, answer }];
        let health = judge(&Survey { contacts, placement: None });
        assert_eq!((health.verdict, health.problems[0].kind), (Verdict::Unavailable, kind));
        assert!(health.problems[0].hint.contains(hint), "{health:?}");
    }
}

/// The only problem or warning after store 1 has reported something, with the verdict.
fn finding(change: impl FnOnce(&mut NodeReport)) -> (Verdict, Kind, String) {
    let mut survey = healthy(3);
    change(report(&mut survey, 1));
    let Health { verdict, problems, warnings, .. } = judge(&survey);
    let [found] = &[problems, warnings].concat()[..] else { panic!("{:?}", judge(&survey)) };
    (verdict, found.kind, format!("{}: {}", found.message, found.hint))
}

#[track_caller]
fn assert_finds(found: (Verdict, Kind, String), verdict: Verdict, kind: Kind, words: &[&str]) {
    assert_eq!((found.0, found.1), (verdict, kind));
    assert!(words.iter().all(|it| found.2.contains(it)), "{}", found.2);
}

#[test]
fn a_full_namespace_is_a_problem_and_a_nearly_full_one_a_warning() {
    let usage = |name: &str, counted_bytes, quota_bytes| NamespaceUsage {
        name: name.into(),
        counted_bytes,
        quota_bytes,
        full: quota_bytes > 0 && counted_bytes > quota_bytes,
    };
    let with = |counted| {
        let all = vec![usage("roomy", 799, 1000), usage("new", 5, 0), usage("k8s", counted, 1000)];
        finding(|it| it.namespaces = all)
    };
    let near = ["namespace k8s has used 80 %", "etcd_index_max"];
    assert_finds(with(800), Verdict::Healthy, Kind::NamespaceNearQuota, &near);
    let full = ["namespace k8s is at its quota", "1.5KiB of 1000B", "compact"];
    assert_finds(with(1536), Verdict::Degraded, Kind::NamespaceFull, &full);
}

#[test]
fn a_certificate_is_named_two_weeks_before_it_expires() {
    let row = |name: &str, authority: &str, days: i64| CertificateExpiry {
        name: name.into(),
        authority: authority.into(),
        expires_at_s: 1_800_000_000,
        left_s: days * 86_400,
    };
    let with = |expiring| finding(|it| it.certificates = vec![row("later", "", 14), expiring]);
    for (expiring, words) in [
        (
            row("node", "", 13),
            ["of store 1 expires in 13 days (2027-01-15T08:00:00Z)", "cert node"],
        ),
        (row("node", "middle", 1), ["with its authority \"middle\"", "renewed authority"]),
        (row("alice", "", 2), ["of user alice expires in 2 days", "cert user alice --renew"]),
        (row("", "users", -1), ["the users' authority \"users\" expired at", "renewed authority"]),
    ] {
        assert_finds(with(expiring), Verdict::Healthy, Kind::CertificateExpiring, &words);
    }
    let expired = with(row("node", "root", -1));
    assert_finds(expired, Verdict::Degraded, Kind::CertificateExpired, &["store 1 expired at"]);
}

#[test]
fn what_all_nodes_see_is_one_warning() {
    let mut survey = healthy(3);
    for store in 1..=3 {
        let it = report(&mut survey, store);
        it.shared_authority = "why".into();
        it.certificates = vec![CertificateExpiry { name: "alice".into(), ..Default::default() }];
        it.blocking_transaction =
            Some(BlockingTransaction { start_ts: 9 - store as u64, range: 4 });
    }
    let health = judge(&survey);
    let found: Vec<_> =
        health.warnings.iter().map(|it| (it.kind, it.subject.as_deref().unwrap())).collect();
    let expected = [
        (Kind::SharedAuthority, "ca.crt"),
        (Kind::CertificateExpiring, "user alice"),
        (Kind::GcBlocked, "transaction 6"),
    ];
    assert_eq!((health.verdict, &found[..]), (Verdict::Healthy, &expected[..]));
    assert_eq!(health.warnings[0].message, "on stores 1, 2, 3, why");
}

#[test]
fn a_cluster_in_one_zone_gets_a_note_and_no_warning() {
    let mut survey = healthy(3);
    let zone = CriticalZone { zone: "a".into(), ranges: 10, placement: true };
    report(&mut survey, 1).critical_zones = vec![zone];
    view(&mut survey).nodes.iter_mut().for_each(|node| node.zone = "a".into());
    assert_eq!((judge(&survey).warnings.len(), judge(&survey).notes.len()), (0, 1));
    view(&mut survey).nodes[2].zone = "b".into();
    let expected = "the loss of zone a would take the quorum of 10 ranges and the placement group";
    assert_eq!(judge(&survey).warnings[0].message, expected);
}

#[test]
fn holds_are_warnings_except_that_of_a_backup_chain_within_its_lag() {
    let hold = |kind: &str, name: &str| BlockingHold {
        kind: kind.into(),
        name: name.into(),
        age_ms: 23 * HOUR_MS,
        expires_in_ms: 3 * HOUR_MS,
    };
    for (blocking, words) in [
        (hold("cursor", "indexer"), ["cursor indexer blocks", "delete-cursor indexer"]),
        (hold("service", "backup/x"), ["safe point backup/x blocks", "ends in 3 hours"]),
        (hold("service", "cribwork-client-1-a"), ["long transaction", "stop its client"]),
    ] {
        let found =
            finding(|it| it.blocking_holds = vec![hold("cursor", "backup/1-00000001"), blocking]);
        assert_finds(found, Verdict::Healthy, Kind::GcBlocked, &words);
    }
    for (name, expired, kind, words) in [
        ("backup/mine", false, Kind::CursorLapsed, ["the cursor backup/mine", "its consumer"]),
        ("backup-run/1-00000001", true, Kind::BackupStopped, ["was interrupted", "starts over"]),
        (
            "backup/1-00000001",
            false,
            Kind::BackupStopped,
            ["backup/1-00000001 has stopped", "backup create"],
        ),
        ("indexer", false, Kind::CursorLapsed, ["indexer is 30 hours behind", "restart"]),
        ("indexer", true, Kind::CursorLapsed, ["indexer has expired", "from a snapshot"]),
    ] {
        let (name, lag_ms, max_lag_ms) = (name.into(), 30 * HOUR_MS, 26 * HOUR_MS);
        let found = finding(|it| {
            it.lapsed_cursors = vec![LapsedCursor { name, lag_ms, max_lag_ms, expired }]
        });
        assert_finds(found, Verdict::Healthy, kind, &words);
    }
}

#[test]
fn a_drain_of_a_day_and_a_restart_loop_are_warnings() {
    let drain = |store, hours| StoreAge { store, age_ms: hours * HOUR_MS };
    let found = finding(|it| it.drains = vec![drain(2, 23), drain(3, 24)]);
    let words = ["store 3 has been drained for 24 hours", "drain 3 --undo"];
    assert_finds(found, Verdict::Healthy, Kind::LongDrain, &words);
    let found = finding(|it| it.restart_loops = vec![StoreAge { store: 2, age_ms: 9000 }]);
    let words = ["store 2 has kept restarting", "9 seconds"];
    assert_finds(found, Verdict::Healthy, Kind::RestartLoop, &words);
}

#[test]
fn five_etcd_members_with_three_replicas_are_healthy_with_a_note() {
    let has_note = |stores, factor, namespace: &str| {
        let mut survey = healthy(stores);
        let leader = report(&mut survey, 1);
        leader.ports = vec![PortAccess { namespace: namespace.into(), ..PortAccess::default() }];
        leader.placement.as_mut().unwrap().replication_factor = factor;
        view(&mut survey).status.placement_stores = (1..=u64::from(factor)).collect();
        let health = judge(&survey);
        assert_eq!((health.verdict, health.warnings.len()), (Verdict::Healthy, 0));
        health.notes.iter().any(|note| note.contains("replication_factor 5"))
    };
    assert!(has_note(5, 3, "default"));
    assert!(!has_note(4, 3, "default") && !has_note(5, 5, "default"));
    assert!(!has_note(5, 3, ""), "no node has an etcd port");
}
