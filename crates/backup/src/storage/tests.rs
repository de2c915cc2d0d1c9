//! The three object stores, over a scripted network and a paused clock. No test opens a socket.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use http::request::Parts;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::location::open_on;
use super::retry::RETRY_TIME;
use super::{Access, LocationError, S3Options, Storage, StorageError};

type Variables<'v> = &'v [(&'v str, &'v str)];

const SECRET: &str = "hunter22";
const S3: (&str, Variables<'_>) =
    ("s3://bucket/p", &[("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", SECRET)]);
const GCS: (&str, Variables<'_>) = ("gs://bucket/p", &[("GOOGLE_BEARER_TOKEN", SECRET)]);
const AZURE: (&str, Variables<'_>) =
    ("az://bucket/p", &[("AZURE_STORAGE_ACCOUNT", "account"), ("AZURE_STORAGE_KEY", SECRET)]);

#[derive(Clone, Debug)]
enum Step {
    Succeed,
    Answer(u16, String),
    RetryAfter(u64),
    Fail(HttpErrorKind, &'static str),
    Hang,
}

fn refuse(status: u16, code: &str) -> Step {
    Step::Answer(status, format!("<Error><Code>{code}</Code></Error>"))
}

const REFUSED: Step = Step::Fail(HttpErrorKind::Connect, "Connection refused");

/// Treats each request as the next step says. The last step repeats.
#[derive(Clone, Debug, Default)]
struct Script {
    steps: Arc<Mutex<VecDeque<Step>>>,
    requests: Arc<Mutex<Vec<Parts>>>,
}

impl Script {
    fn play(&self, steps: impl IntoIterator<Item = Step>) {
        *self.steps.lock() = steps.into_iter().collect();
        self.requests.lock().clear();
    }

    fn count(&self) -> usize {
        self.requests.lock().len()
    }

    fn header(&self, name: &str) -> Option<String> {
        Some(self.requests.lock()[0].headers.get(name)?.to_str().unwrap().to_owned())
    }

    fn uri(&self, index: usize) -> String {
        self.requests.lock()[index].uri.to_string()
    }
}

impl HttpConnector for Script {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

fn batch(status: u16) -> String {
    let part = "Content-Type: application/http\r\nContent-ID: 0";
    format!("--b\r\n{part}\r\n\r\nHTTP/1.1 {status} Reason\r\nx-ms-version: 1\r\n\r\n--b--\r\n")
}

#[async_trait]
impl HttpService for Script {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        self.requests.lock().push(request.into_parts().0);
        let step = {
            let mut steps = self.steps.lock();
            if steps.len() > 1 { steps.pop_front() } else { steps.front().cloned() }
        };
        let mut response = http::Response::builder()
            .header("etag", "1")
            .header("last-modified", "Tue, 01 Jan 2030 00:00:00 GMT")
            .header("content-type", "multipart/mixed; boundary=b");
        let (status, body) = match step.expect("no request is expected") {
            Step::Succeed if query.contains("list-type") => (200, "<ListBucketResult/>".to_owned()),
            Step::Succeed if query.contains("comp=list") => {
                (200, "<EnumerationResults><Blobs/></EnumerationResults>".to_owned())
            }
            Step::Succeed if query.contains("comp=batch") => (202, batch(202)),
            Step::Succeed => (200, "content".to_owned()),
            Step::Answer(status, body) => (status, body),
            Step::RetryAfter(seconds) => {
                response = response.header("retry-after", seconds);
                (429, String::new())
            }
            Step::Fail(kind, why) => return Err(HttpError::new(kind, io::Error::other(why))),
            Step::Hang => std::future::pending().await,
        };
        Ok(response.status(status).header("content-length", body.len()).body(body.into()).unwrap())
    }
}

fn options(variables: Variables<'_>) -> S3Options {
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    S3Options { variables: variables.collect(), ..S3Options::default() }
}

fn try_open(url: &str, options: &S3Options) -> Result<(Arc<dyn Storage>, Script), LocationError> {
    let script = Script::default();
    script.play([Step::Succeed]);
    let storage = open_on(Arc::new(script.clone()), url, Access::Existing, options, RETRY_TIME)?;
    Ok((storage, script))
}

fn open(
    (url, variables): (&str, Variables<'_>),
    more: Variables<'_>,
) -> (Arc<dyn Storage>, Script) {
    try_open(url, &options(&[variables, more].concat())).unwrap()
}

const OPERATIONS: [&str; 4] = ["create", "read", "list", "delete"];

async fn perform(storage: &dyn Storage, operation: &str) -> Result<(), StorageError> {
    match operation {
        "create" => storage.create("d/f", Bytes::from_static(b"123456789")).await,
        "read" => storage.read("d/f", 100).await.map(|content| assert_eq!(content, "content")),
        "list" => storage.list("d").await.map(drop),
        _ => storage.delete("d/f").await,
    }
}

/// The error of an operation, and the seconds that it took.
async fn failure(storage: &dyn Storage, operation: &str) -> (StorageError, u64) {
    let begun = Instant::now();
    (perform(storage, operation).await.unwrap_err(), begun.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn every_operation_of_every_store_survives_each_transient_fault() {
    let faults = [
        refuse(400, "RequestTimeout"),
        refuse(400, "BadDigest"),
        refuse(400, "IncompleteBody"),
        refuse(400, "Md5Mismatch"),
        refuse(400, "ThrottlingException"),
        refuse(403, "RequestTimeTooSkewed"),
        refuse(409, "ConditionalRequestConflict"),
        refuse(409, "OperationAborted"),
        refuse(500, "InternalError"),
        refuse(503, "SlowDown"),
        Step::Answer(408, String::new()),
        Step::Answer(429, String::new()),
        Step::Answer(502, "<html>Bad Gateway</html>".to_owned()),
        Step::Fail(HttpErrorKind::Interrupted, "Connection reset"),
        Step::Fail(HttpErrorKind::Timeout, "timed out"),
        Step::Fail(HttpErrorKind::Unknown, "invalid HTTP version"),
        REFUSED,
    ];
    for store in [S3, GCS, AZURE] {
        for (fault, operation) in faults.iter().flat_map(|it| OPERATIONS.map(|op| (it, op))) {
            let (storage, script) = open(store, &[]);
            script.play([fault.clone(), fault.clone(), Step::Succeed]);
            let outcome = (perform(&*storage, operation).await, script.count());
            assert_eq!(outcome, (Ok(()), 3), "{} {operation} {fault:?}", store.0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_ends_an_operation_at_once_and_is_named() {
    let refusals = [
        (403, "InvalidAccessKeyId"),
        (400, "ExpiredToken"),
        (404, "NoSuchBucket"),
        (404, "ContainerNotFound"),
        (409, "ContainerBeingDeleted"),
        (501, "NotImplemented"),
        (507, "XMinioStorageFull"),
    ];
    for store in [S3, GCS, AZURE] {
        for ((status, code), operation) in
            refusals.iter().flat_map(|it| OPERATIONS.map(|op| (it, op)))
        {
            let (storage, script) = open(store, &[]);
            script.play([refuse(*status, code)]);
            let (error, _) = failure(&*storage, operation).await;
            let is_named = matches!(&error, StorageError::Failed(why) if why.contains(code));
            assert!(is_named && script.count() == 1, "{} {operation}: {error:?}", store.0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn existing_and_missing_files_are_no_faults() {
    for (store, exists) in [(S3, 412), (GCS, 412), (AZURE, 409)] {
        let (storage, script) = open(store, &[]);
        script.play([refuse(exists, "BlobAlreadyExists")]);
        assert_eq!(perform(&*storage, "create").await, Err(StorageError::Exists));
        script.play([refuse(404, "NoSuchKey")]);
        assert_eq!(perform(&*storage, "read").await, Err(StorageError::NotFound));
        if store == AZURE {
            script.play([Step::Answer(202, batch(404))]);
        }
        assert_eq!(perform(&*storage, "delete").await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_waited_for_once_and_a_wrong_endpoint_only_briefly() {
    let (storage, script) = open(S3, &[]);
    script.play([REFUSED]);
    let (error, seconds) = failure(&*storage, "list").await;
    assert!(matches!(&error, StorageError::Failed(why) if why.contains("refused")), "{error:?}");
    assert_eq!(seconds, 5);

    script.play([Step::Succeed, REFUSED]);
    perform(&*storage, "list").await.unwrap();
    let (error, seconds) = failure(&*storage, "read").await;
    assert!(matches!(error, StorageError::Unknown(_)) && seconds == 300, "{error:?} {seconds}");
    assert!((20..45).contains(&script.count()), "{} requests", script.count());
    // The cleanup after the failure.
    assert_eq!(failure(&*storage, "delete").await.1, 5);

    let (storage, script) = open(S3, &[]);
    script.play([refuse(503, "SlowDown")]);
    assert_eq!(failure(&*storage, "list").await.1, 300);
    let (storage, script) = open(S3, &[]);
    script.play([Step::Hang]);
    assert_eq!(failure(&*storage, "list").await.1, 60);
}

#[tokio::test(start_paused = true)]
async fn the_store_chooses_the_pause_within_the_time_for_retries() {
    let ((storage, script), begun) = (open(GCS, &[]), Instant::now());
    script.play([Step::RetryAfter(42), Step::Succeed]);
    assert_eq!((perform(&*storage, "read").await, begun.elapsed().as_secs()), (Ok(()), 42));
    script.play([Step::RetryAfter(u64::MAX)]);
    assert_eq!(failure(&*storage, "read").await.1, 300);
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_is_refused_after_a_lost_response_has_an_unknown_outcome() {
    let (storage, script) = open(S3, &[]);
    script.play([Step::Fail(HttpErrorKind::Timeout, "timed out"), refuse(400, "ExpiredToken")]);
    let (error, _) = failure(&*storage, "create").await;
    assert!(matches!(error, StorageError::Unknown(_)), "an upload that may exist counts as failed");
}

#[tokio::test(start_paused = true)]
async fn a_failure_with_a_status_of_success_is_noticed() {
    let (storage, script) = open(S3, &[]);
    for body in ["<Error><Code>InternalError</Code></Error>", "<ListBucketResult><Contents>", ""] {
        script.play([Step::Answer(200, body.to_owned()), Step::Succeed]);
        assert_eq!((perform(&*storage, "list").await, script.count()), (Ok(()), 2), "{body}");
    }
    let (storage, script) = open(S3, &[]);
    script.play([Step::Answer(200, "<html><body>Log in</body></html>".to_owned())]);
    let (error, seconds) = failure(&*storage, "list").await;
    assert!(error.to_string().contains("may not be an object store") && seconds == 5, "{error}");

    let (storage, script) = open(AZURE, &[]);
    script.play([Step::Answer(202, batch(503)), Step::Answer(202, batch(404))]);
    assert_eq!((perform(&*storage, "delete").await, script.count()), (Ok(()), 2));
    script.play([Step::Answer(202, batch(403))]);
    assert!(matches!(failure(&*storage, "delete").await, (StorageError::Failed(_), 0)));
}

#[tokio::test(start_paused = true)]
async fn a_listing_goes_on_at_the_page_that_failed() {
    let page = |key: &str, rest: &str| {
        let fields = "<Size>1</Size><LastModified>2030-01-01T00:00:00Z</LastModified>";
        let object = format!("<Contents><Key>p/d/{key}</Key>{fields}</Contents>");
        Step::Answer(200, format!("<ListBucketResult>{object}{rest}</ListBucketResult>"))
    };
    let (storage, script) = open(S3, &[]);
    let first = page("a", "<NextContinuationToken>next</NextContinuationToken>");
    script.play([first, refuse(503, "SlowDown"), page("b", "")]);
    let names: Vec<_> = storage.list("d").await.unwrap().into_iter().map(|it| it.name).collect();
    assert_eq!(names, ["d/a", "d/b"]);
    assert!(script.uri(2).contains("continuation-token=next"), "{}", script.uri(2));
}

#[tokio::test(start_paused = true)]
async fn uploads_carry_checksums() {
    let sha256 = "FeKw08M4keuw8e9gnsQZQgwg4yDOlMZfvIwzEkSOsiU=";
    let without = [("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED")];
    for (store, more, header, checksum) in [
        (S3, &[][..], "x-amz-checksum-sha256", Some(sha256)),
        (S3, &without, "x-amz-checksum-sha256", None),
        (GCS, &[], "x-goog-hash", Some("crc32c=4waSgw==")),
        (AZURE, &[], "content-md5", Some("JfnnlDI7RTiF9RgfG2JNCw==")),
    ] {
        let (storage, script) = open(store, more);
        perform(&*storage, "create").await.unwrap();
        assert_eq!(script.header(header).as_deref(), checksum);
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_repeats_neither_the_request_nor_control_characters() {
    let sas = format!("sv=1&sig={SECRET}");
    let variables = [AZURE.1[0], ("AZURE_STORAGE_SAS_TOKEN", &sas)];
    let echo = format!("<Error><Message>no\x1b[2J</Message><Token-0>{SECRET}</Token-0></Error>");
    let faults = [
        Step::Answer(400, echo.clone()),
        Step::Answer(404, echo),
        Step::Answer(502, format!("<html>{sas}</html>")),
        REFUSED,
    ];
    for (fault, operation) in faults.iter().flat_map(|it| OPERATIONS.map(|op| (it, op))) {
        let (storage, script) = open((AZURE.0, &variables), &[]);
        script.play([fault.clone()]);
        let why = perform(&*storage, operation).await.err().map(|it| it.to_string());
        assert!(script.uri(0).contains(SECRET));
        assert!(
            why.as_ref().is_none_or(|it| !it.contains(SECRET) && !it.contains('\x1b')),
            "{why:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_region_and_an_unknown_authority_get_advice() {
    let (storage, script) = open(S3, &[]);
    let body = "<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>";
    for (fault, advice) in [
        (Step::Answer(400, body.to_owned()), "set AWS_REGION to eu-west-1"),
        (
            Step::Fail(HttpErrorKind::Connect, "invalid peer certificate: UnknownIssuer"),
            "AWS_CA_BUNDLE",
        ),
        (
            Step::Fail(
                HttpErrorKind::Connect,
                "received corrupt message of type InvalidContentType",
            ),
            "serves HTTPS",
        ),
    ] {
        script.play([fault]);
        let (error, seconds) = failure(&*storage, "list").await;
        assert!(error.to_string().contains(advice) && seconds == 0, "{error}");
    }
}

#[test]
fn other_credentials_than_fixed_ones_need_permission() {
    let (tenant, client) = (("AZURE_TENANT_ID", "t"), ("AZURE_CLIENT_ID", "c"));
    let cases: [(&str, Variables<'_>); 9] = [
        (S3.0, &[]),
        (S3.0, &S3.1[..1]),
        (S3.0, &[("AWS_ACCESS_KEY_ID", ""), ("AWS_SECRET_ACCESS_KEY", " ")]),
        (S3.0, &[("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role")]),
        (GCS.0, &[("GOOGLE_APPLICATION_CREDENTIALS", " ")]),
        (GCS.0, S3.1),
        (AZURE.0, &[AZURE.1[0], ("AZURE_CREDENTIAL_TYPE", "managed_identity")]),
        (AZURE.0, &[AZURE.1[0], client, ("AZURE_CLIENT_SECRET", SECRET)]),
        (AZURE.0, &[AZURE.1[0], tenant, client, ("AZURE_FEDERATED_TOKEN_FILE", "/token")]),
    ];
    for (url, variables) in cases {
        let refused = try_open(url, &options(variables)).err();
        assert_eq!(refused, Some(LocationError::NoCredentials), "{variables:?}");
    }
    for url in [S3.0, AZURE.0] {
        let options = S3Options { instance_credentials: true, ..options(&AZURE.1[..1]) };
        assert!(try_open(url, &options).is_ok(), "{url}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_service_principal_retries_its_token_request() {
    let principal = [
        AZURE.1[0],
        ("AZURE_TENANT_ID", "t"),
        ("AZURE_CLIENT_ID", "c"),
        ("AZURE_CLIENT_SECRET", SECRET),
        ("AZURE_AUTHORITY_HOST", "https://127.0.0.1:1/"),
    ];
    let (storage, script) = open((AZURE.0, &principal), &[]);
    script.play([Step::Answer(401, r#"{"error": "invalid_client"}"#.to_owned())]);
    assert!(failure(&*storage, "read").await.0.to_string().contains("401 invalid_client"));
    let token = Step::Answer(200, r#"{"access_token": "a", "expires_in": 3600}"#.to_owned());
    script.play([Step::Answer(503, String::new()), token, Step::Succeed]);
    assert_eq!(perform(&*storage, "create").await, Ok(()));
    assert_eq!(script.uri(1), "https://127.0.0.1:1/t/oauth2/v2.0/token");
}

#[tokio::test(start_paused = true)]
async fn requests_go_to_the_configured_endpoint() {
    let cases: [(_, Variables<'_>, _); 3] = [
        (S3, &[("AWS_ENDPOINT_URL", "http://127.0.0.1:1")], "http://127.0.0.1:1/bucket/p/d/f"),
        (GCS, &[("GOOGLE_BASE_URL", "http://127.0.0.1:1/")], "http://127.0.0.1:1/bucket/p%2Fd%2Ff"),
        (
            AZURE,
            &[("AZURE_STORAGE_ENDPOINT", "http://[::1]:1/a/")],
            "http://[::1]:1/a/bucket/p/d/f",
        ),
    ];
    for (store, more, uri) in cases {
        let (storage, script) = open(store, more);
        perform(&*storage, "read").await.unwrap();
        assert_eq!(script.uri(0), uri);
        assert_eq!(script.header("accept-encoding").as_deref(), Some("identity"));
    }
    let mut options = options(&[S3.1, cases[0].1, GCS.1].concat());
    options.endpoint = Some("https://127.0.0.1:2".to_owned());
    let (storage, script) = try_open(S3.0, &options).unwrap();
    perform(&*storage, "read").await.unwrap();
    assert_eq!(script.uri(0), "https://127.0.0.1:2/bucket/p/d/f");
    assert!(matches!(try_open(GCS.0, &options), Err(LocationError::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn every_form_of_a_connection_string_is_understood() {
    let (key, emulator) = ("AccountName=a;AccountKey=aGk=", "UseDevelopmentStorage=true");
    let sas = "BlobEndpoint=https://b.invalid/;\r\nFileEndpoint=https://f.invalid;\nSharedAccessSignature";
    for (string, endpoint, signer) in [
        (format!("DefaultEndpointsProtocol=https;{key}"), "https://a.blob.core.windows.net", "a"),
        (format!("{key};EndpointSuffix=cn.invalid;"), "https://a.blob.cn.invalid", "a"),
        (
            format!("DefaultEndpointsProtocol=http;{key};EndpointSuffix=invalid"),
            "http://a.blob.invalid",
            "a",
        ),
        (
            format!("DefaultEndpointsProtocol=https;BlobEndpoint=http://b.invalid;{key}"),
            "http://b.invalid",
            "a",
        ),
        (format!("blobendpoint=b.invalid/a;{key}"), "https://b.invalid/a", "a"),
        (emulator.to_owned(), "http://127.0.0.1:10000/devstoreaccount1", "devstoreaccount1"),
        (
            format!("{emulator};DevelopmentStorageProxyUri=http://p.invalid"),
            "http://p.invalid:10000/devstoreaccount1",
            "devstoreaccount1",
        ),
        (format!("{sas}=sv=1&sig=s"), "https://b.invalid", ""),
        (format!("{sas}=sv=1&amp;sig=s"), "https://b.invalid", ""),
    ] {
        let (storage, script) =
            open((AZURE.0, &[]), &[("AZURE_STORAGE_CONNECTION_STRING", &string)]);
        let query = if signer.is_empty() { "?sv=1&sig=s" } else { "" };
        perform(&*storage, "read").await.unwrap();
        assert_eq!(script.uri(0), format!("{endpoint}/bucket/p/d/f{query}"), "{string}");
        let signed = script.header("authorization").unwrap_or_else(|| "SharedKey :".to_owned());
        assert!(signed.starts_with(&format!("SharedKey {signer}:")), "{string}: {signed}");
    }
}

#[test]
fn a_malformed_configuration_is_refused_without_showing_its_secret() {
    let refuses = |url: &str, variables: Variables<'_>| match try_open(url, &options(variables)) {
        Err(LocationError::Invalid(why)) => assert!(!why.contains(SECRET), "{why}"),
        other => panic!("{url} {variables:?}: {:?}", other.err()),
    };
    for (url, variables) in [S3, GCS, AZURE] {
        for path in ["", "/prefix", "id:hunter22@bucket/a", "bucket/a?sig=hunter22", "bucket/../a"]
        {
            refuses(&format!("{}{path}", &url[..5]), variables);
        }
        for bad in ["127.0.0.1:1", "ftp://a", "http://", "http://a b", "http://id:hunter22@a"] {
            let names = ["AWS_ENDPOINT_URL", "GOOGLE_BASE_URL", "AZURE_STORAGE_ENDPOINT"];
            refuses(url, &[variables, &names.map(|name| (name, bad))].concat());
        }
    }
    refuses("az://account.blob.core.windows.net/container", AZURE.1);
    refuses(AZURE.0, &AZURE.1[1..]);
    for string in [
        "hunter22",
        "SharedAccessSignature=sig=hunter22",
        "BlobEndpoint=https://b.invalid;AccountKey=hunter22",
        "DefaultEndpointsProtocol=ftp;AccountName=a;AccountKey=hunter22",
    ] {
        refuses(AZURE.0, &[("AZURE_STORAGE_CONNECTION_STRING", string)]);
    }
    for name in ["AZURE_STORAGE_KEY", "AZURE_STORAGE_SAS_TOKEN"] {
        refuses(AZURE.0, &[AZURE.1[0], (name, "hunter22!")]);
    }
    refuses(GCS.0, &[("GOOGLE_BEARER_TOKEN", "hunter22\n!")]);
    for name in ["GOOGLE_SERVICE_ACCOUNT_KEY", "GOOGLE_APPLICATION_CREDENTIALS"] {
        refuses(GCS.0, &[(name, "\"hunter22\"")]);
    }
    for more in [
        ("AWS_CA_BUNDLE", "/hunter22"),
        ("AWS_CA_BUNDLE", "/dev/null"),
        ("AWS_REGION", "a/b"),
        ("AWS_SESSION_TOKEN", "hunter22\n!"),
        ("AWS_REQUEST_CHECKSUM_CALCULATION", "never"),
    ] {
        refuses(S3.0, &[S3.1, &[more]].concat());
    }
}
