//! Creates authorities and certificates: X.509 version 3, with ECDSA P-256 keys in PKCS#8.
//! No function overwrites a key.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::client::server_name;
use crate::files::{provider, read, read_chain};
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

/// Replaces a certificate in one step, because a node may reload it at any time.
fn replace(path: &Path, text: &str) -> Result<(), TlsError> {
    let temporary = path.with_extension(format!("{}.new", hex::encode(random::<4>()?)));
    write_new(&temporary, text, 0o644)?;
    std::fs::rename(&temporary, path).map_err(|error| TlsError::file(path, error))
}

fn check_absent<'p>(paths: impl IntoIterator<Item = &'p PathBuf>) -> Result<(), TlsError> {
    match paths.into_iter().find(|path| path.symlink_metadata().is_ok()) {
        Some(path) => Err(TlsError::Exists(path.clone())),
        None => Ok(()),
    }
}

fn read_key(path: &Path) -> Result<KeyPair, TlsError> {
    let key = KeyPair::from_pem(&String::from_utf8_lossy(&read(path)?));
    key.map_err(|_| TlsError::file(path, "it holds no unencrypted PKCS#8 key in PEM"))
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

/// The authority in `path` whose key lies beside that file. During a rotation the file holds several.
fn issuer(path: &Path) -> Result<Issuer<'static, KeyPair>, TlsError> {
    let (chain, key_path) = (read_chain(path)?, path.with_extension("key"));
    let key = read_key(&key_path)?;
    let has_key = |der: &[u8]| {
        X509Certificate::from_der(der)
            .is_ok_and(|(_, it)| *it.public_key().subject_public_key.data == *key.der_bytes())
    };
    let Some(certificate) = chain.iter().find(|der| has_key(der)) else {
        let (key, path) = (key_path.display(), path.display());
        return Err(TlsError::KeyMismatch(format!("{key} is the key of no authority in {path}")));
    };
    Issuer::from_ca_cert_der(certificate, key).map_err(|error| TlsError::file(path, error))
}

fn sign(
    mut params: CertificateParams,
    authority: &Path,
    paths: &Paths,
    renew: bool,
) -> Result<Vec<PathBuf>, TlsError> {
    let path = paths.certificate.as_ref().ok_or_else(|| invalid("no certificate file is named"))?;
    let issuer = issuer(authority)?;
    let key = match renew {
        true => read_key(&paths.key)?,
        false => check_absent([&paths.key, path]).and(KeyPair::generate().map_err(invalid))?,
    };
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
    params.use_authority_key_identifier_extension = true;
    let certificate = params.signed_by(&key, &issuer).map_err(invalid)?.pem();
    if renew {
        return replace(path, &certificate).map(|()| vec![path.clone()]);
    }
    write_new(&paths.key, &key.serialize_pem(), 0o600)?;
    write_new(path, &certificate, 0o644)?;
    Ok(vec![paths.key.clone(), path.clone()])
}

/// Issues a node's certificate for `hosts`, and returns the files that it wrote.
///
/// # Errors
/// [`TlsError::Exists`] unless it renews; [`TlsError::File`] without the authority or its key.
pub fn node(paths: &Paths, hosts: &[String], terms: Terms) -> Result<Vec<PathBuf>, TlsError> {
    let checked = |host: &String| match host.strip_prefix("*.") {
        Some(domain) => server_name(domain).map(|_| host.clone()),
        None => server_name(host).map(|name| name.to_str().into_owned()),
    };
    let hosts: Vec<String> = hosts.iter().map(checked).collect::<Result<_, _>>()?;
    if hosts.is_empty() {
        return Err(invalid("a node's certificate needs at least one host"));
    }
    let mut params = params(NODE, hosts, terms)?;
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    sign(params, &paths.ca, paths, terms.renew)
}

/// Issues the certificate of the user `name`, and returns the files that it wrote.
///
/// # Errors
/// As [`node`]; [`TlsError::Invalid`] for a reserved name.
pub fn user(paths: &Paths, name: &str, terms: Terms) -> Result<Vec<PathBuf>, TlsError> {
    if [NODE, ANONYMOUS].contains(&name) {
        return Err(invalid(format!("the name {name} is reserved")));
    }
    sign(params(name, Vec::new(), terms)?, &paths.users_ca, paths, terms.renew)
}
