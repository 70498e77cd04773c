//! Tests how a host that rents out VMs (a *bidder*) finds and checks its guest image. No VM boots.

mod extended;

use anyhow::{Context, Result, ensure};
use e2e::market::{Bidder, Launch, Network};
use e2e::rental::{guest_image, timeout};
use e2e::{Artifacts, Cli, until};

#[test]
fn a_bidder_refuses_an_image_with_another_digest() -> Result<()> {
    let network = Network::local()?;
    let (image, digest) = (guest_image()?, "0".repeat(64));
    let flags = ["--guest-image", &image.to_string_lossy(), "--guest-image-sha256", &digest];
    let launch = Launch::with_flags(&flags).with_defaults(&["--link-relay=http://127.0.0.1:0".into()]);
    let launch = launch.with_defaults(&network.flags());
    let started = Bidder::with_password(&Artifacts::from_environment()?, network.account("host.test")?, &launch);
    let error = format!("{:#}", started.err().context("the bidder started")?);
    ensure!(error.contains("invalid --guest-image") && error.contains(&format!("{digest} is required")), "{error}");
    Ok(())
}
