//! A loopback registry whose responses a test can override.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

use oci::Digest;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::Acceptor;

use crate::fixtures::image_config;

/// The token that repositories named `private` require.
pub(crate) const TOKEN: &str = "open-sesame";

pub(crate) enum Fault {
    /// Responds with this status line and these headers.
    Status(String),
    /// Responds with this status line, and with this body unless the method is HEAD.
    Refuse(&'static str, String),
    /// Closes the connection without a response.
    Disconnect,
    /// Closes the connection after this many bytes of the body.
    Truncate(usize),
    /// Changes a byte of the body.
    Corrupt,
    /// Sends nothing until the client disconnects.
    Hang,
}

#[derive(Default)]
struct State {
    content: HashMap<String, Vec<u8>>,
    faults: Vec<(String, Fault)>,
    requests: Vec<String>,
    /// The manifests that callers without `TOKEN` may still download.
    anonymous_pulls: Option<u32>,
    /// A path prefix, and the URL that replaces it.
    redirect: Option<(String, String)>,
    /// The token that every repository requires, and the scope for which `/token` issues it.
    required_token: Option<(String, String)>,
}

#[derive(Clone)]
pub(crate) struct Registry {
    pub(crate) address: String,
    state: Arc<Mutex<State>>,
}

impl Registry {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let registry = Self { address: listener.local_addr().unwrap().to_string(), state: Arc::default() };
        let server = registry.clone();
        runtime::spawn(async move {
            loop {
                let (stream, _) = Acceptor::new(&listener, "the test server").accept().await;
                runtime::spawn(server.clone().serve(BufReader::new(stream)));
            }
        });
        registry
    }

    /// Stores `<repository>:1` and returns its full name.
    pub(crate) fn push(&self, repository: &str, layers: &[&[u8]]) -> String {
        layers.iter().for_each(|layer| self.put(repository, &format!("blobs/{}", Digest::of(layer)), layer));
        self.push_manifest(repository, layers)
    }

    /// Stores an image without its layers.
    pub(crate) fn push_manifest(&self, repository: &str, layers: &[&[u8]]) -> String {
        let descriptor = |blob: &&[u8]| json!({"digest": Digest::of(blob), "size": blob.len()});
        let (config, layers) = (image_config(layers), layers.iter().map(descriptor).collect::<Vec<_>>());
        let manifest = json!({"config": descriptor(&config.as_slice()), "layers": layers}).to_string().into_bytes();
        self.put(repository, &format!("blobs/{}", Digest::of(&config)), &config);
        self.put(repository, &format!("manifests/{}", Digest::of(&manifest)), &manifest);
        self.put(repository, "manifests/1", &manifest);
        format!("{}/{repository}:1", self.address)
    }

    pub(crate) fn manifest(&self, repository: &str) -> Vec<u8> {
        self.state.lock().content[&format!("/v2/{repository}/manifests/1")].clone()
    }

    pub(crate) fn put(&self, repository: &str, path: &str, content: &[u8]) {
        self.state.lock().content.insert(format!("/v2/{repository}/{path}"), content.to_vec());
    }

    /// Applies a fault once, to the next request that contains `substring`.
    pub(crate) fn inject_fault(&self, substring: &str, fault: Fault) {
        self.state.lock().faults.push((substring.to_owned(), fault));
    }

    /// Limits anonymous downloads of manifests, and reports the limit, as Docker Hub does.
    pub(crate) fn limit_anonymous_pulls(&self, count: u32) {
        self.state.lock().anonymous_pulls = Some(count);
    }

    /// Redirects the authorized requests whose paths start with `prefix`.
    pub(crate) fn redirect(&self, prefix: &str, url: &str) {
        self.state.lock().redirect = Some((prefix.to_owned(), url.to_owned()));
    }

    /// Challenges each request without `token`, and issues it to any caller that asks for `scope`.
    pub(crate) fn require_token(&self, token: &str, scope: &str) {
        self.state.lock().required_token = Some((token.to_owned(), scope.to_owned()));
    }

    /// Counts the requests that contain all of these substrings.
    pub(crate) fn request_count(&self, substrings: &[&str]) -> usize {
        self.state
            .lock()
            .requests
            .iter()
            .filter(|request| substrings.iter().all(|substring| request.contains(substring)))
            .count()
    }

    async fn serve(self, mut stream: BufReader<TcpStream>) -> std::io::Result<()> {
        let mut request = String::new();
        while stream.read_line(&mut request).await? > "\r\n".len() {}
        match self.respond(&request) {
            Some(response) => stream.write_all(&response).await,
            None => stream.read_line(&mut request).await.map(drop),
        }
    }

    /// Returns the status and the body for a token request, or for a request that lacks the token.
    fn check_token(&self, request: &str, (token, scope): &(String, String)) -> Option<(String, Vec<u8>)> {
        if request.starts_with("GET /token") && request.contains(&format!("scope={scope}")) {
            return Some(("200 OK".into(), json!({"token": token}).to_string().into_bytes()));
        }
        if request.contains(&format!("Bearer {token}")) {
            return None;
        }
        let challenge = format!(r#"Bearer realm="http://{}/token",scope="{scope}""#, self.address);
        Some((format!("401 Unauthorized\r\nwww-authenticate: {challenge}"), Vec::new()))
    }

    fn respond(&self, request: &str) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        state.requests.push(request.to_owned());
        let fault = state
            .faults
            .extract_if(.., |(substring, _)| request.contains(substring.as_str()))
            .next()
            .map(|(_, fault)| fault);
        let path = request.split(' ').nth(1)?;
        let mut limit_header = String::new();
        if let Some(remaining) = &mut state.anonymous_pulls
            && path.contains("/manifests/")
            && !request.contains(TOKEN)
        {
            if request.starts_with("GET") {
                let Some(left) = remaining.checked_sub(1) else {
                    return Some(b"HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n".to_vec());
                };
                *remaining = left;
            }
            limit_header = format!("ratelimit-remaining: {remaining};w=21600\r\n");
        }
        let offset = request
            .lines()
            .find_map(|line| line.strip_prefix("range: bytes=")?.strip_suffix('-')?.parse::<usize>().ok());
        let token_response = state.required_token.as_ref().and_then(|required| self.check_token(request, required));
        let location = state.redirect.as_ref().and_then(|(prefix, url)| Some(url.clone() + path.strip_prefix(prefix)?));
        let (status, mut body) = match (&fault, state.content.get(path), offset) {
            (Some(Fault::Hang), ..) => return None,
            (Some(Fault::Disconnect), ..) => return Some(Vec::new()),
            (Some(Fault::Refuse(status, body)), ..) => ((*status).to_owned(), body.clone().into_bytes()),
            (Some(Fault::Status(status)), ..) => (status.clone(), Vec::new()),
            _ if path.contains("private") && !request.contains(TOKEN) => ("401 Unauthorized".into(), Vec::new()),
            _ if token_response.is_some() => token_response?,
            _ if location.is_some() => (format!("307 Redirect\r\nlocation: {}", location?), Vec::new()),
            (_, None, _) => ("404 Not Found".into(), Vec::new()),
            (_, Some(content), Some(offset)) => ("206 Partial Content".into(), content[offset..].to_vec()),
            (_, Some(content), None) => {
                (format!("200 OK\r\ndocker-content-digest: {}", Digest::of(content)), content.clone())
            }
        };
        let head =
            format!("HTTP/1.1 {status}\r\n{limit_header}connection: close\r\ncontent-length: {}\r\n\r\n", body.len());
        match fault {
            _ if request.starts_with("HEAD") => body.clear(),
            Some(Fault::Truncate(length)) => body.truncate(length),
            Some(Fault::Corrupt) => body[0] ^= 1,
            _ => {}
        }
        Some([head.into_bytes(), body].concat())
    }
}
