//! How certificates relate: when a chain expires, and whether one authority can issue for another.

use std::path::Path;

use cribwork_types::mutant;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::certificate::{authority_name, rfc3339};
#[cfg(feature = "etcd")]
use crate::extended::ecdsa::ALGORITHMS;
use crate::files::read_chain;
use crate::{Paths, TlsError};

/// Certificates in one path. A handshake accepts no more.
const DEPTH_MAX: usize = 8;
/// Signatures that one search checks, because a client chooses the certificates that it sends.
const SIGNATURES_MAX: usize = 64;

/// What to do about a users' authority that can issue a node's certificate.
#[doc(hidden)]
pub const SHARED_AUTHORITY_HINT: &str = "put only an authority that issues nothing but nodes into ca.crt, on all \
    nodes and clients: for two issuers under one root, the nodes' issuer without the root";

#[cfg(not(feature = "etcd"))]
static ALGORITHMS: std::sync::LazyLock<rustls::crypto::WebPkiSupportedAlgorithms> =
    std::sync::LazyLock::new(|| crate::files::provider().signature_verification_algorithms);

/// The earliest date in a certificate's chain, up to and including its authority.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// In Unix seconds.
    pub at: i64,
    /// The authority that expires then; `None` if the certificate itself does.
    pub authority: Option<String>,
    /// When nodes begin to refuse the certificate. Unlike Go and OpenSSL, they ignore the dates in an authority file.
    pub enforced_at: i64,
}

impl Expiry {
    /// A certificate is near its expiry for this many seconds.
    pub const WARNING_S: i64 = 14 * 86_400;

    /// A time in Unix seconds, in RFC 3339.
    pub fn date_of(unix_s: i64) -> String {
        rfc3339(unix_s)
    }

    /// The date in RFC 3339.
    pub fn date(&self) -> String {
        rfc3339(self.at)
    }
}

/// One certificate, with the fields that connect it to others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) der: CertificateDer<'static>,
    pub(crate) name: String,
    /// The encoded distinguished names. Verifiers compare them byte by byte.
    pub(crate) subject: Vec<u8>,
    issuer: Vec<u8>,
    pub(crate) key: Vec<u8>,
    signed: Vec<u8>,
    signature: Vec<u8>,
    pub(crate) not_before: i64,
    pub(crate) not_after: i64,
}

impl Link {
    fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        let (_, it) = X509Certificate::from_der(der).ok()?;
        Some(Self {
            der: der.clone().into_owned(),
            name: authority_name(it.subject()).unwrap_or_else(|| it.subject().to_string()),
            subject: it.subject().as_raw().to_vec(),
            issuer: it.issuer().as_raw().to_vec(),
            key: it.public_key().subject_public_key.data.to_vec(),
            signed: it.tbs_certificate.as_ref().to_vec(),
            signature: it.signature_value.data.to_vec(),
            not_before: it.validity().not_before.timestamp(),
            not_after: it.validity().not_after.timestamp(),
        })
    }

    /// Skips malformed certificates, which can be part of no path.
    pub(crate) fn parse_all(chain: &[CertificateDer<'_>]) -> Vec<Self> {
        chain.iter().filter_map(Self::parse).collect()
    }

    pub(crate) fn read_all(path: &Path) -> Result<Vec<Self>, TlsError> {
        Ok(Self::parse_all(&read_chain(path)?))
    }

    /// True if both are certificates of one authority, such as an old and a renewed one.
    fn is_same_authority(&self, other: &Self) -> bool {
        self.subject == other.subject && self.key == other.key
    }

    fn is_signed_by(&self, issuer: &Self) -> bool {
        let (key, signed, signature) = (&issuer.key, &self.signed, &self.signature);
        ALGORITHMS.all.iter().any(|it| it.verify_signature(key, signed, signature).is_ok())
    }

    #[cfg(any(test, feature = "issue"))]
    pub(crate) fn is_root(&self) -> bool {
        self.subject == self.issuer
    }
}

/// The paths from `start` through `pool`. Each goes up as far as its issuers are known.
fn paths<'l>(start: &'l Link, pool: &[&'l Link]) -> Vec<Vec<&'l Link>> {
    let (mut open, mut complete, mut budget) = (vec![vec![start]], Vec::new(), SIGNATURES_MAX);
    let mut distinct: Vec<&Link> = Vec::new();
    for link in pool {
        if distinct.iter().all(|known| known.der != link.der) {
            distinct.push(link);
        }
    }
    while let Some(path) = open.pop() {
        let (top, before) = (path[path.len() - 1], open.len());
        for issuer in distinct.iter().filter(|it| it.subject == top.issuer) {
            let is_new = !path.iter().any(|link| link.is_same_authority(issuer));
            if is_new && path.len() < DEPTH_MAX && budget > 0 {
                budget -= 1;
                open.extend(top.is_signed_by(issuer).then(|| [&path[..], &[*issuer]].concat()));
            }
        }
        if open.len() == before {
            complete.push(path);
        }
    }
    complete
}

fn end_of(path: &[&Link]) -> i64 {
    path.iter().map(|link| link.not_after).min().unwrap_or(i64::MIN)
}

/// The path from `start` through `pool` that stays valid longest.
#[cfg(any(test, feature = "issue"))]
pub(crate) fn best_path<'l>(start: &'l Link, pool: &'l [Link]) -> Vec<&'l Link> {
    let all = paths(start, &pool.iter().collect::<Vec<_>>());
    all.into_iter().max_by_key(|path| end_of(path)).unwrap_or_else(|| vec![start])
}

/// When `own` expires, which is sent with `intermediates`. Of several paths to the `authorities`, the one that lasts
/// longest counts. Without a path, all intermediates do.
pub(crate) fn expiry(own: &Link, intermediates: &[Link], authorities: &[Link]) -> Expiry {
    // Where a node stops verifying.
    let trusted = |path: &[&Link]| {
        path.iter().position(|link| authorities.iter().any(|it| it.is_same_authority(link)))
    };
    let mut all = paths(own, &authorities.iter().chain(intermediates).collect::<Vec<_>>());
    all.retain(|path| trusted(path).is_some());
    if all.is_empty() {
        all.push([own].into_iter().chain(intermediates).collect());
    }
    let enforced = |path: &Vec<&Link>| end_of(&path[..trusted(path).unwrap_or(path.len()).max(1)]);
    let best = all.iter().max_by_key(|path| end_of(path)).into_iter().flatten();
    let first = best.copied().min_by_key(|link| link.not_after).unwrap_or(own);
    let first = if mutant!("tls-expiry-of-leaf") { own } else { first };
    Expiry {
        at: first.not_after,
        authority: (first.der != own.der).then(|| first.name.clone()),
        enforced_at: all.iter().map(enforced).max().unwrap_or(own.not_after),
    }
}

/// When the first of the `authorities` expires that has no later certificate among them.
pub(crate) fn first_to_expire(authorities: &[Link]) -> Option<Expiry> {
    let is_renewed = |old: &&Link| {
        authorities.iter().any(|new| new.is_same_authority(old) && new.not_after > old.not_after)
    };
    let first = authorities.iter().filter(|it| !is_renewed(it)).min_by_key(|it| it.not_after)?;
    Some(Expiry { at: first.not_after, authority: Some(first.name.clone()), enforced_at: i64::MAX })
}

/// Says why one of the authorities of `users` can issue a certificate that those of `nodes` vouch for; `None` if none
/// can. `others` are further certificates that may connect the two.
///
/// An authority above the nodes' is harmless: it cannot sign with their key, and nodes do not trust its own.
pub(crate) fn shared_authority(nodes: &[Link], users: &[Link], others: &[Link]) -> Option<String> {
    let pool: Vec<&Link> = nodes.iter().chain(users).chain(others).collect();
    let of_nodes = |link: &Link| nodes.iter().find(|it| it.key == link.key);
    let why = users.iter().find_map(|authority| {
        let name = &authority.name;
        if of_nodes(authority).is_some() {
            return Some(format!("ca.crt and users-ca.crt both hold the key of {name:?}"));
        }
        // Another authority may have signed the same key a second time.
        let copies = pool.iter().filter(|link| link.key == authority.key);
        let above = copies.flat_map(|copy| paths(copy, &pool)).flatten().find_map(of_nodes)?;
        Some(format!("{name:?} in users-ca.crt is below {:?} in ca.crt", above.name))
    });
    let why = why.filter(|_| !mutant!("tls-shared-authority-unnoticed"))?;
    Some(format!("the users' authority can issue a node's certificate: {why}"))
}

/// Says why the users' authority of `paths` can issue a node's certificate; `None` if it cannot. The files `others`
/// may hold intermediates that connect the authorities.
///
/// # Errors
/// [`TlsError::File`] for an authority file.
#[doc(hidden)]
pub fn read_shared_authority<'p>(
    paths: &Paths,
    others: impl IntoIterator<Item = &'p Path>,
) -> Result<Option<String>, TlsError> {
    let others: Vec<Link> = others.into_iter().flat_map(Link::read_all).flatten().collect();
    Ok(shared_authority(&Link::read_all(&paths.ca)?, &Link::read_all(&paths.users_ca)?, &others))
}

/// The expiry of each certificate in `file`, in its order. An unreadable file of `authorities` counts as empty.
///
/// # Errors
/// [`TlsError::File`].
#[doc(hidden)]
pub fn read_expiries(file: &Path, authorities: &Path) -> Result<Vec<Expiry>, TlsError> {
    let (chain, mut authorities) =
        (Link::read_all(file)?, Link::read_all(authorities).unwrap_or_default());
    if authorities.is_empty() {
        authorities.extend(chain.last().cloned());
    }
    Ok((0..chain.len()).map(|at| expiry(&chain[at], &chain[at + 1..], &authorities)).collect())
}
