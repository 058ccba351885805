//! Tests the client against servers on loopback that behave as the clouds document it. The clock is paused, so that
//! minutes of retries take no time.

mod files;
mod server;

use std::io::{Read, Write};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use server::{RecordedRequest, Server, reply};
use tokio::time::Instant;

use crate::pace::GAP;
use crate::patience::PATIENCE;
use crate::transport::Transport;
use crate::{Bucket, Error, Kind, Url, variables};

const SLOW_DOWN: &str = "<Error><Code>SlowDown</Code></Error>";

async fn open(url: &str, pairs: &[(&str, &str)]) -> Result<Bucket, Error> {
    Bucket::open_with(&Url::of(url).unwrap().unwrap(), &variables::of(pairs)).await
}

async fn s3(endpoint: &str, further: &[(&str, &str)]) -> Bucket {
    let own = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    open("s3://b/run", &[&own, further].concat()).await.unwrap()
}

async fn azure(server: &Server) -> Bucket {
    let text = format!(
        "AccountName=a;AccountKey=a2V5;BlobEndpoint={}/a",
        server.url
    );
    let pairs = [("AZURE_STORAGE_CONNECTION_STRING", text.as_str())];
    open("az://b/run", &pairs).await.unwrap()
}

fn page(name: &str, next: &str) -> String {
    let body = format!(
        "<ListBucketResult><Contents><Key>run/{name}</Key><Size>1</Size>\
         <LastModified>2026-01-01T00:00:00Z</LastModified></Contents>{next}</ListBucketResult>"
    );
    reply(200, "", &body)
}

fn methods(server: &Server) -> String {
    Vec::from_iter(server.requests().iter().map(RecordedRequest::method)).join(" ")
}

/// Returns whether `request` has come within a minute of the first of `earlier`.
fn is_early(request: &RecordedRequest, earlier: &[RecordedRequest]) -> bool {
    request.time < earlier.first().unwrap_or(request).time + Duration::from_secs(60)
}

#[tokio::test(start_paused = true)]
async fn each_bucket_is_followed_to_its_region() {
    let in_body =
        "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>";
    let header = "x-amz-bucket-region: eu-west-1\n";
    for (status, headers, body, expected) in [
        (301, header, "", "PUT PUT HEAD"),
        (307, header, "", "PUT PUT HEAD"),
        (400, "", in_body, "PUT PUT HEAD"),
        (400, "", "", "PUT GET PUT HEAD"),
    ] {
        let server = Server::start(move |request, _| match request {
            _ if request.has(" /b/") && request.has("/eu-west-1/s3/") => reply(200, "", ""),
            _ if request.has(" /near/") && request.has("/us-east-1/s3/") => reply(200, "", ""),
            _ if request.has("list-type") => reply(301, header, ""),
            _ => reply(status, headers, body),
        });
        let bucket = s3(&server.url, &[]).await;
        bucket.write("a", vec![1]).await.unwrap();
        bucket.clone().find("a").await.unwrap().unwrap();
        assert_eq!(methods(&server), expected);
        let pairs = [
            ("AWS_ENDPOINT_URL", server.url.as_str()),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ];
        open("s3://near", &pairs)
            .await
            .unwrap()
            .find("a")
            .await
            .unwrap();
        assert_eq!(methods(&server), format!("{expected} HEAD"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_redirect_that_cannot_be_followed_is_refused() {
    for region in ["eu-west-1", "host.invalid/"] {
        let header = format!("x-amz-bucket-region: {region}\n");
        let server = Server::start(move |_, _| reply(301, &header, ""));
        let error = s3(&server.url, &[]).await.find("a").await.unwrap_err();
        assert_eq!((error.kind, server.requests().len()), (Kind::Refused, 2));
        assert!(error.to_string().contains("check the endpoint"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_continues_with_the_page_that_was_throttled_or_lost() {
    for outage in [reply(503, "", SLOW_DOWN), String::new()] {
        let server = Server::start(move |request, earlier| match request.has("token=next") {
            false => page("a", "<NextContinuationToken>next</NextContinuationToken>"),
            true if is_early(request, earlier) => outage.clone(),
            true => page("b", ""),
        });
        let objects = s3(&server.url, &[]).await.list("").await.unwrap();
        assert_eq!(
            Vec::from_iter(objects.iter().map(|object| &object.name)),
            ["a", "b"]
        );
        assert!(
            server.requests()[1..]
                .iter()
                .all(|request| request.has("token=next"))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_request_of_a_command_waits_out_throttling() {
    for (status, request) in [
        (503, "read"),
        (429, "write"),
        (503, "find"),
        (429, "folders"),
    ] {
        let server = Server::start(move |request, earlier| match is_early(request, earlier) {
            true => reply(status, "", ""),
            false => page("a", ""),
        });
        let bucket = s3(&server.url, &[]).await;
        let result = match request {
            "read" => bucket.read("a", None, None).await.map(drop),
            "write" => bucket.write_if("a", vec![1], None).await.map(drop),
            "find" => bucket.find("a").await.map(drop),
            _ => bucket.folders().await.map(drop),
        };
        result.expect(request);
    }
}

#[tokio::test(start_paused = true)]
async fn patience_is_limited_and_a_wrong_endpoint_gets_none() {
    for (answer, stops_waiting, waits) in [
        (String::new(), false, false),
        (reply(502, "", ""), false, false),
        (reply(503, "", SLOW_DOWN), true, false),
        (reply(503, "", SLOW_DOWN), false, true),
    ] {
        let server = Server::start(move |_, _| answer.clone());
        let (bucket, start) = (s3(&server.url, &[]).await, Instant::now());
        if stops_waiting {
            bucket.clone().stop_waiting();
        }
        assert_eq!(bucket.list("").await.unwrap_err().kind, Kind::Unavailable);
        assert_eq!(start.elapsed() >= PATIENCE, waits);
    }
}

#[tokio::test(start_paused = true)]
async fn after_one_refusal_for_the_rate_the_writes_of_a_key_stay_apart() {
    let server = Server::start(|request, earlier| match earlier.last() {
        Some(last) if request.time < last.time + Duration::from_secs(1) => {
            reply(429, "", SLOW_DOWN)
        }
        _ => reply(200, "", ""),
    });
    let bucket = s3(&server.url, &[]).await;
    let write = || bucket.write_if("index", vec![1], None);
    write().await.unwrap();
    let (one, other) = join(write(), write()).await;
    one.and(other).unwrap();
    bucket.delete("index").await.unwrap();
    let requests = server.requests();
    let gaps = Vec::from_iter(requests.windows(2).map(|pair| pair[1].time - pair[0].time));
    assert_eq!(gaps, [Duration::ZERO, GAP, GAP, GAP]);
}

#[tokio::test(start_paused = true)]
async fn a_copy_returns_only_when_it_is_complete() {
    let busy = "<Error><Code>PendingCopyOperation</Code></Error>";
    for (states, expected, succeeds) in [
        (&["success"][..], "PUT", true),
        (&["pending", "pending", "success"], "PUT HEAD HEAD", true),
        (&["pending", "failed"], "PUT HEAD", false),
        (&["pending", "aborted"], "PUT HEAD", false),
        (
            &["busy", "pending", "failed", "pending", "success"],
            "PUT HEAD HEAD PUT HEAD",
            true,
        ),
    ] {
        let server = Server::start(move |_, earlier| match states[earlier.len()] {
            "busy" => reply(409, "", busy),
            state => reply(202, &format!("x-ms-copy-status: {state}\n"), ""),
        });
        let copied = azure(&server).await.copy("from", "to").await;
        assert_eq!(
            (methods(&server).as_str(), copied.is_ok()),
            (expected, succeeds)
        );
        assert!(
            server
                .requests()
                .iter()
                .all(|request| request.has(" /a/b/run/to "))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_may_take_as_long_as_it_makes_progress() {
    let server = Server::start(|request, earlier| {
        let seconds = (request.time - earlier.first().unwrap_or(request).time).as_secs();
        let headers = format!(
            "x-ms-copy-status: pending\nx-ms-copy-progress: {}/99\n",
            seconds.min(10)
        );
        reply(202, &headers, "")
    });
    let start = Instant::now();
    let error = azure(&server).await.copy("from", "to").await.unwrap_err();
    assert!(error.to_string().contains("makes no progress"), "{error}");
    assert!(start.elapsed() >= PATIENCE + Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn requests_take_the_same_proxies_as_other_downloads() {
    let pairs = [
        ("ALL_PROXY", "socks5://127.0.0.1:1"),
        ("https_proxy", "http://127.0.0.1:1"),
        ("no_proxy", "corp.example,10.0.0.0/8"),
    ];
    let transport = Transport::new(&variables::of(&pairs));
    for (url, expected) in [
        ("https://store.example/b", Some("https_proxy")),
        ("http://store.example/b", Some("ALL_PROXY")),
        ("https://minio.corp.example/b", None),
        ("https://10.1.2.3:9000/b", None),
        ("http://127.0.0.1:1/b", None),
    ] {
        let chosen = transport.proxy_for(&url.parse().unwrap());
        assert_eq!(chosen.map(|variable| variable.name), expected, "{url}");
    }

    // Only the proxy would look up this name.
    let proxy = Server::start(|_, _| reply(403, "", ""));
    for (value, cause) in [
        (proxy.url.as_str(), "through the proxy in http_proxy"),
        (
            "ftp://user:hidden@proxy",
            "http_proxy is not the URL of a proxy",
        ),
    ] {
        let bucket = s3("http://store.invalid", &[("http_proxy", value)]).await;
        let line = bucket.find("a").await.unwrap_err().to_string();
        assert!(line.contains(cause) && !line.contains("hidden"), "{line}");
    }
    assert!(proxy.requests()[0].has("CONNECT store.invalid:80"));
}

/// Starts a server whose certificate for `name` is signed by itself, and returns it with that certificate's file.
fn self_signed(name: &str, is_ca: IsCa) -> (Server, tempfile::NamedTempFile) {
    let (key, mut parameters) = (
        KeyPair::generate().unwrap(),
        CertificateParams::new([name.to_owned()]).unwrap(),
    );
    parameters.is_ca = is_ca;
    let certificate = parameters.self_signed(&key).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, certificate.pem()).unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = config.with_single_cert(vec![certificate.der().clone()], key);
    let server = Server::with_tls(Some(Arc::new(config.unwrap())), |_, _| reply(200, "", ""));
    (server, file)
}

#[tokio::test(start_paused = true)]
async fn a_refused_certificate_is_final_and_names_its_remedy() {
    let authority = IsCa::Ca(BasicConstraints::Unconstrained);
    for (name, is_ca, is_trusted, remedy) in [
        ("127.0.0.1", IsCa::ExplicitNoCa, true, None),
        (
            "127.0.0.1",
            IsCa::ExplicitNoCa,
            false,
            Some("set AWS_CA_BUNDLE"),
        ),
        ("127.0.0.1", authority, true, Some("`certgen -no-ca`")),
        (
            "other.invalid",
            IsCa::ExplicitNoCa,
            true,
            Some("the endpoint's name"),
        ),
    ] {
        let (server, file) = self_signed(name, is_ca);
        let bundle = [("AWS_CA_BUNDLE", file.path().to_str().unwrap())];
        let bucket = s3(&server.url, &bundle[..usize::from(is_trusted)]).await;
        let start = Instant::now();
        match (
            bucket.read_patiently("a", None, None, PATIENCE).await,
            remedy,
        ) {
            (Ok(_), None) => {}
            (Err(error), Some(remedy)) => {
                assert!(error.to_string().contains(remedy), "{error}");
                assert_eq!(
                    (error.kind, start.elapsed()),
                    (Kind::Refused, Duration::ZERO)
                );
            }
            (result, _) => panic!("{remedy:?}: {result:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_without_tls_is_refused() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("https://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(reply(400, "", "").as_bytes()).unwrap();
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let error = s3(&endpoint, &[]).await.find("a").await.unwrap_err();
    assert!(error.to_string().contains("does not speak TLS"), "{error}");
    assert_eq!(error.kind, Kind::Refused);
}

#[tokio::test(start_paused = true)]
async fn the_token_of_a_container_goes_only_to_its_source_of_keys() {
    let keys = r#"{"AccessKeyId": "issued", "SecretAccessKey": "s", "Token": "t",
        "Expiration": "2099-01-01T00:00:00Z"}"#;
    for token in [
        &[("AWS_CONTAINER_AUTHORIZATION_TOKEN", "own-token")][..],
        &[],
    ] {
        let server = Server::start(|_, _| reply(200, "", keys));
        let source = format!("{}/keys", server.url);
        let pairs = [
            ("AWS_ENDPOINT_URL", server.url.as_str()),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &source),
        ];
        let bucket = open("s3://b", &[&pairs, token].concat()).await.unwrap();
        bucket.read("a", None, None).await.unwrap();
        let [login, read] = <[_; 2]>::try_from(server.requests()).unwrap();
        assert_eq!(login.has("authorization: own-token"), !token.is_empty());
        assert!(read.has("Credential=issued/") && !read.has("own-token"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_login_to_azure_names_the_alternatives() {
    let server = Server::start(|_, _| reply(400, "", ""));
    let pairs = [
        ("AZURE_STORAGE_ACCOUNT", "a"),
        ("AZURE_STORAGE_ENDPOINT", &server.url),
        ("IDENTITY_ENDPOINT", &server.url),
    ];
    let error = open("az://b", &pairs).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("AZURE_USE_AZURE_CLI"), "{error}");
}
