//! Computes how far the host must inflate the balloon to discard the content of the node's free memory.
//!
//! The balloon takes one page at a time, which is slow. Most free memory is in large blocks that the kernel has already
//! *reported* to the host, and that the host has discarded. The kernel allocates these blocks last, so the balloon can
//! stop before them. A wrong estimate affects only the duration and the size of a save.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The host cannot save a guest with another page size.
const PAGE_BYTES: u64 = 4096;
/// The size of the largest block of the kernel's buddy allocator.
const BLOCK_PAGES: u64 = 1024;
/// The free memory that the balloon leaves to the kernel and the agent.
const RESERVED_BYTES: u64 = 8 << 20;
/// The size of the DMA zone, which is too small for the kernel to report. The balloon does not empty the higher zones to
/// reach so few pages.
const NEGLIGIBLE_PAGES: u64 = 4096;

/// The bit of `/proc/kpageflags` that marks a free page.
const FLAG_BUDDY: u64 = 1 << 10;
/// The kernel reuses the bit `UPTODATE` to mark the first page of a reported block.
const FLAG_REPORTED: u64 = 1 << 3;

/// A memory zone of the kernel.
#[derive(Debug, Default, PartialEq, Eq)]
struct Zone {
    frames: Range<u64>,
    /// Includes the pages in the per-CPU lists.
    free_pages: u64,
    reported_pages: u64,
}

/// Returns the size to which the host should inflate the balloon. Blocks.
pub(super) fn balloon_bytes() -> io::Result<u64> {
    let max_bytes = free_bytes(&fs::read_to_string("/proc/meminfo")?).saturating_sub(RESERVED_BYTES);
    match read_zones() {
        Ok(zones) => Ok(max_bytes.min(balloon_pages(&zones) * PAGE_BYTES)),
        Err(error) => {
            tracing::warn!(%error, "cannot find the reported pages; offering all free memory to the balloon");
            Ok(max_bytes)
        }
    }
}

/// The memory that can be allocated without reclaiming any.
fn free_bytes(meminfo: &str) -> u64 {
    let kibibytes = |field| values(meminfo, field).next().unwrap_or(0);
    kibibytes("MemFree:").min(kibibytes("MemAvailable:")) << 10
}

/// Returns the number that follows `field` in each line that starts with it.
fn values(text: &str, field: &str) -> impl Iterator<Item = u64> {
    text.lines().filter_map(move |line| line.trim_start().strip_prefix(field)?.split_whitespace().next()?.parse().ok())
}

fn read_zones() -> io::Result<Vec<Zone>> {
    let mut zones = parse_zones(&fs::read_to_string("/proc/zoneinfo")?);
    if zones.is_empty() {
        return Err(io::Error::other("/proc/zoneinfo has an unknown format"));
    }
    let page_flags = File::open("/proc/kpageflags")?;
    for zone in &mut zones {
        zone.reported_pages = count_reported_pages(&page_flags, &zone.frames)?;
    }
    Ok(zones)
}

/// Returns the zones that have memory, from the lowest to the highest.
fn parse_zones(zoneinfo: &str) -> Vec<Zone> {
    let parse_zone = |text: &str| {
        let first_frame = values(text, "start_pfn:").next()?;
        let frames = first_frame..first_frame + values(text, "spanned").next()?;
        let free_pages = values(text, "pages free").next()? + values(text, "count:").sum::<u64>();
        Some(Zone { frames, free_pages, reported_pages: 0 })
    };
    zoneinfo.split(", zone").filter_map(parse_zone).collect()
}

/// Counts the pages in the reported blocks of the largest size.
fn count_reported_pages(page_flags: &File, frames: &Range<u64>) -> io::Result<u64> {
    let has_flags = |frame: u64, flags: u64| {
        let mut entry = [0; 8];
        page_flags.read_exact_at(&mut entry, frame * 8).map(|()| u64::from_ne_bytes(entry) & flags == flags)
    };
    let mut reported_pages = 0;
    for block in frames.start.div_ceil(BLOCK_PAGES)..frames.end / BLOCK_PAGES {
        let frame = block * BLOCK_PAGES;
        // The kernel also reports blocks of half this size, but allocates those before any larger one.
        if has_flags(frame, FLAG_BUDDY | FLAG_REPORTED)? && has_flags(frame + BLOCK_PAGES / 2, FLAG_BUDDY)? {
            reported_pages += BLOCK_PAGES;
        }
    }
    Ok(reported_pages)
}

/// Returns how many pages the balloon must allocate to get the unreported ones. The kernel allocates from a zone only when
/// the higher zones are exhausted.
fn balloon_pages(zones: &[Zone]) -> u64 {
    let mut needed_pages = 0;
    let mut higher_free_pages = 0;
    for zone in zones.iter().rev() {
        let unreported_pages = zone.free_pages.saturating_sub(zone.reported_pages);
        if higher_free_pages == 0 || unreported_pages > NEGLIGIBLE_PAGES {
            needed_pages = higher_free_pages + unreported_pages;
        }
        higher_free_pages += zone.free_pages;
    }
    needed_pages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_memory_excludes_the_page_cache_and_the_kernels_reserve() {
        assert_eq!(free_bytes("MemTotal: 500 kB\nMemFree: 300 kB\nMemAvailable: 400 kB\n"), 300 << 10);
        assert_eq!(free_bytes("MemFree: 300 kB\nMemAvailable: 280 kB\n"), 280 << 10);
        assert_eq!(free_bytes(""), 0);
    }

    #[test]
    fn a_zone_includes_its_per_cpu_pages_and_an_empty_one_is_skipped() {
        let zoneinfo = "Node 0, zone    DMA32
  pages free     1000
        spanned  5000
    cpu: 0
              count: 30
    cpu: 1
              count: 4
  start_pfn:           4096
Node 0, zone   Normal
  pages free     0
        spanned  0
";
        assert_eq!(parse_zones(zoneinfo), [Zone { frames: 4096..9096, free_pages: 1034, reported_pages: 0 }]);
    }

    #[test]
    fn only_whole_free_blocks_count_as_reported() {
        let reported = FLAG_BUDDY | FLAG_REPORTED;
        let blocks = [[reported, FLAG_BUDDY], [reported, 0], [FLAG_BUDDY, FLAG_BUDDY], [FLAG_REPORTED, FLAG_BUDDY]];
        let page_flags = tempfile::tempfile().unwrap();
        for (half, flags) in (0..).zip(blocks.as_flattened()) {
            page_flags.write_all_at(&flags.to_ne_bytes(), half * BLOCK_PAGES / 2 * 8).unwrap();
        }
        assert_eq!(count_reported_pages(&page_flags, &(0..4 * BLOCK_PAGES + 9)).unwrap(), BLOCK_PAGES);
        assert_eq!(count_reported_pages(&page_flags, &(1..4 * BLOCK_PAGES)).unwrap(), 0);
    }

    #[test]
    fn the_balloon_ends_in_the_lowest_zone_with_many_unreported_pages() {
        let zone = |free_pages, reported_pages| Zone { free_pages, reported_pages, ..Zone::default() };
        assert_eq!(balloon_pages(&[zone(3800, 0), zone(100_000, 99_000)]), 1000);
        assert_eq!(balloon_pages(&[zone(3800, 0), zone(100_000, 0)]), 100_000);
        assert_eq!(balloon_pages(&[zone(500_000, 499_000), zone(400_000, 390_000)]), 10_000);
        assert_eq!(balloon_pages(&[zone(500_000, 450_000), zone(400_000, 390_000)]), 450_000);
    }
}
