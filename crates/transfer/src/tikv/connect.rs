//! Connects to TiKV, and finds out whether it has TTLs.

use std::sync::Arc;

use cribwork_client::{Client, ClientError, ClientOptions, Dial, GrpcConnector};
use cribwork_runtime::http2_connector;
use cribwork_types::{BoxFuture, KeyRange, Runtime};
use tokio_rustls::TlsConnector;
use tonic::codec::CompressionEncoding;
use tonic::transport::{Channel, Endpoint, Uri};

use super::CopyOptions;
use super::side::{Side, TIKV, failure};
use crate::Observer;
use crate::TransferError;
use crate::etcd::dial::connect_tls;

/// From this major version on, a TiKV that stores TTLs refuses transactional reads.
const CHECKS_API_SINCE: u32 = 6;

struct TikvDial {
    runtime: Arc<dyn Runtime>,
    /// The cluster's own TLS does not fit: it accepts only certificates of Cribwork nodes.
    tls: Option<TlsConnector>,
}

impl Dial for TikvDial {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        let Some(tls) = self.tls.clone() else {
            let connector = http2_connector(endpoint.uri());
            return Box::pin(async move { endpoint.connect_with_connector(connector).await });
        };
        let runtime = self.runtime.clone();
        let connector =
            tower::service_fn(move |uri: Uri| connect_tls(runtime.clone(), tls.clone(), uri, None));
        Box::pin(async move { endpoint.connect_with_connector(connector).await })
    }

    fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// The values of TiKV's `server.grpc-compression-type`.
    fn encodings(&self) -> &[CompressionEncoding] {
        &[CompressionEncoding::Gzip, CompressionEncoding::Deflate]
    }
}

/// Connects to the TiKV whose PD is at the endpoints of `options`.
pub async fn connect(
    runtime: &Arc<dyn Runtime>,
    options: ClientOptions,
    flags: &CopyOptions,
    observer: &mut dyn Observer,
) -> Result<Side, TransferError> {
    let identity = flags.tikv_cert.as_deref().zip(flags.tikv_key.as_deref());
    let tls = flags.tikv_cacert.as_ref().map(|ca| cribwork_tls::etcd::connector(ca, identity));
    let hint = "check the files of --tikv-cacert, --tikv-cert and --tikv-key";
    let tls =
        tls.transpose().map_err(|it| TransferError::new("CW-TLS-FILE", it.to_string(), hint))?;
    let connector =
        GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout)
            .with_dial(Arc::new(TikvDial { runtime: runtime.clone(), tls }));
    let failed = |error| TransferError {
        hint: Some("check the address of PD, and the options that start with --tikv".to_owned()),
        ..failure(TIKV, error)
    };
    let mut client = Client::connect_with(options, Arc::new(connector), runtime.clone())
        .await
        .map_err(failed)?;
    let keyspace = flags.tikv_keyspace.as_deref();
    if let Some(name) = keyspace {
        client = client.in_keyspace(name).await.map_err(failed)?;
    }
    let mut side = Side::new(runtime, TIKV, client, keyspace, flags).await?;
    if flags.raw && keyspace.is_none() {
        side.has_ttls = has_ttls(observer, &side.client, flags.tikv_enable_ttl).await?;
    }
    Ok(side)
}

/// Trusts TiKV more than the flag, and never guesses: a TiKV without TTLs panics at a request for one, and the keys of
/// a TiKV with TTLs would become permanent.
async fn has_ttls(
    observer: &mut dyn Observer,
    client: &Client,
    given: Option<bool>,
) -> Result<bool, TransferError> {
    let found = ask_for_ttls(client).await?;
    if let Some(found) = found.filter(|found| given == Some(!found)) {
        let text = format!(
            "ignoring --tikv-enable-ttl {}, because TiKV runs with storage.enable-ttl = {found}",
            !found
        );
        observer.warn(&text);
    }
    found.or(given).ok_or_else(|| {
        TransferError::usage(
            "TiKV does not say whether it stores TTLs",
            "pass --tikv-enable-ttl false; pass true only if TiKV's configuration has storage.enable-ttl = true",
        )
    })
}

/// Whether TiKV stores TTLs, which it shows by refusing a transactional read; `None` if it does not say.
async fn ask_for_ttls(client: &Client) -> Result<Option<bool>, TransferError> {
    let failed = |error| failure(TIKV, error);
    // Cribwork has both TTLs and transactions. Only it has this call, and only its refusals have codes.
    match client.admin().nodes().await {
        Err(ClientError::Refused { server_code, .. }) if server_code.is_empty() => {}
        Err(error) if !error.is_denied() => return Err(failed(error)),
        _ => return Ok(Some(true)),
    }
    let read = async { client.snapshot(client.timestamp().await?).get("cribwork").await };
    let refusal = match read.await {
        Ok(_) => {
            let versions = client.store_versions().await.map_err(failed)?;
            let oldest = versions.iter().map(|it| major_version(it)).min().flatten();
            return Ok((oldest >= Some(CHECKS_API_SINCE)).then_some(false));
        }
        Err(error @ (ClientError::Timeout { .. } | ClientError::Connect { .. })) => {
            return Err(failed(error));
        }
        Err(ref error @ ClientError::Refused { ref server_code, .. })
            if !server_code.is_empty() =>
        {
            return Err(failed(error.clone()));
        }
        Err(error) => error.to_string().to_ascii_lowercase(),
    };
    if refusal.contains("storage_api_version: v2") {
        let hint = "pass --tikv-keyspace NAME, usually DEFAULT";
        return Err(TransferError::usage("TiKV runs with API V2", hint));
    }
    Ok(refusal.contains("storage_api_version: v1ttl").then_some(true))
}

fn major_version(version: &str) -> Option<u32> {
    version.trim_start_matches('v').split('.').next()?.parse().ok()
}

/// A TiKV with API V1 and no TTLs shows the rows of transactions as raw keys. Refuses to delete them, and otherwise warns.
pub async fn check_raw_only(
    observer: &mut dyn Observer,
    tikv: &Side,
    span: KeyRange,
    deletes: bool,
) -> Result<(), TransferError> {
    if tikv.has_ttls {
        return Ok(());
    }
    let commits = tikv.client.raw().with_cf("write").scan(span, 1).await;
    let why = "TiKV seems to have transactional keys, whose rows count as raw keys there";
    let hint = "select only the raw keys with --prefix";
    match commits.map_err(|it| failure(TIKV, it))?.is_empty() {
        false if deletes => return Err(TransferError::usage(why, hint)),
        false => observer.warn(&format!("{why}; {hint}")),
        true => {}
    }
    Ok(())
}
