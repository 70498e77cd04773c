//! Multiplexes the streams of an exec or attach session as frames.

use super::reply::{Body, streaming_response};
use crate::container::{self, Control, Session};
use bytes::{Bytes, BytesMut};
use http::Response;
use http_body_util::BodyExt;
use node_api::frame::{Channel, Frame};
use runtime::BoxError;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

/// Number of output chunks buffered for a slow client.
const MAX_BUFFERED_CHUNKS: usize = 8;
/// Size of a read buffer.
const CHUNK_BYTES: usize = 16 * 1024;

type Sender = mpsc::Sender<Result<Bytes, BoxError>>;

/// Connects a session to a request body and a response body. The final status of an exec session has the exit code.
/// If the session does not start, the final status has the cause.
pub(super) fn stream_session<B>(
    starting: impl Future<Output = Result<Session, container::Error>> + Send + 'static,
    input: B,
    is_exec: bool,
) -> Response<Body>
where
    B: hyper::body::Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
{
    let (output, response) = streaming_response("application/octet-stream", MAX_BUFFERED_CHUNKS);
    runtime::spawn(async move {
        let started = tokio::select! {
            started = starting => started,
            () = output.closed() => return,
        };
        let session = match started {
            Ok(session) => session,
            Err(error) => {
                let status = failure_status("InternalError", &runtime::error_chain(&error), json!({}));
                send_frame(&output, Channel::Error, status.to_string().into()).await;
                return;
            }
        };
        let control = session.control();
        let input_task = runtime::spawn(handle_client_frames(input, session.stdin, control.clone()));
        let (stdout, stderr) = (session.stdout, session.stderr);
        let forwarding = async {
            tokio::join!(
                forward_output(stdout, Channel::Stdout, &output),
                forward_output(stderr, Channel::Stderr, &output)
            );
        };
        tokio::select! {
            () = forwarding => {}
            // Unlike an exec process, a container does not need the session to read its output.
            () = output.closed(), if !is_exec => {}
        }
        let exit_code = tokio::select! {
            status = control.wait() => status.map(|status| status.code),
            () = control.detached() => Some(0),
            () = output.closed() => None,
        };
        let status = match exit_code {
            Some(code) if is_exec => exit_status(code),
            Some(_) => exit_status(0),
            None => failure_status("InternalError", "the command's exit status is unavailable", json!({})),
        };
        send_frame(&output, Channel::Error, status.to_string().into()).await;
        // A running process still gets the input that its client sent before it disconnected.
        if exit_code.is_some() {
            input_task.abort();
        }
    });
    response
}

/// Converts an exit code to a `Status`.
pub(super) fn exit_status(code: i32) -> Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    let details = json!({"causes": [{"reason": "ExitCode", "message": code.to_string()}]});
    failure_status(
        "NonZeroExitCode",
        &format!("command terminated with non-zero exit code: exit status {code}"),
        details,
    )
}

fn failure_status(reason: &str, message: &str, details: Value) -> Value {
    json!({"metadata": {}, "status": "Failure", "reason": reason, "message": message, "details": details})
}

async fn send_frame(output: &Sender, channel: Channel, payload: Bytes) -> bool {
    let mut bytes = BytesMut::new();
    Frame { channel, payload }.encode(&mut bytes);
    output.send(Ok(bytes.freeze())).await.is_ok()
}

/// Forwards a stream until EOF. After the client disconnects, discards the output so that the process does not block.
async fn forward_output(reader: Option<impl AsyncRead + Unpin>, channel: Channel, output: &Sender) {
    let Some(mut reader) = reader else { return };
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut connected = true;
    while let Ok(length) = reader.read(&mut buffer).await {
        if length == 0 {
            break;
        }
        if connected {
            connected = send_frame(output, channel, Bytes::copy_from_slice(&buffer[..length])).await;
        }
    }
}

/// Handles the client's frames until EOF or a malformed frame.
async fn handle_client_frames<B>(mut input: B, mut stdin: Option<crate::container::Writer>, control: Control)
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
{
    let mut buffer = BytesMut::new();
    while let Some(Ok(body_frame)) = input.frame().await {
        let Ok(data) = body_frame.into_data() else { continue };
        buffer.extend_from_slice(&data);
        loop {
            let frame = match Frame::decode(&mut buffer) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => {
                    tracing::debug!(%error, "received a malformed frame");
                    return;
                }
            };
            match frame.channel {
                Channel::Stdin => {
                    if let Some(writer) = &mut stdin
                        && (writer.write_all(&frame.payload).await.is_err() || writer.flush().await.is_err())
                    {
                        stdin = None;
                    }
                }
                Channel::Resize => {
                    if let Some((columns, rows)) = parse_terminal_size(&frame.payload) {
                        let _ = control.resize(columns, rows);
                    }
                }
                Channel::Close if frame.payload.first() == Some(&(Channel::Stdin as u8)) => stdin = None,
                _ => {}
            }
        }
    }
}

/// Parses a resize message into columns and rows.
pub(super) fn parse_terminal_size(payload: &[u8]) -> Option<(u16, u16)> {
    let value: Value = serde_json::from_slice(payload).ok()?;
    let field = |name: &str| value[name].as_u64().and_then(|value| u16::try_from(value).ok());
    Some((field("Width")?, field("Height")?))
}
