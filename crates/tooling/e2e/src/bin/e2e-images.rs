//! Builds the Debian images of the long tests, unless they are cached. `cargo xtask test --all` runs it first.

use anyhow::Result;
use e2e::DebianImage;

const IMAGES: [DebianImage; 5] = [
    DebianImage::POSTGRES.trimmed(),
    DebianImage::WEB.trimmed(),
    DebianImage::DOCKER,
    DebianImage::NETWORK_TOOLS,
    DebianImage::PYTHON_STACK,
];

fn main() -> Result<()> {
    let cache_dir = DebianImage::cache_dir()?;
    for image in IMAGES {
        image.build_layer(&cache_dir)?;
    }
    Ok(())
}
