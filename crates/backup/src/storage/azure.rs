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

/// The account and key of the storage emulator. Microsoft publishes them, and they are the same everywhere.
const EMULATOR_ACCOUNT: &str = "devstoreaccount1";
const EMULATOR_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
const EMULATOR_PORT: u16 = 10_000;

/// The fields of a connection string.
struct Fields<'o>(Vec<(&'o str, &'o str)>);

impl<'o> Fields<'o> {
    /// Allows line breaks between the fields, and `&amp;` within one.
    fn parse(text: &'o str) -> Result<Self, LocationError> {
        let ends = text.match_indices(';').map(|(at, _)| at);
        let ends = ends.filter(|at| !text[..*at].ends_with("&amp")).chain([text.len()]);
        let mut start = 0;
        let fields = ends.map(|end| text[std::mem::replace(&mut start, end + 1)..end].trim());
        let fields = fields.filter(|field| !field.is_empty());
        let pair = |field: &'o str| {
            let is_printable = field.bytes().all(|byte| matches!(byte, b' '..=b'~'));
            let (name, value) = field.split_once('=').filter(|_| is_printable)?;
            Some((name.trim(), value.trim()))
        };
        let malformed =
            || invalid(format!("{CONNECTION_STRING} must have the form NAME=VALUE;NAME=VALUE"));
        fields.map(pair).collect::<Option<_>>().map(Self).ok_or_else(malformed)
    }

    fn get(&self, name: &str) -> Option<&'o str> {
        let is_it =
            |(it, value): &&(&str, &str)| it.eq_ignore_ascii_case(name) && !value.is_empty();
        self.0.iter().find(is_it).map(|(_, value)| *value)
    }

    fn is_emulator(&self) -> bool {
        self.get("UseDevelopmentStorage").is_some_and(|it| it.eq_ignore_ascii_case("true"))
    }

    /// The endpoint of the blob service; `None` if it depends on a missing account name.
    fn endpoint(&self, account: Option<&str>) -> Result<Option<String>, LocationError> {
        let protocol = self.get("DefaultEndpointsProtocol").unwrap_or("https").to_ascii_lowercase();
        Ok(match (self.get("BlobEndpoint"), account) {
            (Some(url), _) if url.contains("://") => Some(url.to_owned()),
            (Some(host), _) => Some(format!("{protocol}://{host}")),
            (None, Some(account)) if self.is_emulator() => {
                let proxy = self.get("DevelopmentStorageProxyUri").unwrap_or("http://127.0.0.1");
                let url = reqwest::Url::parse(proxy).ok();
                let parts = url.as_ref().and_then(|url| Some((url.scheme(), url.host_str()?)));
                let (scheme, host) =
                    parts.ok_or_else(|| invalid("DevelopmentStorageProxyUri must be a URL"))?;
                Some(format!("{scheme}://{host}:{EMULATOR_PORT}/{account}"))
            }
            (None, Some(account)) => {
                let suffix = self.get("EndpointSuffix").unwrap_or("core.windows.net");
                Some(format!("{protocol}://{account}.blob.{suffix}"))
            }
            (None, None) => None,
        })
    }
}

/// A storage account, with the credentials that need no request.
struct Account<'o> {
    /// Empty if it is unknown, and neither the endpoint nor a signature needs it.
    name: &'o str,
    endpoint: String,
    key: Option<&'o str>,
    sas: Option<String>,
}

impl<'o> Account<'o> {
    /// Reads the variables. Each overrides its field of the connection string.
    fn of(remote: &Remote<'o>) -> Result<Self, LocationError> {
        let fields = Fields::parse(remote.text(CONNECTION_STRING).unwrap_or_default())?;
        let setting = |names: &[&str], name| Ok(remote.variable(names)?.or(fields.get(name)));
        let emulated = |value| fields.is_emulator().then_some(value);
        let name =
            setting(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"], "AccountName")?;
        let name = name.or(emulated(EMULATOR_ACCOUNT));
        let sas = setting(&["AZURE_STORAGE_SAS_TOKEN"], "SharedAccessSignature")?;
        let key = setting(&["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"], "AccountKey")?;
        let key = key.or(emulated(EMULATOR_KEY).filter(|_| sas.is_none()));
        let endpoint = match remote.variable(&["AZURE_STORAGE_ENDPOINT"])? {
            Some(endpoint) => Some(endpoint.to_owned()),
            None => fields.endpoint(name)?,
        };
        let endpoint =
            endpoint.filter(|_| name.map_or(key.is_none(), is_label)).ok_or_else(|| {
                invalid("AZURE_STORAGE_ACCOUNT must be set to the name of the storage account")
            })?;
        Ok(Self {
            name: name.unwrap_or_default(),
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            key,
            // Strings that were copied from an XML file have this form.
            sas: sas.map(|sas| sas.replace("&amp;", "&")),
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
    let is_static = key.is_some() || sas.is_some();
    let mut builder = MicrosoftAzureBuilder::new()
        .with_account(name)
        .with_container_name(remote.bucket)
        .with_client_options(client_options("the Azure endpoint", Some(&endpoint), is_static)?)
        .with_endpoint(endpoint)
        .with_retry(no_retries());
    let signer = key.map(AzureAccessKey::try_new).transpose();
    let signer = signer.map_err(|_| invalid("the key of the Azure account is not in base64"))?;
    builder = match (key, sas) {
        (Some(key), _) => builder.with_access_key(key),
        (None, Some(sas)) => {
            let pairs = split_sas(&sas).ok().filter(|it| it.iter().any(|(name, _)| name == "sig"));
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
