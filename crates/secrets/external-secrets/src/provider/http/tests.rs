use super::*;
use address_guard::Network;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use transport::tcp::Acceptor;

fn loopback_options() -> Options {
    Options {
        allowed_networks: Network::LOOPBACK.to_vec(),
        request_timeout: Duration::from_secs(60),
        ..Options::default()
    }
}

async fn listen() -> (TcpListener, Url) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = parse_server(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    (listener, url)
}

/// Sends one request to a server that replies with `reply`. Returns the result and the request's head.
async fn exchange(path: &str, reply: &str, options: &Options) -> (Result<Response, Failure>, String) {
    let (listener, url) = listen().await;
    let mut connection = Connection::open(url, None, options).await.unwrap();
    let serve = async {
        let (mut stream, _) = Acceptor::new(&listener, "the test server").accept().await;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(reply.as_bytes()).await.unwrap();
        String::from_utf8(head).unwrap()
    };
    tokio::join!(connection.send(Request { path, ..Request::default() }), serve)
}

#[tokio::test]
async fn loopback_is_refused_by_address_and_by_name_unless_it_is_allowed() {
    let (_listener, url) = listen().await;
    for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "2130706433"] {
        let url = parse_server(&format!("http://{host}:{}", url.port().unwrap())).unwrap();
        let refusing = Options { allowed_networks: Vec::new(), ..loopback_options() };
        let message = allowed_addresses(&url, &refusing).await.unwrap_err().message;
        assert!(message.contains("is not a public address"), "{host}: {message}");
        assert!(allowed_addresses(&url, &loopback_options()).await.is_ok(), "{host}");
    }
}

#[tokio::test]
async fn a_redirect_is_not_followed_and_a_key_stays_in_the_path() {
    let reply = "HTTP/1.1 307 Temporary Redirect\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n";
    let (response, head) = exchange("kv/a b?c#d/%2e%2e", reply, &loopback_options()).await;
    assert_eq!(response.map(|response| response.status), Ok(StatusCode::TEMPORARY_REDIRECT));
    assert!(head.starts_with("GET /v1/kv/a%20b%3Fc%23d/%252e%252e HTTP/1.1\r\n"), "{head}");
}

#[tokio::test]
async fn a_large_response_is_an_error() {
    let reply = format!("HTTP/1.1 200 OK\r\ncontent-length: 101\r\n\r\n{}", "1".repeat(101));
    let (response, _) = exchange("kv/a", &reply, &Options { max_response_bytes: 100, ..loopback_options() }).await;
    assert!(response.err().unwrap().message.contains("the size of responses"));
}

#[tokio::test]
async fn a_silent_server_times_out_and_a_path_cannot_leave_its_mount() {
    let (_listener, url) = listen().await;
    let options = Options { request_timeout: Duration::from_millis(50), ..loopback_options() };
    let mut connection = Connection::open(url, None, &options).await.unwrap();
    for (path, expected) in
        [("kv/a", "timed out"), ("kv/../sys", "not a valid path"), ("kv/.\t./sys", "not a valid path")]
    {
        let message = connection.send(Request { path, ..Request::default() }).await.err().unwrap().message;
        assert!(message.contains(expected), "{path}: {message}");
    }
}
