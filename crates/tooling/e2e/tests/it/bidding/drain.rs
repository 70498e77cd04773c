//! Tests the signals that stop `bidder run`.

use anyhow::{Context, Result, ensure};
use e2e::market::{Bidder, Market, MarketOptions};
use e2e::{Mode, WAIT_TIMEOUT, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;

const DRAINING: &str = "the bidder is finishing its requests";
const CLOSED: &str = "no longer accepting connections";
const STOPPED: &str = "the bidder has stopped";

/// Sends the headers of a request to the guest API, and waits until the handler reads its two-byte body.
fn begin_request(bidder: &Bidder) -> Result<TcpStream> {
    const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";
    let ports: Value = serde_json::from_slice(&std::fs::read(bidder.state().join("bidder.json"))?)?;
    let mut stream = TcpStream::connect(format!("127.0.0.1:{}", ports["guest"]))?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream
        .write_all(b"POST /v1/events HTTP/1.1\r\nhost: bidder\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\r\n")?;
    let mut response = [0; CONTINUE.len()];
    stream.read_exact(&mut response)?;
    assert_eq!(response, CONTINUE);
    Ok(stream)
}

fn send_signal(bidder: &Bidder, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(bidder.pid()?.try_into()?).context("invalid process ID")?;
    Ok(kill_process(pid, signal)?)
}

/// Waits until the logs of all runs together contain `message` `count` times.
fn wait_for_log(bidder: &Bidder, message: &str, count: usize) -> Result<()> {
    until(message, WAIT_TIMEOUT, || Ok(bidder.log().matches(message).count() == count))
}

#[test]
fn only_a_single_sigterm_waits_for_a_request() -> Result<()> {
    let market =
        Market::with_options(MarketOptions { bidder_mode: Mode::ChildProcess, ..MarketOptions::simulated(1) })?;
    let bidder = &market.bidders[0];

    let _request = begin_request(bidder)?;
    send_signal(bidder, Signal::INT)?;
    wait_for_log(bidder, STOPPED, 1)?;
    ensure!(!bidder.log().contains(DRAINING), "SIGINT started a drain");
    bidder.crash();

    bidder.start()?;
    let _request = begin_request(bidder)?;
    send_signal(bidder, Signal::TERM)?;
    wait_for_log(bidder, DRAINING, 1)?;
    bidder.stop()?;
    ensure!(!bidder.log().contains(CLOSED), "the drain continued after the second signal");

    bidder.start()?;
    let mut request = begin_request(bidder)?;
    send_signal(bidder, Signal::TERM)?;
    wait_for_log(bidder, DRAINING, 2)?;
    assert_eq!(bidder.status()?["phase"], "Ready");
    request.write_all(b"{}")?;
    let mut response = String::new();
    request.read_to_string(&mut response)?;
    ensure!(response.contains("a workload token is required"), "{response}");
    wait_for_log(bidder, STOPPED, 3)?;
    bidder.crash();
    market.teardown()
}
