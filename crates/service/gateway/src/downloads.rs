//! Offers the client's archives at `/download`, without authentication.

mod catalog;
mod page;

use crate::limits::{RateLimiter, address_key};
use crate::service::Gateway;
use crate::{Error, ErrorKind, Limits, Result};
use axum::body::Body;
use axum::response::{Html, IntoResponse, Response};
use catalog::{Archive, Catalog};
use http::header;
use runtime::{KeyedRef, KeyedRefs, RefCounts};
use std::io;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Instant;
use tokio::io::AsyncReadExt as _;

pub(crate) const PAGE_PATH: &str = "/download";
pub(crate) const FILES_PATH: &str = "/download/";
const CHECKSUMS_FILE: &str = "SHA256SUMS";
const CHUNK_BYTES: usize = 64 << 10;

pub(crate) struct Downloads {
    catalog: Catalog,
    /// An address may start one transfer per second.
    pub(crate) rates: RateLimiter<IpAddr>,
    transfers: KeyedRefs<IpAddr>,
}

impl Downloads {
    pub(crate) fn new(directories: Vec<PathBuf>) -> Self {
        Self {
            catalog: Catalog::new(directories),
            rates: RateLimiter::new(NonZeroU32::MIN),
            transfers: KeyedRefs::default(),
        }
    }

    /// Counts a transfer against the limits until the result is dropped.
    fn admit(&self, address: IpAddr, limits: &Limits, now: Instant) -> Result<KeyedRef<IpAddr>> {
        let key = address_key(address);
        self.rates.check(key, 1, now)?;
        let is_allowed = |open: RefCounts| open.of_key < limits.downloads_per_address && open.total < limits.downloads;
        let permit = self.transfers.try_acquire(key, is_allowed);
        permit.ok_or_else(|| ErrorKind::RateLimitExceeded.with("too many concurrent downloads; wait and try again"))
    }
}

/// Serves the page, the checksums or an archive.
pub(crate) async fn serve(gateway: &Gateway, address: IpAddr, path: &str) -> Result<Response> {
    let origin = &gateway.site.origin;
    let archives = gateway.downloads.catalog.list().await?;
    let name = path.strip_prefix(FILES_PATH).unwrap_or_default();
    if name.is_empty() {
        return Ok(Html(page::render(origin, &archives)).into_response());
    }
    if name == CHECKSUMS_FILE {
        let lines = archives.iter().map(|archive| format!("{}  {}\n", archive.digest.hex(), archive.name));
        return Ok(lines.collect::<String>().into_response());
    }
    let Some(archive) = archives.iter().find(|archive| archive.name == name) else {
        return Err(ErrorKind::NotFound.with(format!("this gateway has no such download; see {origin}{PAGE_PATH}")));
    };
    let limits = &gateway.options.limits;
    let now = Instant::now();
    let permit = gateway.downloads.admit(address, limits, now)?;
    stream(archive, permit, now + limits.download_timeout).await.map_err(Error::internal)
}

async fn stream(archive: &Archive, permit: KeyedRef<IpAddr>, deadline: Instant) -> io::Result<Response> {
    let file = tokio::fs::File::open(&archive.path).await?;
    let length = file.metadata().await?.len();
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, length.to_string()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{}\"", archive.name)),
    ];
    let chunks = futures_util::stream::try_unfold((file.take(length), permit), move |(mut file, permit)| async move {
        // This ends a slow transfer. The listener closes the connection of a client that reads nothing.
        if Instant::now() >= deadline {
            return Err(io::Error::from(io::ErrorKind::TimedOut));
        }
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        file.read_buf(&mut chunk).await?;
        if chunk.is_empty() { Ok(None) } else { Ok(Some((chunk, (file, permit)))) }
    });
    Ok((headers, Body::from_stream(chunks)).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_are_limited_by_address_in_total_and_by_rate() {
        let downloads = Downloads::new(Vec::new());
        let limits = Limits { downloads: 2, downloads_per_address: 1, ..Limits::default() };
        let now = Instant::now();
        let admit = |host: u8| downloads.admit(IpAddr::from([192, 0, 2, host]), &limits, now);
        let first = admit(1).unwrap();
        assert!(admit(1).unwrap_err().message.contains("concurrent"));
        let _second = admit(2).unwrap();
        assert!(admit(3).unwrap_err().message.contains("concurrent"));
        drop(first);
        admit(3).unwrap();
        let refusal = (0..20).find_map(|_| admit(4).err()).unwrap();
        assert!(refusal.message.contains("too many requests"));
    }
}
