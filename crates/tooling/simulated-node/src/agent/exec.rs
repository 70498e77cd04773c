//! Serves exec and attach requests, whose streams are multiplexed as [frames](node_api::frame).

use crate::container::Process;
use crate::container::body::{self, Body};
use crate::container::log::Log;
use crate::container::stdio::{self, Input, Output};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use node_api::frame::{Channel, Frame};
use node_api::tunnel::{ExecOptions, LogOptions};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Starts the command with the environment of `main_process`, and returns the body of the response.
pub(super) fn start(main_process: &Process, options: ExecOptions, input: Incoming) -> Body {
    let mut process = main_process.fork();
    let (stdin, stdin_reader) = stdio::pipe();
    let (stdout_writer, stdout) = stdio::pipe();
    let (stderr_writer, stderr) = stdio::pipe();
    process.stdin = if options.stdin { stdin_reader } else { Input::Null };
    process.stdout = if options.stdout { stdout_writer } else { Output::Null };
    process.stderr = if options.stderr { stderr_writer } else { Output::Null };
    let exit_code = process.spawn(options.command);
    let (sender, body) = body::channel();
    runtime::spawn(async move {
        let respond = async {
            let stdout = send_output(stdout, Channel::Stdout, &sender);
            let stderr = send_output(stderr, Channel::Stderr, &sender);
            let (exit_code, (), ()) = tokio::join!(exit_code, stdout, stderr);
            send_frame(&sender, Channel::Error, exit_status(exit_code).to_string().into()).await;
        };
        let receive = async {
            receive_input(input, stdin).await;
            sender.closed().await;
        };
        tokio::select! {
            () = respond => {}
            () = receive => {}
        }
    });
    body
}

/// Returns the body of an attach response, which has the container's further output as stdout.
pub(super) fn attach(log: Arc<Log>) -> Body {
    let (sender, body) = body::channel();
    let (output_sender, mut output) = mpsc::channel(1);
    runtime::spawn(async move {
        log.send(&LogOptions { follow: true, tail_lines: Some(0), ..LogOptions::default() }, &output_sender).await;
    });
    runtime::spawn(async move {
        loop {
            let chunk = tokio::select! {
                chunk = output.recv() => chunk,
                () = sender.closed() => return,
            };
            let Some(chunk) = chunk else { break };
            send_frame(&sender, Channel::Stdout, chunk).await;
        }
        send_frame(&sender, Channel::Error, exit_status(0).to_string().into()).await;
    });
    body
}

/// Forwards the client's input until it closes the channel or disconnects.
async fn receive_input(mut input: Incoming, stdin: Output) {
    let mut buffer = BytesMut::new();
    let mut stdin = Some(stdin);
    while let Some(Ok(data)) = input.frame().await {
        buffer.extend_from_slice(&data.into_data().unwrap_or_default());
        while let Ok(Some(frame)) = Frame::decode(&mut buffer) {
            match (frame.channel, &stdin) {
                // The command need not read its input.
                (Channel::Stdin, Some(stdin)) => drop(stdin.write(frame.payload).await),
                (Channel::Close, _) if frame.payload[..] == [Channel::Stdin as u8] => stdin = None,
                _ => {}
            }
        }
    }
}

async fn send_output(output: Input, channel: Channel, sender: &mpsc::Sender<Bytes>) {
    while let Some(chunk) = output.read().await {
        send_frame(sender, channel, chunk).await;
    }
}

async fn send_frame(sender: &mpsc::Sender<Bytes>, channel: Channel, payload: Bytes) {
    let mut bytes = BytesMut::new();
    Frame { channel, payload }.encode(&mut bytes);
    // The client may have disconnected.
    let _ = sender.send(bytes.freeze()).await;
}

fn exit_status(code: i32) -> Value {
    if code == 0 {
        return json!({"metadata": {}, "status": "Success"});
    }
    json!({
        "metadata": {}, "status": "Failure", "reason": "NonZeroExitCode",
        "message": format!("command terminated with non-zero exit code: exit status {code}"),
        "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
    })
}
