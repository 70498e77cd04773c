//! Reads the digest and the declarations of a public image from its registry, without its layers.

use anyhow::{Result, ensure};
use async_trait::async_trait;
use deploy::ImageDocument;
use deploy::project::Image;
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, Method};
use oci::registry::{Client, Layer, Response, Transport, Url};
use oci::{Architecture, DEFAULT_REGISTRY, ImageOptions, Reference};
use serde_json::Value;
use std::io::{self, BufReader};
use std::sync::Arc;
use std::time::Duration;
use transport::{http_client, roots, tls};

const RETRIES: u32 = 1;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

struct Http(reqwest::Client);

#[async_trait]
impl Transport for Http {
    async fn send(&self, method: Method, url: &Url, headers: HeaderMap) -> Result<Response, oci::Error> {
        let request = self.0.request(method, url.uri().to_string()).headers(headers);
        let response = request.send().await.map_err(|error| url.connection_error(error.without_url()))?;
        let mut head = http::Response::new(());
        *head.status_mut() = response.status();
        *head.headers_mut() = response.headers().clone();
        Ok(head.map(|()| response.bytes_stream().map_err(io::Error::other).boxed()))
    }
}

/// Returns the image with a reference by digest.
pub(super) async fn read(name: &str, architecture: Architecture) -> Result<Image> {
    let reference = Reference::parse(name, DEFAULT_REGISTRY)?;
    // Podman and `image import` give this prefix to images without a registry.
    ensure!(reference.registry != "localhost", "neither Docker nor Podman has it for linux/{architecture}");
    let is_internal = reference.registry.eq_ignore_ascii_case(gateway_protocol::OWN_REGISTRY_HOST);
    ensure!(!is_internal, "your registry does not have it for linux/{architecture}");
    let mut options = ImageOptions { retries: RETRIES, max_retry_delay: MAX_RETRY_DELAY, ..ImageOptions::default() };
    if matches!(reference.registry.split(':').next(), Some("localhost" | "127.0.0.1")) {
        options.insecure_registries.push(reference.registry.clone());
    }
    let http = http_client::builder_with_redirects_and_proxy(tls::client(roots::public()))
        .redirect(reqwest::redirect::Policy::none())
        .user_agent(http_client::USER_AGENT)
        .connect_timeout(options.connect_timeout);
    let client = Client { transport: &Http(http.build()?), options: &options, warn: &drop };
    let mut remote = client.resolve(&reference, &[]).await?;
    let id = remote.contents(architecture).await?.id;
    // The parsed configuration has neither the ports nor the health check, so this downloads the original.
    let file = Arc::new(tempfile::tempfile()?);
    remote.download(&Layer { digest: id.clone(), size: 0, diff_id: id }, file.clone()).await?;
    let configuration: Value = serde_json::from_reader(BufReader::new(file))?;
    if let Some(actual) = configuration["architecture"].as_str() {
        ensure!(actual == architecture.as_str(), "it is built for {actual}, but nodes need {architecture}");
    }
    let document: ImageDocument = serde_json::from_value(configuration)?;
    Ok(Image { name: name.to_owned(), reference: remote.repo_digest(), id: None, defaults: Some(document.into()) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use oci::Digest;
    use serde_json::json;
    use std::io::{BufRead, Write};
    use std::net::TcpListener;

    /// Serves one image in the repository `db`.
    fn serve(listener: &TcpListener, manifest: &str, configuration: &str) {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            let status = if request.contains("/v2/db/") { "200 OK" } else { "404 Not Found" };
            let body = if request.contains("/blobs/") { configuration } else { manifest };
            let _ = write!(stream, "HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}");
        }
    }

    #[tokio::test]
    async fn an_image_is_pinned_with_its_declarations() {
        let declarations = json!({"Volumes": {"/data": {}}, "ExposedPorts": {"5432/tcp": {}}});
        let configuration = json!({"architecture": "amd64", "rootfs": {}, "config": declarations}).to_string();
        let manifest = json!({"config": {"digest": Digest::of(configuration.as_bytes())}, "layers": []}).to_string();
        let digest = Digest::of(manifest.as_bytes());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = listener.local_addr().unwrap();
        std::thread::spawn(move || serve(&listener, &manifest, &configuration));

        let image = read(&format!("{host}/db:1"), Architecture::Amd64).await.unwrap();
        assert_eq!(image.reference, format!("{host}/db@{digest}"));
        assert_eq!(json!(image.defaults), json!({"ports": [5432], "volumes": ["/data"]}));
        let error = read(&format!("{host}/db:1"), Architecture::Arm64).await.unwrap_err();
        assert!(error.to_string().contains("built for amd64"), "{error}");
        let error = read(&format!("{host}/other"), Architecture::Amd64).await.unwrap_err();
        assert!(matches!(error.downcast_ref(), Some(oci::Error::NotFound { .. })), "{error:?}");
    }
}
