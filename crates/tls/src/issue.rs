//! Creates authorities and certificates: X.509 version 3, with ECDSA P-256 keys in PKCS#8.
//! A certificate is verified before it is written, and no function destroys a key.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

use crate::authority::{Authority, Key};
use crate::client::server_name;
use crate::files::provider;
use crate::{ANONYMOUS, NODE, Paths, TlsError};

/// A certificate is valid from this long before it is issued, for machines whose clocks are behind.
const BACKDATE: Duration = Duration::from_secs(3600);
/// The longest lifetime: a hundred years.
const LIFETIME_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);

/// When a certificate is valid, and whether it replaces one.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The time of issue.
    pub now: SystemTime,
    /// How long it is valid from then.
    pub lifetime: Duration,
    /// Keep the existing key, and replace its certificate.
    pub renew: bool,
}

fn invalid(error: impl ToString) -> TlsError {
    TlsError::Invalid(error.to_string())
}

fn random<const N: usize>() -> Result<[u8; N], TlsError> {
    let mut bytes = [0; N];
    let filled = provider().secure_random.fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| invalid("the system has no random numbers"))
}

fn params(name: &str, hosts: Vec<String>, terms: Terms) -> Result<CertificateParams, TlsError> {
    if terms.lifetime.is_zero() || terms.lifetime > LIFETIME_MAX {
        return Err(invalid("a certificate's lifetime must be above zero and at most 100 years"));
    }
    let mut params = CertificateParams::new(hosts).map_err(invalid)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (terms.now - BACKDATE).into();
    params.not_after = (terms.now + terms.lifetime).into();
    // rcgen's default derives it from the key, so a renewed certificate would repeat it.
    params.serial_number = Some(random::<16>()?.to_vec().into());
    Ok(params)
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and(file.sync_all()));
    written.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => TlsError::Exists(path.to_owned()),
        _ => TlsError::file(path, format!("cannot write it: {error}")),
    })
}

/// Replaces a file in one step, because a node may reload it at any time.
fn replace(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let temporary = path.with_extension(format!("{}.new", hex::encode(random::<4>()?)));
    write_new(&temporary, text, mode)?;
    std::fs::rename(&temporary, path).map_err(|error| TlsError::file(path, error))
}

fn check_absent<'p>(paths: impl IntoIterator<Item = &'p PathBuf>) -> Result<(), TlsError> {
    match paths.into_iter().find(|path| path.symlink_metadata().is_ok()) {
        Some(path) => Err(TlsError::Exists(path.clone())),
        None => Ok(()),
    }
}

/// Creates `directory` with both authorities, and returns the files.
///
/// # Errors
/// [`TlsError::Exists`] if one of the files exists; nothing is written then.
pub fn authorities(directory: &Path, terms: Terms) -> Result<Vec<PathBuf>, TlsError> {
    let Paths { ca, users_ca, .. } = Paths::of_node(directory);
    let files = [ca.with_extension("key"), ca, users_ca.with_extension("key"), users_ca];
    check_absent(&files)?;
    for (pair, role) in files.chunks(2).zip(["nodes", "users"]) {
        // Distinct names let verifiers tell an authority from its successor.
        let name = format!("Cribwork {role} {}", hex::encode(random::<4>()?));
        let mut params = params(&name, Vec::new(), terms)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(invalid)?;
        let certificate = params.self_signed(&key).map_err(invalid)?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.map_err(|error| TlsError::file(directory, error))?;
        write_new(&pair[0], &key.serialize_pem(), 0o600)?;
        write_new(&pair[1], &certificate.pem(), 0o644)?;
    }
    Ok(files.into())
}

/// Which key a certificate gets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyChoice {
    /// A new one, where there is none yet.
    First,
    Existing,
    /// A new one, in place of the existing one.
    Replacement,
}

impl KeyChoice {
    fn of(terms: Terms) -> Self {
        if terms.renew { Self::Existing } else { Self::First }
    }
}

/// Issues the certificate of `name`, which is a node's if it has `hosts`.
fn sign(
    paths: &Paths,
    name: &str,
    hosts: &[String],
    terms: Terms,
    choice: KeyChoice,
) -> Result<Vec<PathBuf>, TlsError> {
    let mut params = params(name, hosts.to_vec(), terms)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages.extend(hosts.first().map(|_| ExtendedKeyUsagePurpose::ServerAuth));
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    let path = paths.certificate.as_ref().ok_or_else(|| invalid("no certificate file is named"))?;
    let authority = Authority::read(if hosts.is_empty() { &paths.users_ca } else { &paths.ca })?;
    let now_s = terms.now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() as i64);
    match choice {
        KeyChoice::Existing => {
            let certificate = authority.issue(params, &Key::read(&paths.key)?, hosts, now_s)?;
            return replace(path, &certificate, 0o644).map(|()| vec![path.clone()]);
        }
        KeyChoice::First => check_absent([&paths.key, path])?,
        KeyChoice::Replacement => {}
    }
    let key = KeyPair::generate().map_err(invalid)?;
    let certificate = authority.issue(params, &key, hosts, now_s)?;
    let mut written = vec![paths.key.clone(), path.clone()];
    if choice == KeyChoice::First {
        write_new(&paths.key, &key.serialize_pem(), 0o600)?;
        write_new(path, &certificate, 0o644)?;
    } else {
        written.extend(keep_old_key(&paths.key)?);
        // The key goes first: after a crash in between, the old certificate still says that it needs a new one.
        replace(&paths.key, &key.serialize_pem(), 0o600)?;
        replace(path, &certificate, 0o644)?;
    }
    Ok(written)
}

/// Copies the key at `path` to a new file beside it, and returns that file; `None` if there is no key.
fn keep_old_key(path: &Path) -> Result<Option<PathBuf>, TlsError> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        text => text.map_err(|error| TlsError::file(path, format!("cannot read it: {error}")))?,
    };
    let copy = path.with_extension(format!("{}.old", hex::encode(random::<4>()?)));
    write_new(&copy, &text, 0o600).map(|()| Some(copy))
}

fn sign_node(
    paths: &Paths,
    hosts: &[String],
    terms: Terms,
    choice: KeyChoice,
) -> Result<Vec<PathBuf>, TlsError> {
    let checked = |host: &String| match host.strip_prefix("*.") {
        Some(domain) => server_name(domain).map(|_| host.clone()),
        None => server_name(host).map(|name| name.to_str().into_owned()),
    };
    let hosts: Vec<String> = hosts.iter().map(checked).collect::<Result<_, _>>()?;
    if hosts.is_empty() {
        return Err(invalid("a node's certificate needs at least one host"));
    }
    sign(paths, NODE, &hosts, terms, choice)
}

fn sign_user(
    paths: &Paths,
    name: &str,
    terms: Terms,
    choice: KeyChoice,
) -> Result<Vec<PathBuf>, TlsError> {
    if [NODE, ANONYMOUS].contains(&name) {
        return Err(invalid(format!("the name {name} is reserved")));
    }
    sign(paths, name, &[], terms, choice)
}

/// Issues a node's certificate for `hosts`, and returns the files that it wrote.
///
/// # Errors
/// [`TlsError::Exists`] unless it renews; [`TlsError::File`] without the authority or its key;
/// [`TlsError::Authority`] if the certificate would not verify. Nothing is written then.
pub fn node(paths: &Paths, hosts: &[String], terms: Terms) -> Result<Vec<PathBuf>, TlsError> {
    sign_node(paths, hosts, terms, KeyChoice::of(terms))
}

/// Issues the certificate of the user `name`, and returns the files that it wrote.
///
/// # Errors
/// As [`node`]; [`TlsError::Invalid`] for a reserved name.
pub fn user(paths: &Paths, name: &str, terms: Terms) -> Result<Vec<PathBuf>, TlsError> {
    sign_user(paths, name, terms, KeyChoice::of(terms))
}

/// Replaces a node's certificate and key. The old key stays in a file beside the new one.
///
/// # Errors
/// As [`node`].
#[doc(hidden)]
pub fn node_with_new_key(
    paths: &Paths,
    hosts: &[String],
    terms: Terms,
) -> Result<Vec<PathBuf>, TlsError> {
    sign_node(paths, hosts, terms, KeyChoice::Replacement)
}

/// Replaces a user's certificate and key. The old key stays in a file beside the new one.
///
/// # Errors
/// As [`user`].
#[doc(hidden)]
pub fn user_with_new_key(
    paths: &Paths,
    name: &str,
    terms: Terms,
) -> Result<Vec<PathBuf>, TlsError> {
    sign_user(paths, name, terms, KeyChoice::Replacement)
}
