//! What `demo --secure` adds: certificates, a client that is refused without one, and a user with limited rights.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use cribwork_client::ClientError;
use cribwork_client::proto::security::change_request::Change;
use cribwork_client::proto::security::{AuthMode, Grant, Right, RoleGrant, Space, UserRole};
use cribwork_tls::issue::{self, Terms};
use cribwork_tls::{Paths, ROOT};
use cribwork_types::KeyRange;

use crate::args::Certificates;
use crate::commands::data::span::with_prefix;
use crate::context::{Context, tls};
use crate::output::failure::Failure;
use crate::output::logging;

/// How long the demo's certificates are valid.
const LIFETIME: Duration = Duration::from_secs(365 * 86_400);
/// A user whose only role may write the raw keys with one prefix.
const USER: &str = "alice";
const ROLE: &str = "app";
const PREFIX: &str = "app/";

/// Creates the authorities, a certificate for the nodes, and one each for `root` and [`USER`].
pub(super) fn create_certificates(directory: &Path, now_ms: u64) -> Result<(), Failure> {
    let terms =
        Terms { now: UNIX_EPOCH + Duration::from_millis(now_ms), lifetime: LIFETIME, renew: false };
    issue::authorities(directory, terms)?;
    issue::node(&Paths::of_node(directory), &["127.0.0.1".to_owned()], terms)?;
    for user in [ROOT, USER] {
        issue::user(&Paths::of_user(directory, user)?, user, terms)?;
    }
    logging::status(&format!(
        "created certificates: connect with --certs-dir {}",
        directory.display()
    ));
    Ok(())
}

/// Shows that the cluster refuses a plaintext client, and recognises the demo's own.
pub(super) async fn show_admission(context: &Context) -> Result<(), Failure> {
    let plaintext =
        Context { global: context.global.clone(), runtime: context.runtime.clone(), tls: None };
    match plaintext.admin().who_am_i().await {
        Err(ClientError::Refused { server_code, message, .. }) => {
            logging::status(&format!("a plaintext client is refused: {message} ({server_code})"));
        }
        Err(error) => return Err(error.into()),
        Ok(_) => return Err(bug("a plaintext client was admitted")),
    }
    let user = context.admin().who_am_i().await?.user;
    logging::status(&format!("the bank runs over mutual TLS, as the user {user}"));
    Ok(())
}

/// Creates [`USER`], turns `auth` on, and shows a write inside the user's prefix and one outside it.
pub(super) async fn show_rights(context: &Context) -> Result<(), Failure> {
    let KeyRange { start, end } = with_prefix(PREFIX.into());
    let grant = Grant { right: Right::Write.into(), space: Space::Raw.into(), start, end };
    let admin = context.admin();
    for change in [
        Change::CreateRole(ROLE.to_owned()),
        Change::GrantRight(RoleGrant { role: ROLE.to_owned(), grant: Some(grant) }),
        Change::CreateUser(USER.to_owned()),
        Change::GrantRole(UserRole { user: USER.to_owned(), role: ROLE.to_owned() }),
        Change::Auth(AuthMode::On.into()),
    ] {
        admin.change_security_policy(change).await?;
    }
    logging::status(&format!(
        "auth is on: {USER} has the role {ROLE}, which may write raw keys with the prefix {PREFIX}"
    ));
    let certificates =
        Certificates { user: Some(USER.to_owned()), ..context.global.certificates.clone() };
    let limited = Context {
        global: context.global.clone(),
        runtime: context.runtime.clone(),
        tls: tls::load(&certificates)?,
    };
    let raw = limited.connect().await?.raw();
    let (inside, outside) = (format!("{PREFIX}greeting"), "other/greeting");
    raw.put(inside.clone(), "hello").await?;
    logging::status(&format!("{USER} writes {inside}: allowed"));
    match raw.put(outside, "hello").await {
        Err(error) if error.is_denied() => {
            logging::status(&format!("{USER} writes {outside}: refused: {error}"));
            Ok(())
        }
        Err(error) => Err(error.into()),
        Ok(()) => Err(bug("a write outside the user's prefix was allowed")),
    }
}

fn bug(message: &str) -> Failure {
    Failure::new("CW-CLI-DEMO-NODE", message, "this is a bug; please report it")
}
