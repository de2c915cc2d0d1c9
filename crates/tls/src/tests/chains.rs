//! Authorities with intermediates: expiry, shared authorities, and what may be issued.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose, NameConstraints,
};

use super::*;
use crate::{read_expiries, read_shared_authority};

type Ca = CertifiedIssuer<'static, KeyPair>;
type Chain<'c> = &'c [&'c Ca];

fn params(name: &str, days: u32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = (SystemTime::now() + DAY * days).into();
    params
}

fn signed(params: CertificateParams, key: KeyPair, parent: Option<&Ca>) -> Ca {
    match parent {
        Some(parent) => Ca::signed_by(params, key, parent).unwrap(),
        None => Ca::self_signed(params, key).unwrap(),
    }
}

fn ca(name: &str, days: u32, parent: Option<&Ca>) -> Ca {
    signed(params(name, days), KeyPair::generate().unwrap(), parent)
}

fn key_of(authority: &Ca) -> KeyPair {
    KeyPair::from_pem(&authority.key().serialize_pem()).unwrap()
}

impl Files {
    /// Writes `STEM.crt` with `authorities`, and `STEM.key` with the key of the first.
    fn trust(&self, stem: &str, authorities: &[&Ca]) {
        let text: String = authorities.iter().map(|it| it.pem()).collect();
        fs::write(self.path(&format!("{stem}.crt")), text).unwrap();
        fs::write(self.path(&format!("{stem}.key")), authorities[0].key().serialize_pem()).unwrap();
    }

    /// Renews the node and alice for 100 days, from these chains of authorities.
    fn reissue(&self, nodes: &[&Ca], users: &[&Ca]) {
        self.trust("ca", nodes);
        self.trust("users-ca", users);
        let terms = Terms { lifetime: 100 * DAY, ..renewal() };
        issue::node(&self.node(), &[HOST.to_owned()], terms).unwrap();
        issue::user(&self.user("alice"), "alice", terms).unwrap();
    }
}

/// The days until `at`, rounded.
fn days(at: i64) -> i64 {
    let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    (at - now_s + 43_200) / 86_400
}

#[tokio::test]
async fn a_chain_expires_at_its_earliest_date() {
    for (root_days, middle_days, first, enforced, authority) in
        [(900, 5, 5, 5, Some("middle")), (7, 900, 7, 100, Some("root")), (900, 900, 100, 100, None)]
    {
        let (files, root) = (Files::new(), ca("root", root_days, None));
        let middle = ca("middle", middle_days, Some(&root));
        files.reissue(&[&middle, &root], &[&middle, &root]);
        // An old authority that is in no chain.
        let unrelated = ca("old", 1, None);
        files.trust("ca", &[&unrelated, &root]);
        files.trust("users-ca", &[&unrelated, &root]);
        let node = load(&files.node()).unwrap();
        let alice = shake(&node, &files.user("alice")).await.unwrap().unwrap();
        let listed = read_expiries(&files.path("node.crt"), &files.path("ca.crt")).unwrap();
        for it in [node.expiry(), &alice.expiry, &listed[0]] {
            assert_eq!(days(it.at), first, "the expiry is not the earliest date in the chain");
            assert_eq!((days(it.enforced_at), it.authority.as_deref()), (enforced, authority));
        }
        assert_eq!(node.users_expiry().unwrap().authority.as_deref(), Some("old"));
    }
}

#[test]
fn an_authority_that_is_renewed_with_its_key_extends_the_chain() {
    let (files, old) = (Files::new(), ca("root", 5, None));
    let new = signed(params("root", 50), key_of(&old), None);
    files.reissue(&[&old], &[&old]);
    let before = load(&files.node()).unwrap();
    assert_eq!(days(before.expiry().at), 5);
    for authorities in [&[&new][..], &[&old, &new], &[&new, &old]] {
        files.trust("ca", authorities);
        files.trust("users-ca", authorities);
        let after = load(&files.node()).unwrap();
        assert!(!before.is_same(&after));
        assert_eq!([after.expiry().at, after.users_expiry().unwrap().at].map(days), [50; 2]);
    }
}

#[tokio::test]
async fn the_warning_appears_exactly_if_the_users_issuer_can_make_a_node() {
    let root = ca("root", 900, None);
    let [nodes, users] = ["nodes", "users"].map(|name| ca(name, 900, Some(&root)));
    let (below_nodes, namesake) = (ca("team", 900, Some(&nodes)), ca("root", 900, None));
    let below_namesake = ca("users", 900, Some(&namesake));
    // The users' issuer with its chain, then ca.crt and users-ca.crt.
    let cases: [(Chain<'_>, Chain<'_>, Chain<'_>, bool); 8] = [
        (&[&users], &[&root], &[&root], true),
        (&[&users], &[&root], &[&users], true),
        (&[&users], &[&nodes, &root], &[&users], true),
        // Only the node's own chain connects the two.
        (&[&below_nodes, &nodes], &[&root], &[&below_nodes], true),
        (&[&users], &[&nodes], &[&users], false),
        (&[&users], &[&nodes], &[&root], false),
        (&[&root], &[&nodes], &[&root], false),
        (&[&below_namesake], &[&root], &[&below_namesake, &namesake], false),
    ];
    for (at, (issuer, of_nodes, of_users, is_shared)) in cases.into_iter().enumerate() {
        let files = Files::new();
        files.reissue(&[&nodes], issuer);
        let false_node = Paths { ca: files.path("users-ca.crt"), ..files.user("false") };
        issue::node(&false_node, &[HOST.to_owned()], terms()).unwrap();
        files.trust("ca", of_nodes);
        files.trust("users-ca", of_users);
        let node = load(&files.node()).unwrap();
        assert_eq!(node.shared_authority().is_some(), is_shared, "a wrong warning in case {at}");
        let read = read_shared_authority(&files.node(), [&*files.path("node.crt")]).unwrap();
        assert_eq!(read.as_deref(), node.shared_authority(), "case {at}");
        assert_eq!(shake(&node, &files.user("false")).await.is_ok(), is_shared, "case {at}");
        assert_eq!(code(shake(&node, &files.user("alice")).await), "ok", "case {at}");
    }
}

#[tokio::test]
async fn a_users_chain_reveals_a_shared_authority_that_the_files_do_not() {
    let (files, root) = (Files::new(), ca("root", 900, None));
    let middle = ca("middle", 900, Some(&root));
    let users = ca("users", 900, Some(&middle));
    files.reissue(&[&root], &[&users, &middle]);
    files.trust("users-ca", &[&users]);
    let node = load(&files.node()).unwrap();
    assert_eq!(node.shared_authority(), None);
    shake(&node, &files.user("alice")).await.unwrap();
    assert!(
        node.shared_authority()
            .unwrap()
            .ends_with(r#""users" in users-ca.crt is below "root" in ca.crt"#)
    );
}

#[test]
fn a_certificate_that_would_not_verify_is_not_written() {
    type Flaw = fn(&mut CertificateParams);
    let flaws: [(&str, Flaw); 6] = [
        ("it expired at", |it| it.not_after = (SystemTime::now() - DAY).into()),
        ("not valid before", |it| it.not_before = (SystemTime::now() + DAY).into()),
        ("CA:TRUE", |it| it.is_ca = IsCa::ExplicitNoCa),
        ("keyCertSign", |it| it.key_usages = vec![KeyUsagePurpose::CrlSign]),
        ("serverAuth", |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
        ("NameConstraintViolation", |it| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("example.org".to_owned())];
            it.name_constraints =
                Some(NameConstraints { permitted_subtrees, excluded_subtrees: vec![] });
        }),
    ];
    for (words, flaw) in flaws {
        let mut flawed = params("flawed", 900);
        flaw(&mut flawed);
        let flawed = signed(flawed, KeyPair::generate().unwrap(), None);
        let below = ca("below", 900, Some(&flawed));
        for authorities in [&[&flawed][..], &[&below, &flawed]] {
            let (files, hosts) = (Files::new(), ["db.example.net".to_owned()]);
            files.trust("ca", authorities);
            let before = files.all();
            let outcomes = [
                issue::node(&files.user("first"), &hosts, terms()),
                issue::node(&files.node(), &hosts, renewal()),
                issue::node_with_new_key(&files.node(), &hosts, renewal()),
            ];
            assert!(files.all() == before, "a certificate that does not verify was written");
            for outcome in outcomes {
                let is_named =
                    matches!(&outcome, Err(TlsError::Authority(why)) if why.contains(words));
                assert!(is_named, "{words}: {outcome:?}");
            }
        }
    }
}

#[test]
fn a_new_key_replaces_the_old_one_which_is_kept() {
    let files = Files::new();
    let (alice, old) = (files.user("alice"), files.text("user.alice.key"));
    let written = issue::user_with_new_key(&alice, "alice", renewal()).unwrap();
    assert_eq!(written[..2], [files.path("user.alice.key"), files.path("user.alice.crt")]);
    assert_eq!(check_user(&alice), Ok(()));
    assert_eq!(fs::read_to_string(&written[2]).unwrap(), old);
    assert_eq!(
        code(check_user(&Paths { key: written[2].clone(), ..alice })),
        "CW-TLS-KEY-MISMATCH"
    );
    for key in [&written[0], &written[2]] {
        assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
