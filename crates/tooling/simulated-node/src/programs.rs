//! The commands that a container can run: `simulated-kv`, and the parts of busybox that the tests use.
//!
//! Any other command or option exits with 127, and is listed by [`Simulator::unsupported`](crate::Simulator::unsupported).

mod httpd;
mod kv;
mod shell;
mod syntax;
mod utilities;
mod wget;

#[cfg(test)]
mod tests;

use crate::container::Process;
use crate::container::body::Body;
use crate::container::network::Listener;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddrV4;
use tokio::io::DuplexStream;

const EXIT_NOT_FOUND: i32 = 127;

enum Failure {
    /// The command or one of its options is not simulated.
    Unsupported,
    /// The real program would also fail, with exit code 1.
    Io(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Runs a command as `process`, and returns its exit code.
pub(crate) fn run(process: Process, command: Vec<String>) -> BoxFuture<'static, i32> {
    async move {
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        let (message, exit_code) = match dispatch(&process, &words).await {
            Ok(exit_code) => return exit_code,
            Err(Failure::Io(error)) => (format!("{}: {error}", words[0]), 1),
            Err(Failure::Unsupported) => {
                (process.container.guest.host.report_unsupported(&format!("the command {words:?}")), EXIT_NOT_FOUND)
            }
        };
        // The reader may be gone.
        let _ = process.stderr.write(message + "\n").await;
        exit_code
    }
    .boxed()
}

async fn dispatch(process: &Process, words: &[&str]) -> Result<i32, Failure> {
    let words = words.strip_prefix(&["busybox"]).unwrap_or(words);
    let (program, arguments) = words.split_first().ok_or(Failure::Unsupported)?;
    match program.strip_prefix("/bin/").unwrap_or(program) {
        "simulated-kv" => kv::run(process, arguments).await,
        "httpd" => httpd::run(process, arguments).await,
        "sh" => shell::run(process, arguments).await,
        "wget" => wget::run(process, arguments).await,
        program => utilities::run(process, program, arguments).await,
    }
}

fn listen(process: &Process, port: &str) -> Result<Listener, Failure> {
    let port = port.parse().map_err(|_| Failure::Unsupported)?;
    let container = &process.container;
    Ok(container.network.listen(SocketAddrV4::new(container.ip, port))?)
}

type Handler = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// Serves HTTP/1 until the connection closes.
#[expect(clippy::disallowed_methods, reason = "simulates a server outside the product")]
fn serve_connection(stream: DuplexStream, keep_alive: bool, handler: Handler) -> BoxFuture<'static, i32> {
    let service = hyper::service::service_fn(move |request| handler(request).map(Ok::<_, Infallible>));
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.keep_alive(keep_alive).half_close(true);
    builder.serve_connection(TokioIo::new(stream), service).map(|result| i32::from(result.is_err())).boxed()
}
