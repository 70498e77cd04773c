//! Downloads a file over HTTP or HTTPS, for blocking code.

use reqwest::{Client, ClientBuilder, StatusCode};
use runtime::BackoffOptions;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;
use transport::{http_client, roots, tls};

const MAX_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum DownloadError {
    #[error(transparent)]
    Request(reqwest::Error),
    #[error("the server responded with {0}")]
    Status(StatusCode),
    #[error("the file is larger than {0} bytes")]
    TooLarge(u64),
    #[error("it took longer than {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<reqwest::Error> for DownloadError {
    fn from(error: reqwest::Error) -> Self {
        // The URL of a redirect can contain a credential.
        Self::Request(error.without_url())
    }
}

impl DownloadError {
    fn is_temporary(&self) -> bool {
        match self {
            Self::Request(error) => !error.is_builder() && !error.is_redirect(),
            Self::Status(status) => {
                status.is_server_error()
                    || matches!(*status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
            }
            Self::TooLarge(_) | Self::Timeout(_) | Self::Io(_) => false,
        }
    }
}

/// Starts a client that follows redirects and honours the proxy variables.
pub(super) fn client() -> ClientBuilder {
    http_client::builder_with_redirects_and_proxy(tls::client(roots::public())).user_agent(http_client::USER_AGENT)
}

/// Writes the content of `url` to `file`. The timeout covers all attempts.
pub(super) fn to_file(
    client: ClientBuilder,
    url: &str,
    file: &Path,
    max_bytes: u64,
    timeout: Duration,
) -> Result<(), DownloadError> {
    let download = async {
        let client = client.build()?;
        let attempts = runtime::retry(
            BackoffOptions::constant(RETRY_DELAY),
            || attempt(&client, url, file, max_bytes),
            |error, attempts| error.is_temporary() && attempts.failures < MAX_ATTEMPTS,
        );
        tokio::time::timeout(timeout, attempts).await.map_err(|_| DownloadError::Timeout(timeout))?
    };
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(download);
        // Dropping the runtime would wait for a DNS lookup beyond the timeout.
        runtime.shutdown_background();
        result
    };
    // The caller's thread may belong to another runtime, where `block_on` panics.
    std::thread::scope(|scope| scope.spawn(run).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn attempt(client: &Client, url: &str, file: &Path, max_bytes: u64) -> Result<(), DownloadError> {
    let mut response = client.get(url).send().await?;
    if !response.status().is_success() {
        return Err(DownloadError::Status(response.status()));
    }
    if response.content_length().is_some_and(|length| length > max_bytes) {
        return Err(DownloadError::TooLarge(max_bytes));
    }
    let mut file = File::create(file)?;
    let mut received_bytes = 0;
    while let Some(chunk) = response.chunk().await? {
        received_bytes += chunk.len() as u64;
        if received_bytes > max_bytes {
            return Err(DownloadError::TooLarge(max_bytes));
        }
        file.write_all(&chunk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;

    const MAX_BYTES: u64 = 8;

    /// Downloads from a server that sends one of the responses on each connection, and then none.
    fn download(responses: &'static [&str], timeout: Duration) -> Result<String, DownloadError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/file", listener.local_addr().unwrap());
        let incoming = listener.try_clone().unwrap();
        std::thread::spawn(move || {
            for response in responses {
                let (mut stream, _) = incoming.accept().unwrap();
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                write!(stream, "HTTP/1.0 {response}").unwrap();
            }
        });
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        to_file(client().no_proxy(), &url, &file, MAX_BYTES, timeout)?;
        Ok(std::fs::read_to_string(file).unwrap())
    }

    #[test]
    fn redirects_are_followed_and_temporary_failures_are_retried() {
        let responses = &[
            "503 Busy\r\n\r\n",
            "200 OK\r\nContent-Length: 8\r\n\r\npartial",
            "302 Found\r\nLocation: /other\r\n\r\n",
            "200 OK\r\n\r\nkernel",
        ];
        assert_eq!(download(responses, Duration::from_secs(60)).unwrap(), "kernel");
    }

    #[test]
    fn a_failure_names_its_cause() {
        let error = |responses| download(responses, Duration::from_secs(60)).unwrap_err();
        assert_matches!(error(&["404 Not Found\r\n\r\n"]), DownloadError::Status(StatusCode::NOT_FOUND));
        assert_matches!(error(&["502 Bad Gateway\r\n\r\n"; 3]), DownloadError::Status(StatusCode::BAD_GATEWAY));
        assert_matches!(error(&["200 OK\r\nContent-Length: 9\r\n\r\n"]), DownloadError::TooLarge(MAX_BYTES));
        assert_matches!(error(&["200 OK\r\n\r\n123456789"]), DownloadError::TooLarge(MAX_BYTES));
        assert_matches!(download(&[], Duration::from_millis(100)), Err(DownloadError::Timeout(_)));
    }
}
