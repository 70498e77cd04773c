//! `bidder sign-in`, which signs a running bidder in with OAuth, or renews its session.

use super::POLL_INTERVAL;
use crate::commands::answers::Answers;
use crate::commands::sign_in::link;
use anyhow::{Context, Result, ensure};
use bidder::{IDENTITY_NAME, Phase, SIGN_IN_EXPIRY_ANNOTATION, Status};
use controller_runtime::Client;
use market::{Kind, Table};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the bidder's status, and the expected end of its OAuth session.
pub(super) async fn read(client: &Client) -> Result<(Status, Option<String>)> {
    let identity = Table::<Status>::new(client.clone(), Kind::MarketIdentity).get(IDENTITY_NAME).await?;
    let mut identity = identity.context("the server is not a bidder")?;
    Ok((identity.state, identity.annotations.remove(SIGN_IN_EXPIRY_ANNOTATION)))
}

/// Like [`read`], but waits until a new process has checked its session.
pub(in crate::commands) async fn read_started(client: &Client) -> Result<(Status, Option<String>)> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let (status, expiry) = read(client).await?;
        if status.phase != Phase::Starting {
            return Ok((status, expiry));
        }
        ensure!(Instant::now() < deadline, "the bidder is still starting; see its log");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(in crate::commands) async fn run(client: &Client, answers: &mut Answers) -> Result<()> {
    let (status, previous_expiry) = read_started(client).await?;
    let page = status.sign_in_url.context("this bidder uses a password or its own repository, and needs no sign-in")?;
    if page.scheme() == "https" {
        eprintln!("The bidder serves its sign-in page at its public URL. If the page does not load, see its log.");
    }
    let signed_in = async {
        loop {
            let (_, expiry) = read(client).await?;
            if expiry.is_some() && expiry != previous_expiry {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    link::sign_in(&page, answers, signed_in).await
}
