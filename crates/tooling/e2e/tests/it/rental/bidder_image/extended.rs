//! A test that builds the guest agent's drive in an empty cache. Part of `cargo xtask e2e extended`.

use super::*;

#[test]
fn dev_up_loads_an_image_that_is_built_while_it_runs() -> Result<()> {
    let cli = Cli::new(Artifacts::from_environment()?)?;
    cli.run("dev up --guest-image missing")?.expect_error("has no guest image")?;
    let output = cli.output("dev up --cache cache -- --no-prepare")?;
    ensure!(output.contains("run `socialweb-computer bidder image build`"), "{output}");
    cli.output("dev login")?;
    cli.run("vm run -- true")?.expect_error("build one with `socialweb-computer bidder image build`")?;

    std::fs::create_dir_all(cli.home().join("cache"))?;
    std::os::unix::fs::symlink(guest_image()?, cli.home().join("cache/guest-image"))?;
    let request_small_disk = || cli.run("vm run --disk 1M -- true");
    until("the image", timeout(), || Ok(request_small_disk()?.errors.contains("needs a disk of at least")))?;
    cli.run("vm run --mem 128M -- true")?.expect_error("needs at least 256 MiB of memory")?;
    ensure!(cli.output("dev status")?.contains("cache/guest-image"));
    cli.teardown()
}
