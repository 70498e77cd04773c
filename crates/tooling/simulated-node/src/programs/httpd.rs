//! `httpd [-f] [-v] [-p PORT] [-h DIRECTORY]`: serves files, and runs the shell scripts in `cgi-bin`.
//!
//! As in busybox, each connection has one request, and a process of its own that outlives the listener.

use super::{Failure, listen, serve_connection};
use crate::container::body::{self, Body};
use crate::container::files::{self, Entry};
use crate::container::network::Listener;
use crate::container::{Process, stdio};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{Response, StatusCode, Uri, header};
use std::io;

static ZEROS: [u8; 16 << 10] = [0; 16 << 10];

pub(super) async fn run(process: &Process, mut arguments: &[&str]) -> Result<i32, Failure> {
    let mut server = process.clone();
    let mut port = "80";
    let mut is_foreground = false;
    let mut is_verbose = false;
    while let [option, rest @ ..] = arguments {
        arguments = rest;
        match *option {
            "-f" => is_foreground = true,
            "-v" => is_verbose = true,
            "-p" => port = arguments.split_off_first().ok_or(Failure::Unsupported)?,
            "-h" => {
                server.working_directory = process.resolve(arguments.split_off_first().ok_or(Failure::Unsupported)?)
            }
            _ => return Err(Failure::Unsupported),
        }
    }
    process.container.files.get(&server.working_directory)?;
    let listener = listen(process, port)?;
    if is_foreground {
        return Ok(serve(server, listener, is_verbose).await);
    }
    let daemon =
        Process { working_directory: server.working_directory, ..Process::new(server.container, server.environment) };
    drop(process.container.spawn(serve(daemon, listener, false).boxed()));
    Ok(0)
}

async fn serve(server: Process, mut listener: Listener, is_verbose: bool) -> i32 {
    let container = &server.container;
    let listening_process = container.httpd_processes.clone();
    loop {
        let stream = listener.accept().await;
        let server = server.clone();
        let handler =
            move |request: http::Request<_>| respond(server.clone(), request.uri().clone(), is_verbose).boxed();
        let child_process = listening_process.clone();
        let connection = serve_connection(stream, false, Box::new(handler)).inspect(move |_| drop(child_process));
        drop(container.spawn(connection.boxed()));
    }
}

async fn respond(server: Process, uri: Uri, is_verbose: bool) -> Response<Body> {
    let url_path = files::normalize(uri.path());
    let path = server.resolve(&url_path[1..]);
    let result = if url_path.starts_with("/cgi-bin/") {
        run_script(&server, &path, uri.query().unwrap_or_default()).await
    } else {
        match send_file(&server, &path) {
            Err(_) if url_path == "/" => run_script(&server, &server.resolve("cgi-bin/index.cgi"), "").await,
            result => result,
        }
    };
    let response = result.unwrap_or_else(|error| {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        let status = if is_missing { StatusCode::NOT_FOUND } else { StatusCode::INTERNAL_SERVER_ERROR };
        body::response(status, "text/plain", body::full(status.to_string()))
    });
    if is_verbose {
        let _ = server.stderr.write(format!("response:{}\n", response.status().as_u16())).await;
    }
    response
}

fn send_file(server: &Process, path: &str) -> io::Result<Response<Body>> {
    let Entry::File { data, length } = server.container.files.get(path)? else {
        return send_file(server, &files::normalize(&format!("{path}/index.html")));
    };
    let zero_chunks = (data.len() as u64..length).step_by(ZEROS.len()).map(move |offset| {
        Bytes::from_static(&ZEROS[..usize::try_from(length - offset).unwrap_or(usize::MAX).min(ZEROS.len())])
    });
    let content = body::from_stream(stream::iter(std::iter::once(data).chain(zero_chunks)));
    let mut response = body::response(StatusCode::OK, "text/html", content);
    response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    Ok(response)
}

/// Streams the output of a script. Its headers are discarded.
async fn run_script(server: &Process, path: &str, query: &str) -> io::Result<Response<Body>> {
    let script = String::from_utf8(server.container.files.get(path)?.content()?).map_err(io::Error::other)?;
    let mut child = server.fork();
    child.environment.insert("QUERY_STRING".to_owned(), query.to_owned());
    let (writer, reader) = stdio::pipe();
    child.stdout = writer;
    drop(child.spawn(vec!["sh".to_owned(), "-c".to_owned(), script]));
    let mut output = Vec::new();
    let header_end = loop {
        if let Some(position) = output.windows(4).position(|window| window == b"\r\n\r\n") {
            break position + 4;
        }
        let chunk = reader.read().await.ok_or_else(|| io::Error::other("the script has printed no header"))?;
        output.extend_from_slice(&chunk);
    };
    let rest = stream::unfold(reader, |reader| async move { Some((reader.read().await?, reader)) });
    let content = stream::iter([Bytes::from(output.split_off(header_end))]).chain(rest);
    Ok(body::response(StatusCode::OK, "text/plain", body::from_stream(content)))
}
