//! Configures the client for Azure Blob Storage.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use object_store::azure::{
    AzureAccessKey, AzureAuthorizer, AzureConfigKey as Key, AzureCredential, MicrosoftAzureBuilder,
    split_sas,
};

use super::remote::{Remote, client_options, invalid, is_name, is_plain_http, no_retries};
use super::transport::AddChecksum;
use super::{LocationError, Storage};

const CONNECTION_STRING: &str = "AZURE_STORAGE_CONNECTION_STRING";
const AUTHORITY: &str = "AZURE_AUTHORITY_HOST";

/// A storage account, with the credentials that need no request.
struct Account<'o> {
    name: &'o str,
    endpoint: Option<String>,
    key: Option<&'o str>,
    sas: Option<&'o str>,
}

impl<'o> Account<'o> {
    /// Reads the variables. Each overrides its field of the connection string.
    fn of(remote: &Remote<'o>) -> Result<Self, LocationError> {
        let fields = remote.variable(&[CONNECTION_STRING])?.unwrap_or_default().split(';');
        let fields = fields.filter_map(|field| field.trim().split_once('='));
        let field = |name: &str| {
            let mut values = fields.clone().filter(|(it, _)| it.eq_ignore_ascii_case(name));
            values.find_map(|(_, value)| Some(value).filter(|it| !it.is_empty()))
        };
        let setting = |names: &[&str], name| Ok(remote.variable(names)?.or(field(name)));
        let name =
            setting(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"], "AccountName")?;
        let name = name.filter(|name| is_label(name)).ok_or_else(|| {
            invalid("AZURE_STORAGE_ACCOUNT must be set to the name of the storage account")
        })?;
        let of_suffix =
            field("EndpointSuffix").map(|suffix| format!("https://{name}.blob.{suffix}"));
        let endpoint = setting(&["AZURE_STORAGE_ENDPOINT"], "BlobEndpoint")?;
        Ok(Self {
            name,
            endpoint: endpoint.map(|it| it.trim_end_matches('/').to_owned()).or(of_suffix),
            key: setting(&["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"], "AccountKey")?,
            sas: setting(&["AZURE_STORAGE_SAS_TOKEN"], "SharedAccessSignature")?,
        })
    }
}

/// Opens a container. This sends no request.
pub(super) fn open(remote: Remote<'_>) -> Result<Arc<dyn Storage>, LocationError> {
    if !is_label(remote.bucket) {
        return Err(invalid(
            "an Azure location is az://CONTAINER/PREFIX, and AZURE_STORAGE_ACCOUNT names the account",
        ));
    }
    let Account { name, endpoint, key, sas } = Account::of(&remote)?;
    let is_static = key.or(sas).is_some();
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(name)
        .with_container_name(remote.bucket)
        .with_client_options(client_options("the Azure endpoint", endpoint.as_deref(), is_static)?)
        .with_retry(no_retries());
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    let signer = key.map(AzureAccessKey::try_new).transpose();
    let signer = signer.map_err(|_| invalid("the key of the Azure account is not in base64"))?;
    builder = match (key, sas) {
        (Some(key), _) => builder.with_access_key(key),
        (None, Some(sas)) => {
            let pairs = split_sas(sas).ok().filter(|it| it.iter().any(|(name, _)| name == "sig"));
            builder.with_sas_authorization(pairs.ok_or(invalid("the SAS token is malformed"))?)
        }
        (None, None) => with_identity(builder, &remote)?,
    };
    let transport = remote.transport(Some(add_checksum(name.to_owned(), signer)));
    let store = builder.with_http_connector(transport).build().map_err(invalid)?;
    Ok(remote.storage(store))
}

/// Uses a service principal or, if the user allows it, the identity of the pod or the machine.
fn with_identity(
    mut builder: MicrosoftAzureBuilder,
    remote: &Remote<'_>,
) -> Result<MicrosoftAzureBuilder, LocationError> {
    let principal = [
        ("AZURE_TENANT_ID", Key::AuthorityId),
        ("AZURE_CLIENT_ID", Key::ClientId),
        ("AZURE_CLIENT_SECRET", Key::ClientSecret),
    ];
    let mut variables = Vec::from(principal);
    if !principal.iter().all(|(name, _)| remote.text(name).is_some()) {
        if !remote.options.instance_credentials {
            // The library would ask the metadata service.
            return Err(LocationError::NoCredentials);
        }
        variables.push(("AZURE_FEDERATED_TOKEN_FILE", Key::FederatedTokenFile));
        variables.push(("IDENTITY_ENDPOINT", Key::MsiEndpoint));
    }
    variables.push((AUTHORITY, Key::AuthorityHost));
    for (name, key) in variables {
        let Some(mut value) = remote.variable(&[name])? else { continue };
        if matches!(key, Key::AuthorityHost | Key::MsiEndpoint) {
            is_plain_http(name, value)?;
            value = value.trim_end_matches('/');
        } else if key == Key::AuthorityId && !is_name(value) {
            return Err(invalid(format!("{name} contains invalid characters")));
        }
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

/// The signature with an account's `key` covers `Content-MD5`, so it is made again.
fn add_checksum(account: String, key: Option<AzureAccessKey>) -> AddChecksum {
    let credential = key.map(AzureCredential::AccessKey);
    Arc::new(move |request, content| {
        let checksum = BASE64_STANDARD.encode(Md5::digest(content));
        request.headers_mut().insert("content-md5", checksum.try_into()?);
        if let Some(credential) = &credential {
            request.headers_mut().remove(http::header::AUTHORIZATION);
            AzureAuthorizer::new(credential, &account).try_authorize(request)?;
        }
        Ok(())
    })
}

/// True for a name of an account or a container, but not for a host name.
fn is_label(text: &str) -> bool {
    is_name(text) && !text.contains('.')
}
