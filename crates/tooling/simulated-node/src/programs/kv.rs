//! `simulated-kv PORT DIRECTORY`: an HTTP server that stores each value as a file.
//!
//! | Request | Response |
//! | --- | --- |
//! | `PUT /NAME`, `POST /NAME` | 200 once the body is durable. After a 500, it may be durable or not |
//! | `GET /NAME` | 200 with the last durable value, or 404 |
//! | `GET /` | 200 |

use super::{Failure, listen, serve_connection};
use crate::container::Process;
use crate::container::body::{self, Body};
use crate::container::files::{self, Entry};
use futures_util::FutureExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use std::io::{self, ErrorKind};

const MAX_VALUE_BYTES: usize = 1 << 20;

pub(super) async fn run(process: &Process, arguments: &[&str]) -> Result<i32, Failure> {
    let [port, directory] = arguments else { return Err(Failure::Unsupported) };
    let mut listener = listen(process, port)?;
    let mut server = process.clone();
    server.working_directory = process.resolve(directory);
    loop {
        let server = server.clone();
        let handler = move |request| respond(server.clone(), request).boxed();
        drop(process.container.spawn(serve_connection(listener.accept().await, true, Box::new(handler))));
    }
}

async fn respond(server: Process, request: Request<Incoming>) -> Response<Body> {
    let (status, content) = match handle(&server, request).await {
        Ok(content) => (StatusCode::OK, content),
        Err(error) => {
            let status = match error.kind() {
                ErrorKind::NotFound => StatusCode::NOT_FOUND,
                ErrorKind::InvalidInput => StatusCode::BAD_REQUEST,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            (status, error.to_string().into_bytes())
        }
    };
    body::response(status, "text/plain", body::full(content))
}

async fn handle(server: &Process, request: Request<Incoming>) -> io::Result<Vec<u8>> {
    let name = files::normalize(request.uri().path());
    let path = server.resolve(&name[1..]);
    let files = &server.container.files;
    match request.method().clone() {
        Method::GET if name == "/" => Ok(Vec::new()),
        Method::GET => files.get(&path)?.content(),
        Method::PUT | Method::POST => {
            let value = Limited::new(request.into_body(), MAX_VALUE_BYTES).collect().await;
            let value = value.map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))?;
            files.write(&path, Entry::file(value.to_bytes())).await?;
            Ok(Vec::new())
        }
        _ => Err(io::Error::new(ErrorKind::InvalidInput, "the method must be GET, PUT or POST")),
    }
}
