//! The file system of a container: a tree in memory, on which its volumes are mounted.
//!
//! Files have no owner, mode or time. A change to a persistent volume is durable when it returns.

use crate::volume::MountedVolume;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

/// A directory, or a file whose `data` is followed by zeros up to `length`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Directory,
    File { data: Bytes, length: u64 },
}

impl Entry {
    pub(crate) fn file(data: impl Into<Bytes>) -> Self {
        let data = data.into();
        Self::File { length: data.len() as u64, data }
    }

    /// Returns the content of a file, including its zeros.
    pub(crate) fn content(&self) -> io::Result<Vec<u8>> {
        let Self::File { data, length } = self else { return Err(ErrorKind::IsADirectory.into()) };
        let mut content = data.to_vec();
        content.resize(usize::try_from(*length).map_err(io::Error::other)?, 0);
        Ok(content)
    }
}

/// The entries by absolute path. The root has none.
pub(crate) type Tree = BTreeMap<String, Entry>;

/// A change to a tree. It must leave the tree unchanged if it fails.
pub(crate) type Change = Box<dyn FnOnce(&mut Tree) -> io::Result<()> + Send>;

/// The source of a mount. Clones share the files.
#[derive(Clone)]
pub(crate) enum Source {
    Memory(Arc<Mutex<Tree>>),
    Volume(MountedVolume),
}

impl Source {
    pub(crate) fn memory(tree: Tree) -> Self {
        Self::Memory(Arc::new(Mutex::new(tree)))
    }

    async fn change(&self, change: Change) -> io::Result<()> {
        match self {
            Self::Memory(tree) => change(&mut tree.lock()),
            Self::Volume(volume) => volume.commit(change).await,
        }
    }

    fn read<T>(&self, read: impl FnOnce(&Tree) -> T) -> io::Result<T> {
        match self {
            Self::Memory(tree) => Ok(read(&tree.lock())),
            Self::Volume(volume) => Ok(read(volume.tree()?.as_ref())),
        }
    }
}

pub(crate) struct Mount {
    /// The absolute mount point.
    pub(crate) path: String,
    pub(crate) source: Source,
    /// The mounted file or directory, as an absolute path in the source.
    pub(crate) sub_path: String,
    pub(crate) is_read_only: bool,
}

impl Mount {
    /// Creates a missing `sub_path` as a directory.
    pub(crate) async fn create_sub_path(&self) -> io::Result<()> {
        if self.sub_path == "/" || self.source.read(|tree| tree.contains_key(&self.sub_path))? {
            return Ok(());
        }
        let path = self.sub_path.clone();
        let create = move |tree: &mut Tree| {
            insert_directories(tree, &path);
            Ok(())
        };
        self.source.change(Box::new(create)).await
    }
}

/// All paths are [normalized](normalize).
pub(crate) struct FileSystem {
    /// The deepest mount point is first, and the root is last.
    mounts: Vec<Mount>,
}

impl FileSystem {
    pub(crate) fn new(mut root: Tree, mut mounts: Vec<Mount>) -> Self {
        for mount in &mounts {
            insert_directories(&mut root, &mount.path);
        }
        mounts.push(Mount {
            path: String::new(),
            source: Source::memory(root),
            sub_path: "/".into(),
            is_read_only: false,
        });
        mounts.sort_by_key(|mount| std::cmp::Reverse(mount.path.len()));
        Self { mounts }
    }

    /// Returns the mount of a path, and the path in its tree.
    fn locate(&self, path: &str) -> (&Mount, String) {
        let located = self.mounts.iter().find_map(|mount| {
            let rest = path.strip_prefix(&mount.path)?;
            if rest.is_empty() || rest.starts_with('/') {
                Some((mount, normalize(&format!("{}{rest}", mount.sub_path))))
            } else {
                None
            }
        });
        located.expect("the root contains every absolute path")
    }

    pub(crate) fn get(&self, path: &str) -> io::Result<Entry> {
        let (mount, path) = self.locate(path);
        mount.source.read(|tree| get(tree, &path))?
    }

    /// Returns the names in a directory.
    pub(crate) fn list(&self, path: &str) -> io::Result<Vec<String>> {
        let (mount, directory) = self.locate(path);
        mount.source.read(|tree| {
            let children = tree.keys().filter(|path| parent(path) == directory);
            children.filter_map(|path| path.rsplit('/').next().map(str::to_owned)).collect()
        })
    }

    /// Creates or replaces a file.
    pub(crate) async fn write(&self, path: &str, file: Entry) -> io::Result<()> {
        self.change(path, |tree, path| insert_file(tree, path, file)).await
    }

    pub(crate) async fn append(&self, path: &str, data: Bytes) -> io::Result<()> {
        self.change(path, move |tree, path| {
            let mut content = tree.get(&path).map(Entry::content).transpose()?.unwrap_or_default();
            content.extend_from_slice(&data);
            insert_file(tree, path, Entry::file(content))
        })
        .await
    }

    /// Creates a directory and its ancestors.
    pub(crate) async fn create_directories(&self, path: &str) -> io::Result<()> {
        self.change(path, |tree, path| {
            insert_directories(tree, &path);
            Ok(())
        })
        .await
    }

    /// Removes a file, or a directory with its content.
    pub(crate) async fn remove(&self, path: &str) -> io::Result<()> {
        self.change(path, |tree, path| {
            tree.remove(&path).ok_or(ErrorKind::NotFound)?;
            let prefix = format!("{path}/");
            tree.retain(|other, _| !other.starts_with(&prefix));
            Ok(())
        })
        .await
    }

    async fn change(
        &self,
        path: &str,
        change: impl FnOnce(&mut Tree, String) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (mount, path) = self.locate(path);
        if mount.is_read_only {
            return Err(ErrorKind::ReadOnlyFilesystem.into());
        }
        mount.source.change(Box::new(move |tree| change(tree, path))).await
    }
}

fn get(tree: &Tree, path: &str) -> io::Result<Entry> {
    if path == "/" {
        return Ok(Entry::Directory);
    }
    tree.get(path).cloned().ok_or_else(|| io::Error::new(ErrorKind::NotFound, "No such file or directory"))
}

fn insert_file(tree: &mut Tree, path: String, file: Entry) -> io::Result<()> {
    if get(tree, parent(&path))? != Entry::Directory {
        return Err(ErrorKind::NotADirectory.into());
    }
    if matches!(get(tree, &path), Ok(Entry::Directory)) {
        return Err(ErrorKind::IsADirectory.into());
    }
    tree.insert(path, file);
    Ok(())
}

/// Adds a directory and its ancestors to a tree.
pub(crate) fn insert_directories(tree: &mut Tree, mut path: &str) {
    while path != "/" {
        tree.entry(path.to_owned()).or_insert(Entry::Directory);
        path = parent(path);
    }
}

pub(crate) fn parent(path: &str) -> &str {
    match path.rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    }
}

/// Returns the path with one leading slash, and without `.`, `..` and empty segments.
pub(crate) fn normalize(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_sub_path_mounts_a_file_or_a_new_directory() {
        let source = Source::memory([("/key".to_owned(), Entry::file("value"))].into());
        let mut mounts = Vec::new();
        for (path, sub_path) in [("/etc/app.conf", "/key"), ("/data", "/a/b"), ("/whole", "/")] {
            let mount =
                Mount { path: path.into(), source: source.clone(), sub_path: sub_path.into(), is_read_only: false };
            mount.create_sub_path().await.unwrap();
            mounts.push(mount);
        }
        let files = FileSystem::new(Tree::new(), mounts);
        assert_eq!(files.get("/etc/app.conf").unwrap(), Entry::file("value"));
        assert_eq!(files.list("/etc").unwrap(), ["app.conf"]);
        files.write("/data/row", Entry::file("1")).await.unwrap();
        assert_eq!(files.get("/whole/a/b/row").unwrap(), Entry::file("1"));
    }
}
