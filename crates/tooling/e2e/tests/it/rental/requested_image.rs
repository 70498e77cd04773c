//! Serves a guest image that a request names by URL and digest, and checks what the bidders do with it.

use anyhow::{Context, Result, ensure};
use axum::http::StatusCode;
use e2e::gateway::block_on;
use e2e::rental::{RentalEnv, guest_image};
use microvm::GuestImage;
use serde_json::{Value, json};

/// The tests' guest image, on a server on loopback.
pub(super) struct ServedImage {
    url: String,
    sha256: String,
}

impl ServedImage {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    pub(super) fn start() -> Result<Self> {
        let image = GuestImage::load(&guest_image()?, None)?;
        let mut router = axum::Router::new();
        for entry in std::fs::read_dir(image.dir())? {
            let entry = entry?;
            let (route, path) = (format!("/image/{}", entry.file_name().display()), entry.path());
            let read = move || async move { tokio::fs::read(path).await.map_err(|_| StatusCode::NOT_FOUND) };
            router = router.route(&route, axum::routing::get(read));
        }
        block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            let url = format!("http://{}/image", listener.local_addr()?);
            runtime::spawn(async move { axum::serve(listener, router).await });
            Ok(Self { url, sha256: image.sha256().into() })
        })
    }

    /// Returns the field `image` of a request.
    pub(super) fn reference(&self) -> Value {
        json!({"url": self.url, "sha256": self.sha256})
    }

    pub(super) fn check_wrong_digest_gets_no_bid(&self, env: &RentalEnv) -> Result<()> {
        let image = format!("--image={}/image.json@{}", self.url, "0".repeat(64));
        env.run(&["vm", "run", &image, "--", "true"], b"")?.expect_error("not the requested")?;
        ensure!(env.machines()?.is_empty());
        Ok(())
    }

    /// Checks that the only VM runs on its bidder's copy of the image.
    pub(super) fn check_booted(&self, env: &RentalEnv) -> Result<()> {
        let pid = env.machines()?.pop().context("no VM runs")?.process()?.context("QEMU has exited")?.pid;
        let command_line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
        ensure!(command_line.contains(&format!("requested-images/{}/rootfs.ext4", self.sha256)), "{command_line}");
        Ok(())
    }
}
