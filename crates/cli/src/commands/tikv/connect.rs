//! Connects to TiKV, and finds out whether it has TTLs.

use std::sync::Arc;

use cribwork_client::{Client, ClientError, ClientOptions, Dial, GrpcConnector};
use cribwork_server::Config;
use cribwork_types::{BoxFuture, KeyRange};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use super::side::{Side, failure};
use crate::args::TikvCopy;
use crate::commands::data::span::with_prefix;
use crate::commands::etcd::dial::connect_tls;
use crate::context::Context;
use crate::output::failure::Failure;
use crate::output::warn;

const NAME: &str = "TiKV";

/// The cluster's own TLS does not fit: it accepts only certificates of Cribwork nodes.
struct TlsDial(TlsConnector);

impl Dial for TlsDial {
    fn dial(&self, endpoint: Endpoint) -> BoxFuture<Result<Channel, tonic::transport::Error>> {
        let tls = self.0.clone();
        let connector = tower::service_fn(move |uri: Uri| connect_tls(tls.clone(), uri, None));
        Box::pin(async move { endpoint.connect_with_connector(connector).await })
    }

    fn is_tls(&self) -> bool {
        true
    }
}

pub(super) async fn tikv(
    context: &Context,
    addresses: &str,
    flags: &TikvCopy,
) -> Result<Side, Failure> {
    if addresses.contains("https://") && flags.tikv_cacert.is_none() {
        return Err(Failure::usage(
            "an https address needs an authority",
            "pass --tikv-cacert FILE",
        ));
    }
    let endpoints =
        Config::parse_addresses(&addresses.replace("https://", "").replace("tikv://", ""))
            .map_err(|why| Failure::usage(why, "name TiKV's PD, as in pd1:2379,pd2:2379"))?;
    let (options, runtime) = (ClientOptions { endpoints, ..context.options() }, &context.runtime);
    let mut connector =
        GrpcConnector::new(runtime.clone(), options.connect_timeout, options.attempt_timeout);
    if let Some(ca) = &flags.tikv_cacert {
        let identity = flags.tikv_cert.as_deref().zip(flags.tikv_key.as_deref());
        let hint = "check the files of --tikv-cacert, --tikv-cert and --tikv-key";
        let tls = cribwork_tls::etcd::connector(ca, identity)
            .map_err(|error| Failure::new("CW-TLS-FILE", error.to_string(), hint))?;
        connector = connector.with_dial(Arc::new(TlsDial(tls)));
    }
    let failed = |error| Failure {
        hint: "check the address of PD, and the options that start with --tikv".to_owned(),
        ..failure(NAME, error)
    };
    let mut client = Client::connect_with(options, Arc::new(connector), runtime.clone())
        .await
        .map_err(failed)?;
    let keyspace = flags.tikv_keyspace.as_deref();
    if let Some(name) = keyspace {
        client = client.in_keyspace(name).await.map_err(failed)?;
    }
    let mut side = Side::new(context, NAME, client, keyspace, flags).await?;
    match (keyspace, flags.tikv_enable_ttl) {
        (None, Some(given)) => side.has_ttls = given,
        (None, None) if flags.raw => confirm_ttls(&side.client).await?,
        _ => {}
    }
    Ok(side)
}

/// Succeeds if TiKV says that it stores TTLs, which it does in its refusal of a transactional read.
///
/// No other answer allows a guess: a TiKV without TTLs panics at a request for one, and an old TiKV with TTLs refuses
/// nothing, so its keys would become permanent.
async fn confirm_ttls(client: &Client) -> Result<(), Failure> {
    let read = async { client.snapshot(client.timestamp().await?).get("cribwork").await };
    let refusal = read.await.err().map(|it: ClientError| it.to_string().to_ascii_lowercase());
    match refusal.unwrap_or_default() {
        text if text.contains("storage_api_version: v1ttl") => Ok(()),
        text if text.contains("storage_api_version: v2") => Err(Failure::usage(
            "TiKV runs with API V2",
            "pass --tikv-keyspace NAME, usually DEFAULT",
        )),
        _ => Err(Failure::usage(
            "TiKV does not say whether it stores TTLs",
            "pass --tikv-enable-ttl false; pass true only if TiKV's configuration has storage.enable-ttl = true",
        )),
    }
}

/// A TiKV with API V1 and no TTLs shows the rows of transactions as raw keys. Refuses to delete them, and otherwise warns.
pub(super) async fn check_raw_only(
    context: &Context,
    tikv: &Side,
    flags: &TikvCopy,
    deletes: bool,
) -> Result<(), Failure> {
    if tikv.has_ttls {
        return Ok(());
    }
    let span = flags.prefix.clone().map_or_else(KeyRange::all, with_prefix);
    let commits = tikv.client.raw().with_cf("write").scan(span, 1).await;
    let why = "TiKV seems to have transactional keys, whose rows count as raw keys there";
    let hint = "select only the raw keys with --prefix";
    match commits.map_err(|it| failure(NAME, it))?.is_empty() {
        false if deletes => return Err(Failure::usage(why, hint)),
        false => warn(&context.global, &format!("{why}; {hint}")),
        true => {}
    }
    Ok(())
}
