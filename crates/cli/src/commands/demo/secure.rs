//! What `demo --secure` adds: certificates, and a client that is refused without one.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use cribwork_client::ClientError;
use cribwork_tls::issue::{self, Terms};
use cribwork_tls::{Paths, ROOT};

use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::logging;

/// How long the demo's certificates are valid.
const LIFETIME: Duration = Duration::from_secs(365 * 86_400);

/// Creates the authorities, a certificate for the nodes, and one for the user `root`.
pub(super) fn create_certificates(directory: &Path, now_ms: u64) -> Result<(), Failure> {
    let terms =
        Terms { now: UNIX_EPOCH + Duration::from_millis(now_ms), lifetime: LIFETIME, renew: false };
    issue::authorities(directory, terms)?;
    issue::node(&Paths::of_node(directory), &["127.0.0.1".to_owned()], terms)?;
    issue::user(&Paths::of_user(directory, ROOT)?, ROOT, terms)?;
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
        Ok(_) => {
            let hint = "this is a bug; please report it";
            return Err(Failure::new("CW-CLI-DEMO-NODE", "a plaintext client was admitted", hint));
        }
    }
    let user = context.admin().who_am_i().await?.user;
    logging::status(&format!("the bank runs over mutual TLS, as the user {user}"));
    Ok(())
}
