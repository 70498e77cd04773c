//! Pulls from a registry that runs in the test.

use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpListener;
use transport::tcp::Acceptor;

use super::resolver;
use crate::image::tests::{TarBuilder, config_and_manifest, gzip};
use crate::image::{Digest, Error, ImageOptions, Images, PullPolicy, RegistryAuth};

/// The content, behaviour and request log of the test registry.
#[derive(Default)]
struct RegistryState {
    bodies_by_path: HashMap<String, Vec<u8>>,
    /// Whether blob requests are redirected.
    redirect_blobs: bool,
    /// If set, requests need a token that is issued for this password.
    password: Option<&'static str>,
    /// Number of layer responses to truncate.
    truncations: usize,
    /// Number of connections to close without a response.
    disconnections: usize,
    /// If set, every request is forbidden with this message.
    refusal: Option<&'static str>,
    requests: Vec<String>,
}

struct TestRegistry {
    address: SocketAddr,
    state: Arc<Mutex<RegistryState>>,
}

impl TestRegistry {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    async fn start(state: RegistryState) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(state));
        let server_state = state.clone();
        tokio::spawn(async move {
            loop {
                let (stream, _) = Acceptor::new(&listener, "the test server").accept().await;
                let state = server_state.clone();
                if state.lock().disconnections > 0 {
                    state.lock().disconnections -= 1;
                    continue;
                }
                let service = service_fn(move |request: Request<Incoming>| {
                    let response = handle_request(&mut state.lock(), address, &request);
                    async move { Ok::<_, Infallible>(response) }
                });
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
                );
            }
        });
        Self { address, state }
    }

    fn request_count(&self, substring: &str) -> usize {
        self.state.lock().requests.iter().filter(|path| path.contains(substring)).count()
    }

    fn open_store(&self, configure: impl FnOnce(&mut ImageOptions)) -> (tempfile::TempDir, Images) {
        let directory = tempfile::tempdir().unwrap();
        let mut options =
            ImageOptions { insecure_registries: vec![self.address.to_string()], ..ImageOptions::default() };
        options.retry_delay = std::time::Duration::from_millis(1);
        configure(&mut options);
        let images = Images::open(directory.path(), options).unwrap();
        (directory, images)
    }
}

fn handle_request(
    state: &mut RegistryState,
    address: SocketAddr,
    request: &Request<Incoming>,
) -> Response<Full<Bytes>> {
    let path = request.uri().path().to_owned();
    state.requests.push(format!("{} {path}", request.method()));
    let status = |status: StatusCode| Response::builder().status(status);
    let empty = Full::new(Bytes::new());
    let authorization = request.headers().get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    if let Some(message) = state.refusal {
        let body = json!({"errors": [{"code": "DENIED", "message": message}]}).to_string();
        return status(StatusCode::FORBIDDEN).body(Bytes::from(body).into()).unwrap();
    }
    if path == "/token" {
        // The Basic credential below is `user:right` in base64.
        let authorized = authorization == Some("Basic dXNlcjpyaWdodA==")
            && request.uri().query().is_some_and(|query| query.contains("scope=repository:team/app:pull"));
        return match authorized {
            true => Response::new(Full::new(Bytes::from_static(br#"{"token":"abc"}"#))),
            false => status(StatusCode::UNAUTHORIZED).body(empty).unwrap(),
        };
    }
    if let Some(moved) = path.strip_prefix("/elsewhere") {
        let bytes = state.bodies_by_path.get(moved).cloned().unwrap_or_default();
        return Response::new(Full::new(bytes.into()));
    }
    if state.password.is_some() && authorization != Some("Bearer abc") {
        let challenge = format!("Bearer realm=\"http://{address}/token\",service=\"the registry\"");
        let unauthorized = status(StatusCode::UNAUTHORIZED).header(header::WWW_AUTHENTICATE, challenge);
        return unauthorized.body(empty).unwrap();
    }
    let Some(bytes) = state.bodies_by_path.get(&path).cloned() else {
        return status(StatusCode::NOT_FOUND).body(empty).unwrap();
    };
    if path.contains("/blobs/") && state.redirect_blobs {
        let moved = status(StatusCode::TEMPORARY_REDIRECT).header(header::LOCATION, format!("/elsewhere{path}"));
        return moved.body(empty).unwrap();
    }
    // The gzip magic number tells layers from the image's configuration.
    if path.contains("/blobs/") && bytes.starts_with(&[0x1f, 0x8b]) && state.truncations > 0 {
        state.truncations -= 1;
        return Response::new(Full::new(Bytes::from(bytes[..bytes.len() / 2].to_vec())));
    }
    status(StatusCode::OK).header("docker-content-digest", Digest::of(&bytes).as_str()).body(bytes.into()).unwrap()
}

/// Returns the registry paths and the ID of the multi-platform image `team/app:1`.
fn image_fixture() -> (HashMap<String, Vec<u8>>, String) {
    let layers =
        vec![TarBuilder::new().file("a", b"1").build(), TarBuilder::new().file("b", &vec![7; 200_000]).build()];
    let blobs: Vec<_> = layers.iter().map(|layer| gzip(layer)).collect();
    let (config, manifest) = config_and_manifest(&layers, &blobs);
    let platform = |architecture: &str, digest: Digest| json!({ "digest": digest, "platform": { "os": "linux", "architecture": architecture } });
    let index = json!({ "manifests": [
        platform("s390x", Digest::of(b"other")),
        platform(oci::ARCHITECTURE, Digest::of(&manifest)),
    ]});
    let index = index.to_string().into_bytes();
    let path = |kind: &str, name: &str| format!("/v2/team/app/{kind}/{name}");
    let mut bodies_by_path = HashMap::from([
        (path("manifests", Digest::of(&manifest).as_str()), manifest),
        (path("manifests", "1"), index.clone()),
        (path("manifests", Digest::of(&index).as_str()), index),
    ]);
    let id = Digest::of(&config).to_string();
    for blob in blobs.into_iter().chain([config]) {
        bodies_by_path.insert(path("blobs", Digest::of(&blob).as_str()), blob);
    }
    (bodies_by_path, id)
}

#[tokio::test]
async fn cached_layers_are_not_pulled_again() {
    let (bodies_by_path, id) = image_fixture();
    let registry =
        TestRegistry::start(RegistryState { bodies_by_path, redirect_blobs: true, ..RegistryState::default() }).await;
    let (_directory, images) = registry.open_store(|_| {});
    let name = format!("{}/team/app:1", registry.address);
    let image = images.ensure(&name, PullPolicy::IfNotPresent, None).await.unwrap();
    assert_eq!(image.id, id);
    assert_eq!(std::fs::read(image.layers[0].join("a")).unwrap(), b"1");
    assert_eq!(std::fs::read(image.layers[1].join("b")).unwrap().len(), 200_000);
    assert_eq!(image.size, 200_001);
    let requests = registry.request_count("");
    images.ensure(&name, PullPolicy::IfNotPresent, None).await.unwrap();
    assert_eq!(registry.request_count(""), requests);
    // The tag is resolved again, but the layers are cached.
    images.ensure(&name, PullPolicy::Always, None).await.unwrap();
    assert_eq!(registry.request_count("HEAD /v2/team/app/manifests/1"), 2);
    assert_eq!(registry.request_count(""), requests + 1);
    assert_eq!(registry.request_count("/elsewhere"), 3);
    // Pulling by digest returns the same image.
    let by_digest = image.repo_digest.unwrap();
    assert_eq!(images.ensure(&by_digest, PullPolicy::Always, None).await.unwrap().id, id);
}

#[tokio::test]
async fn a_token_is_fetched_with_the_password() {
    let (bodies_by_path, id) = image_fixture();
    let registry =
        TestRegistry::start(RegistryState { bodies_by_path, password: Some("right"), ..RegistryState::default() })
            .await;
    let (_directory, images) = registry.open_store(|_| {});
    let name = format!("{}/team/app:1", registry.address);
    let login = |password: &str| RegistryAuth::Basic { username: "user".into(), password: password.into() };
    for auth in [None, Some(login("wrong"))] {
        let error = images.ensure(&name, PullPolicy::Always, auth.as_ref()).await.unwrap_err();
        assert!(matches!(error, Error::Denied { .. }), "{error:?}");
    }
    let image = images.ensure(&name, PullPolicy::Always, Some(&login("right"))).await.unwrap();
    assert_eq!(image.id, id);
    assert_eq!(registry.request_count("/token"), 3);
}

#[tokio::test]
async fn missing_and_malformed_images_have_distinct_errors() {
    let (mut bodies_by_path, _) = image_fixture();
    bodies_by_path.insert("/v2/team/app/manifests/broken".into(), b"{".to_vec());
    bodies_by_path.insert(format!("/v2/team/app/manifests/{}", Digest::of(b"{")), b"{".to_vec());
    let registry = TestRegistry::start(RegistryState { bodies_by_path, ..RegistryState::default() }).await;
    let (_directory, images) = registry.open_store(|_| {});
    let pull = async |tag: &str| {
        images.ensure(&format!("{}/team/{tag}", registry.address), PullPolicy::Always, None).await.unwrap_err()
    };
    assert!(matches!(pull("app:2").await, Error::NotFound { .. }));
    assert!(matches!(pull("app:broken").await, Error::Malformed(_)));
    registry.state.lock().disconnections = usize::MAX;
    let unreachable = pull("app:1").await;
    assert!(matches!(unreachable, Error::Connection { .. }) && unreachable.is_retryable(), "{unreachable:?}");
}

#[tokio::test]
async fn a_refusal_has_the_registrys_reason() {
    let registry = TestRegistry::start(RegistryState { refusal: Some("expired"), ..RegistryState::default() }).await;
    let (_directory, images) = registry.open_store(|_| {});
    let error = images.ensure(&format!("{}/team/app:1", registry.address), PullPolicy::Always, None).await.unwrap_err();
    assert!(matches!(error.without_reason(), Error::Denied { .. }) && !error.is_retryable(), "{error:?}");
    assert!(error.to_string().ends_with("the registry's reason: expired"), "{error}");
}

#[tokio::test]
async fn a_nested_image_with_lowercase_keys_is_pulled_despite_lost_connections() {
    let mut bodies_by_path = HashMap::new();
    let mut put = |kind: &str, document: serde_json::Value| {
        let bytes = document.to_string().into_bytes();
        let digest = Digest::of(&bytes);
        bodies_by_path.insert(format!("/v2/app/{kind}/{digest}"), bytes);
        digest
    };
    let config = put("blobs", json!({"config": {"user": "1000"}, "rootfs": {}}));
    let mut digest = put("manifests", json!({"config": {"digest": config}}));
    for _ in 0..2 {
        digest = put("manifests", json!({"manifests": [{"digest": digest}]}));
    }
    let state = RegistryState { bodies_by_path, disconnections: 4, ..RegistryState::default() };
    let registry = TestRegistry::start(state).await;
    let (_directory, images) = registry.open_store(|_| {});
    let image = images.ensure(&format!("{}/app@{digest}", registry.address), PullPolicy::Always, None).await.unwrap();
    assert_eq!(image.config.user, "1000");
}

#[tokio::test]
async fn digest_mismatch_is_rejected() {
    let (mut bodies_by_path, _) = image_fixture();
    let blob =
        bodies_by_path.iter().find(|(path, bytes)| path.contains("/blobs/") && bytes.len() > 300).unwrap().0.clone();
    let other = gzip(&TarBuilder::new().file("b", b"evil").build());
    bodies_by_path.insert(blob, other);
    let registry = TestRegistry::start(RegistryState { bodies_by_path, ..RegistryState::default() }).await;
    let (directory, images) = registry.open_store(|_| {});
    let error = images.ensure(&format!("{}/team/app:1", registry.address), PullPolicy::Always, None).await.unwrap_err();
    assert!(matches!(error, Error::Digest { .. }), "{error:?}");
    assert!(images.images().is_empty());
    let leftovers = std::fs::read_dir(directory.path().join("layers")).unwrap();
    assert!(leftovers.map(|entry| entry.unwrap().file_name()).all(|name| !name.to_str().unwrap().starts_with("new-")));
}

#[tokio::test]
async fn truncated_download_is_retried_up_to_the_limit() {
    for (truncations, succeeds) in [(2, true), (3, false)] {
        let (bodies_by_path, _) = image_fixture();
        let registry =
            TestRegistry::start(RegistryState { bodies_by_path, truncations, ..RegistryState::default() }).await;
        let (_directory, images) = registry.open_store(|options| options.retries = 2);
        let pulled = images.ensure(&format!("{}/team/app:1", registry.address), PullPolicy::Always, None).await;
        assert_eq!(pulled.is_ok(), succeeds, "{:?}", pulled.err());
    }
}

#[tokio::test]
async fn mirrors_are_tried_first_without_credentials() {
    let (bodies_by_path, id) = image_fixture();
    let empty = TestRegistry::start(RegistryState::default()).await;
    let mirror = TestRegistry::start(RegistryState { bodies_by_path, ..RegistryState::default() }).await;
    let (_directory, images) = mirror.open_store(|options| {
        options.insecure_registries.push(empty.address.to_string());
        let mirrors = vec![empty.address.to_string(), mirror.address.to_string()];
        options.mirrors = BTreeMap::from([("example.org".to_owned(), mirrors)]);
    });
    let auth = RegistryAuth::Bearer("secret".into());
    let image = images.ensure("example.org/team/app:1", PullPolicy::Always, Some(&auth)).await.unwrap();
    assert_eq!(image.id, id);
    assert_eq!(empty.request_count("/manifests/1"), 1);
}

#[tokio::test]
async fn only_old_unused_images_are_collected_and_only_under_disk_pressure() {
    let registry =
        TestRegistry::start(RegistryState { bodies_by_path: image_fixture().0, ..RegistryState::default() }).await;
    let (_directory, images) = registry.open_store(|_| {});
    let name = format!("{}/team/app:1", registry.address);
    let layers = images.ensure(&name, PullPolicy::Always, None).await.unwrap().layers;
    for (in_use, min_age, has_pressure, expect_retained) in
        [(true, 0, true, true), (false, 3600, true, true), (false, 0, false, true), (false, 0, true, false)]
    {
        let in_use = layers.iter().filter(|_| in_use).cloned().collect();
        images.collect_garbage(&in_use, std::time::Duration::from_secs(min_age), || has_pressure).await.unwrap();
        assert_eq!([images.find(&name).is_some(), layers[0].exists(), layers[1].exists()], [expect_retained; 3]);
    }
}

#[test]
fn dns_responses_are_parsed() {
    let query = resolver::encode_query([1, 2], "example.org").unwrap();
    assert_eq!(&query[12..], b"\x07example\x03org\x00\x00\x01\x00\x01");
    let mut response = query.clone();
    // Set the response flag and an answer count of two.
    response[2] = 0x81;
    response[7] = 2;
    // A CNAME record, then an A record.
    response.extend_from_slice(b"\xc0\x0c\x00\x05\x00\x01\x00\x00\x00\x00\x00\x02\xc0\x0c");
    response.extend_from_slice(b"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x00\x00\x04\x0a\x00\x00\x01");
    assert_eq!(resolver::parse_addresses(&response, [1, 2]), Some(vec![[10, 0, 0, 1].into()]));
    assert_eq!(resolver::parse_addresses(&response, [1, 3]), None);
    assert_eq!(resolver::parse_addresses(&query, [1, 2]), None);
    for length in 0..response.len() {
        assert_eq!(resolver::parse_addresses(&response[..length], [1, 2]), None, "{length}");
    }
    assert!(
        resolver::encode_query([0, 0], "a..b").is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidInput)
    );
    assert!(
        resolver::encode_query([0, 0], &"a".repeat(64))
            .is_err_and(|error| error.kind() == std::io::ErrorKind::InvalidInput)
    );
}
