//! Creates the copy-on-write layer of a VM's root disk: an empty qcow2 image.
//!
//! The header names no backing file. QEMU gets the base image and both formats on its command line, so it never probes
//! a format or follows a path that is stored in an image. Only the VM's own QEMU reads the file after this.

use crate::{Error, files};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The largest disk whose L1 table QEMU accepts is far above this.
pub(super) const MAX_DISK_MIB: u32 = 16 << 20;

const CLUSTER_BITS: u32 = 16;
const CLUSTER_BYTES: u64 = 1 << CLUSTER_BITS;
/// An L1 entry points to one cluster of 8-byte L2 entries, each of which maps one cluster.
const BYTES_PER_L1_ENTRY: u64 = CLUSTER_BYTES / 8 * CLUSTER_BYTES;

// The header is in cluster 0.
const REFCOUNT_TABLE_OFFSET: u64 = CLUSTER_BYTES;
const REFCOUNT_BLOCK_OFFSET: u64 = 2 * CLUSTER_BYTES;
const L1_TABLE_OFFSET: u64 = 3 * CLUSTER_BYTES;

/// Creates an image of at most [`MAX_DISK_MIB`] in which no cluster is allocated.
pub(super) fn create(path: &Path, disk_mib: u32) -> Result<(), Error> {
    let disk_bytes = u64::from(disk_mib) << 20;
    let l1_entries = disk_bytes.div_ceil(BYTES_PER_L1_ENTRY);
    let cluster_count = (L1_TABLE_OFFSET + l1_entries * 8).div_ceil(CLUSTER_BYTES);
    // Each field has its offset in the version 3 header. All other fields are zero.
    let fields: [(u64, &[u8]); 10] = [
        (0, b"QFI\xfb"),
        (4, &3_u32.to_be_bytes()), // version
        (20, &CLUSTER_BITS.to_be_bytes()),
        (24, &disk_bytes.to_be_bytes()),
        (36, &(l1_entries as u32).to_be_bytes()),
        (40, &L1_TABLE_OFFSET.to_be_bytes()),
        (48, &REFCOUNT_TABLE_OFFSET.to_be_bytes()),
        (56, &1_u32.to_be_bytes()),    // refcount_table_clusters
        (96, &4_u32.to_be_bytes()),    // refcount_order: counts have 16 bits
        (100, &104_u32.to_be_bytes()), // header_length
    ];
    let file = files::create(path, 0o600)?;
    let write = || {
        file.set_len(cluster_count * CLUSTER_BYTES)?;
        fields.iter().try_for_each(|(offset, bytes)| file.write_all_at(bytes, *offset))?;
        file.write_all_at(&REFCOUNT_BLOCK_OFFSET.to_be_bytes(), REFCOUNT_TABLE_OFFSET)?;
        file.write_all_at(&1_u16.to_be_bytes().repeat(cluster_count as usize), REFCOUNT_BLOCK_OFFSET)
    };
    write().map_err(Error::file("write", path))
}
