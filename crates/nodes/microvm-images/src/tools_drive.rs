//! Builds the *tools drive*: a read-only file system that gives a guest the host's program.
//!
//! The drive also holds the program's dynamic loader and libraries, so the program runs whichever C library the guest
//! has. Drives are cached by the identity of those files.

mod elf;

use crate::guest_image::FileVersion;
use crate::{CacheOptions, Error, file_system, files, program};
use compute_api::vm::{TOOLS_DIR, TOOLS_PROGRAM};
use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Part of the cache key. Increment it when the content of the drive changes.
const FORMAT_VERSION: u32 = 1;
const MAX_CACHED_DRIVES: usize = 2;
const LOADER_FILE: &str = "ld.so";
const FREE_MIB: u64 = 4;

/// Versions of glibc before 2.34 load these libraries at run time to resolve names.
const RESOLVER_LIBRARIES: [&str; 3] = ["libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2"];

/// An open drive. It remains usable if another process evicts it from the cache.
#[derive(Debug)]
pub struct ToolsDrive(File);

impl ToolsDrive {
    /// Opens the drive for `program`, and builds it if it is not cached.
    pub fn ensure(options: &CacheOptions, program: &Path) -> Result<Self, Error> {
        let (dir, lock_path) = (options.cache_dir.join("tools"), options.cache_dir.join("tools.lock"));
        files::create_dir(&dir)?;
        let limit = options.fetch_timeout;
        let _lock = files::lock(&lock_path, limit, &|| true)?.ok_or(Error::Locked { path: lock_path, limit })?;
        files::remove_temp_files(&dir)?;

        let executable = elf::Executable::open(program).map_err(Error::file("read the program", program))?;
        let libraries = match executable.loader() {
            Some(loader) => find_libraries(loader, program, &dir, options)?,
            None => Vec::new(),
        };
        let sources = libraries.iter().map(|(_, path)| path.as_path()).chain([program]);
        let versions = sources.map(FileVersion::read).collect::<Result<Vec<_>, _>>()?;
        let path = dir.join(format!("{}.ext4", files::sha256(format!("{FORMAT_VERSION} {versions:?}").as_bytes())));
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let work_dir = files::temp_path(&dir);
                let built = build(&executable, &libraries, &work_dir, &path);
                files::remove(&work_dir)?;
                built?;
                files::evict_oldest(&dir, &path, MAX_CACHED_DRIVES)?;
                File::open(&path)
            }
            opened => opened,
        };
        file.map(Self).map_err(Error::file("open", &path))
    }

    /// Returns a path at which this process can open the drive.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

/// Returns the loader and the libraries of a program, each with its name on the drive.
fn find_libraries(
    loader: &Path,
    program: &Path,
    temp_dir: &Path,
    options: &CacheOptions,
) -> Result<Vec<(String, PathBuf)>, Error> {
    let mut command = Command::new(loader);
    let listing = program::run(command.arg("--list").arg(program), temp_dir, options.fetch_timeout)?;
    let mut libraries = parse_listing(&listing);
    if let Some((_, libc)) = libraries.iter().find(|(name, _)| name.starts_with("libc.so")).cloned() {
        let resolvers = RESOLVER_LIBRARIES.map(|name| (name.to_owned(), libc.with_file_name(name)));
        libraries.extend(resolvers.into_iter().filter(|(_, path)| path.exists()));
    }
    libraries.push((LOADER_FILE.to_owned(), loader.to_owned()));
    Ok(libraries)
}

/// Parses lines such as `libm.so.6 => /lib/libm.so.6 (0x7f00)`.
fn parse_listing(listing: &str) -> Vec<(String, PathBuf)> {
    let parse = |line: &str| {
        let (name, rest) = line.trim().split_once(" => ")?;
        let (path, _address) = rest.rsplit_once(" (")?;
        // Only the loader is listed under a path.
        (!name.contains('/')).then(|| (name.to_owned(), path.into()))
    };
    listing.lines().filter_map(parse).collect()
}

fn build(
    executable: &elf::Executable,
    libraries: &[(String, PathBuf)],
    work_dir: &Path,
    destination: &Path,
) -> Result<(), Error> {
    let (tree, image) = (work_dir.join("tree"), work_dir.join("image"));
    files::create_dir(&tree)?;
    let make_public = |path: &Path| fs::set_permissions(path, Permissions::from_mode(0o755));
    for (name, source) in libraries {
        let copy = tree.join(name);
        fs::copy(source, &copy).and_then(|_| make_public(&copy)).map_err(Error::file("copy", source))?;
    }
    let copy = tree.join(TOOLS_PROGRAM.trim_start_matches(TOOLS_DIR).trim_start_matches('/'));
    executable
        .write_relocated(&copy, &format!("{TOOLS_DIR}/{LOADER_FILE}"), TOOLS_DIR)
        .and_then(|()| make_public(&copy))
        .map_err(Error::file("write", &copy))?;
    file_system::pack(&tree, &image, FREE_MIB)?;
    fs::rename(&image, destination).map_err(Error::file("move into place", destination))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listing_yields_only_libraries() {
        let listing = "\tlinux-vdso.so.1 (0x7ffd)\n\tlibm.so.6 => /a (b)/libm.so.6 (0x7f00)\n\
                       \t/lib64/ld-linux-x86-64.so.2 => /lib/ld.so (0x7f01)\n";
        assert_eq!(parse_listing(listing), [("libm.so.6".to_owned(), "/a (b)/libm.so.6".into())]);
    }
}
