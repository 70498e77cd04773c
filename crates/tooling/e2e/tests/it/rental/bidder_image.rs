//! Tests how a host that rents out VMs (a *bidder*) finds and checks its guest image. No VM boots.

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

#[test]
#[ignore = "builds the guest agent's drive in an empty cache"]
fn dev_up_loads_an_image_that_is_built_while_it_runs() -> Result<()> {
    let cli = Cli::new(Artifacts::from_environment()?)?;
    cli.run("dev up --guest-image missing")?.expect_error("has no guest image")?;
    let output = cli.output("dev up --cache cache -- --no-prepare")?;
    ensure!(output.contains("run `socialweb-computer bidder image build`"), "{output}");
    cli.output("dev login")?;
    cli.run("run request -- true")?.expect_error("build one with `socialweb-computer bidder image build`")?;

    std::fs::create_dir_all(cli.home().join("cache"))?;
    std::os::unix::fs::symlink(guest_image()?, cli.home().join("cache/guest-image"))?;
    let request_small_disk = || cli.run("run request --disk 1M -- true");
    until("the image", timeout(), || Ok(request_small_disk()?.errors.contains("needs a disk of at least")))?;
    cli.run("run request --mem 128M -- true")?.expect_error("needs at least 256 MiB of memory")?;
    ensure!(cli.output("dev status")?.contains("cache/guest-image"));
    cli.teardown()
}
