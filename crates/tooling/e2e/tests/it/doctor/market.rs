//! `doctor` checks each kind of server that `--market-preset` sets. All of them are local here.

use super::Report;
use anyhow::Result;
use axum::routing::get;
use e2e::gateway::block_on;
use e2e::market::{Launch, Market, MarketOptions};
use runtime::Shutdown;
use tokio::net::{TcpListener, UdpSocket};

const STAND_IN_CHECKS: [&str; 3] = ["link-discovery", "ingress-relay", "market-jetstream"];

/// Plays a pkarr server, an ingress relay, a Jetstream and a STUN server until `shutdown`. Returns their flags.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn start_stand_ins(shutdown: Shutdown) -> Result<Vec<String>> {
    let http = TcpListener::bind("127.0.0.1:0").await?;
    let mut jetstream = TcpListener::bind("127.0.0.1:0").await?;
    let stun = UdpSocket::bind("127.0.0.1:0").await?;
    let flags = vec![
        format!("--link-discovery=http://{}/pkarr", http.local_addr()?),
        format!("--ingress-relay=http://localhost:{}", http.local_addr()?.port()),
        format!("--market-jetstream=ws://{}", jetstream.local_addr()?),
        format!("--stun-server={}", stun.local_addr()?),
    ];
    let serve_http = axum::serve(http, axum::Router::new().route("/xrpc/_health", get(|| async { "{}" })));
    let serve_jetstream = async move {
        let mut subscriptions = Vec::new();
        loop {
            let (stream, _) = axum::serve::Listener::accept(&mut jetstream).await;
            subscriptions.push(tokio_tungstenite::accept_async(stream).await);
        }
    };
    let serve_stun = async move {
        let mut request = [0; 20];
        while let Ok((_, client)) = stun.recv_from(&mut request).await {
            // XOR-MAPPED-ADDRESS of 127.0.0.1:40000.
            let attribute = [0, 0x20, 0, 8, 0, 1, 0xbd, 0x52, 0x5e, 0x12, 0xa4, 0x43];
            let _ = stun.send_to(&[&[1, 1, 0, 12], &request[4..], &attribute].concat(), client).await;
        }
    };
    let serve = async move {
        let (_, (), ()) = tokio::join!(serve_http.into_future(), serve_jetstream, serve_stun);
    };
    runtime::spawn(async move { shutdown.unless_triggered(serve).await });
    Ok(flags)
}

mod long {
    use super::*;

    #[test]
    fn doctor_checks_the_market_servers_of_a_gateway_and_a_bidder() -> Result<()> {
        let stand_ins = Shutdown::new();
        let flags = block_on(start_stand_ins(stand_ins.clone()))?;
        let market = Market::with_options(MarketOptions {
            gateway: Launch::default().with_defaults(&flags),
            bidders: vec![Launch::default().with_defaults(&flags)],
            ..MarketOptions::simulated(1)
        })?;
        let bidder = &market.bidders[0];
        let gateway_line = format!("doctor -o json --state {}", market.gateway.env.directory().join("state").display());
        let bidder_line = format!("doctor bidder -o json --state-dir {}", bidder.state().display());
        let doctor = |line: &str| Report::parse(&market.cli.run(line)?);

        let reports = [doctor(&gateway_line)?, doctor(&bidder_line)?];
        for check in STAND_IN_CHECKS.into_iter().chain(["server", "link-relay", "market-relay", "stun-server"]) {
            reports.iter().try_for_each(|report| report.expect("ok", check, ""))?;
        }
        reports[0].expect("ok", "stun-server", "sees this host at 127.0.0.1")?;
        reports[1].expect("ok", "offering", bidder.account.did.as_str())?;

        stand_ins.trigger();
        let running = [doctor(&gateway_line)?, doctor(&bidder_line)?];

        bidder.stop()?;
        let mut config = "cpus = 1\nmemory = '1Gi'\ndisk = '20Gi'\naccount = 'bidder1.test'\n".to_owned();
        config += &format!("link-relay = '{}'\natproto-allow-network = '127.0.0.1/32'\n", market.relay.url);
        for flag in &flags {
            config += &format!("{}'\n", flag.trim_start_matches("--").replacen('=', " = '", 1));
        }
        std::fs::write(market.cli.home().join("bidder.toml"), config)?;
        let stopped = doctor(&format!("{bidder_line} --config-file bidder.toml"))?;
        stopped.expect("error", "server", "bidder run")?;
        stopped.expect("ok", "link-relay", "")?;
        for report in running.iter().chain([&stopped]) {
            report.expect("warning", "stun-server", "--stun-server")?;
            STAND_IN_CHECKS.into_iter().try_for_each(|check| report.expect("error", check, &format!("--{check}")))?;
        }
        bidder.start()?;
        market.teardown()
    }
}
