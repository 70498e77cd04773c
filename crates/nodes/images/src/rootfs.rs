//! Flattens the layers of an image into one EROFS file system.
//!
//! File contents stream into the output while the directory tree is kept in memory. No path from a layer ever reaches
//! a system call, and the host never mounts the result.

mod erofs;
mod output;
mod tree;

use std::io::Read;

use oci::layer::Kind;
use oci::registry::BlobFile;
use oci::{Digest, Error, ImageOptions};

use output::Output;
use tree::Tree;

pub(crate) struct Builder<'a> {
    options: &'a ImageOptions,
    output: Output<'a>,
    tree: Tree,
    /// Total uncompressed size of the layers so far. It is limited because tar padding and headers cost CPU time
    /// without growing the output.
    archive_bytes: u64,
}

impl<'a> Builder<'a> {
    /// Creates a builder that writes at most `options.max_unpacked_bytes` to `file`.
    pub(crate) fn new(file: &'a dyn BlobFile, options: &'a ImageOptions) -> Self {
        Self { options, output: Output::new(file, options.max_unpacked_bytes), tree: Tree::new(), archive_bytes: 0 }
    }

    /// Applies the next layer and verifies its digest. After an error the output must be discarded.
    pub(crate) fn add_layer(&mut self, blob: &mut dyn Read, diff_id: &Digest) -> Result<(), Error> {
        self.tree.begin_layer();
        let summary = oci::layer::read(blob, self.options, &mut |entry, content| {
            let first_block = if let Kind::File(size) = entry.kind { self.output.append(content, size)? } else { 0 };
            self.tree.apply(entry, first_block)
        })?;
        self.archive_bytes += summary.archive_bytes;
        if self.archive_bytes > oci::layer::max_archive_bytes(self.options) {
            return Err(Error::TooLarge("the unpacked image"));
        }
        diff_id.check(summary.diff_id)
    }

    /// Writes the metadata. The caller fsyncs the file.
    pub(crate) fn finish(self) -> Result<(), Error> {
        erofs::write(&self.tree, self.output)
    }
}

/// Writes the file system of layers that are in memory, each with its diff ID. It exists for the `layers` fuzz target.
pub fn flatten_layers(layers: &[(&[u8], Digest)], file: &dyn BlobFile, options: &ImageOptions) -> Result<(), Error> {
    let mut builder = Builder::new(file, options);
    for (blob, diff_id) in layers {
        builder.add_layer(&mut &blob[..], diff_id)?;
    }
    builder.finish()
}
