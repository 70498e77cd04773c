//! The repositories, tags and manifests of a registry, without I/O. A blob stays on disk while the index refers to it.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use oci::Digest;
use serde::{Deserialize, Serialize};

use crate::manifest::Manifest;
use crate::{ErrorKind, Image, Repository, Result, Retention, Selector};

const MAX_MANIFESTS: usize = 2000;
const MAX_TAGS: usize = 2000;
/// Limits the duration of a scan of the blobs. Manifests count as blobs.
const MAX_BLOBS: usize = 10_000;

/// Selects the content to remove from a repository.
#[derive(Clone, Debug)]
pub enum Removal {
    /// All images and unfinished pushes.
    Repository,
    /// The images that have no tag.
    Untagged,
    /// An image with all of its tags, or a tag. Removing an image's last tag removes the image.
    Image(Selector),
    /// Only a tag, as the distribution API specifies.
    Tag(String),
    /// A manifest with its tags, as the distribution API specifies. The manifests of an index stay.
    Manifest(Digest),
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Index {
    version: Version,
    repositories: BTreeMap<Repository, Contents>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Retention>,
}

/// The version of the index's format. Another one does not decode, so its blobs are never taken for unreferenced.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
struct Version;

impl From<Version> for u32 {
    fn from(_: Version) -> Self {
        1
    }
}

impl TryFrom<u32> for Version {
    type Error = crate::Error;

    fn try_from(version: u32) -> Result<Self> {
        if version == u32::from(Self) {
            return Ok(Self);
        }
        Err(ErrorKind::Unavailable.with(format!("the registry has format {version}; upgrade socialweb-computer")))
    }
}

/// The contents of one repository.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Contents {
    tags: BTreeMap<String, Digest>,
    manifests: BTreeMap<Digest, Entry>,
    /// The blobs of unfinished pushes, with the times of their uploads.
    pending: BTreeMap<Digest, Timestamp>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    media_type: String,
    size_bytes: u64,
    pushed_at: Timestamp,
    /// The time of its latest push, if it had several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pushed_again_at: Option<Timestamp>,
    blobs: BTreeSet<Digest>,
    children: BTreeSet<Digest>,
}

impl Index {
    /// Returns the digest and the media type of a manifest.
    pub(crate) fn find(&self, repository: &Repository, selector: &Selector) -> Result<(Digest, String)> {
        let found = self.repositories.get(repository).and_then(|contents| contents.find(selector));
        let (digest, entry) = found.ok_or_else(|| selector.unknown_in(repository))?;
        Ok((digest.clone(), entry.media_type.clone()))
    }

    /// Lists the repositories that have a manifest, in lexical order.
    pub(crate) fn repositories(&self) -> Vec<String> {
        let published = self.repositories.iter().filter(|(_, contents)| !contents.manifests.is_empty());
        published.map(|(repository, _)| repository.to_string()).collect()
    }

    /// Lists the tags of a repository in lexical order.
    pub(crate) fn tags(&self, repository: &Repository) -> Result<Vec<String>> {
        let contents = self.repositories.get(repository).filter(|contents| !contents.manifests.is_empty());
        Ok(contents.ok_or_else(|| unknown_repository(repository))?.tags.keys().cloned().collect())
    }

    /// Lists the images by repository, newest first.
    pub(crate) fn images(&self) -> Vec<Image> {
        let mut images = Vec::new();
        for (repository, contents) in &self.repositories {
            let children = contents.children();
            let mut tags_by_digest = BTreeMap::<_, Vec<_>>::new();
            for (tag, digest) in &contents.tags {
                tags_by_digest.entry(digest).or_default().push(tag.clone());
            }
            for (digest, entry) in &contents.manifests {
                let tags = tags_by_digest.remove(digest).unwrap_or_default();
                if !tags.is_empty() || !children.contains(digest) {
                    let mut image = Image::new(repository.clone(), digest.clone(), entry.size_bytes, entry.pushed_at);
                    image.tags = tags;
                    image.pushed_again_at = entry.pushed_again_at;
                    images.push(image);
                }
            }
        }
        images.sort_by(|a, b| a.repository.cmp(&b.repository).then(b.last_push().cmp(&a.last_push())));
        images
    }

    /// Returns the blobs and manifests that must stay on disk.
    pub(crate) fn referenced(&self) -> BTreeSet<&Digest> {
        let mut referenced = BTreeSet::new();
        for contents in self.repositories.values() {
            referenced.extend(contents.pending.keys().chain(contents.manifests.keys()));
            referenced.extend(contents.manifests.values().flat_map(|entry| &entry.blobs));
        }
        referenced
    }

    /// Retains a blob until a manifest refers to it or it expires.
    pub(crate) fn add_pending(&mut self, repository: &Repository, digest: Digest, now: Timestamp) -> Result<()> {
        self.repositories.entry(repository.clone()).or_default().pending.insert(digest, now);
        self.check_limits()
    }

    /// Adds a manifest whose blobs the caller has found on disk. After an error, the index must be discarded.
    pub(crate) fn add_manifest(
        &mut self,
        repository: &Repository,
        selector: &Selector,
        manifest: &Manifest,
        now: Timestamp,
    ) -> Result<()> {
        let contents = self.repositories.entry(repository.clone()).or_default();
        let mut size_bytes = manifest.size;
        for child in &manifest.children {
            let missing = || {
                let message =
                    format!("the index refers to {}, which is not in {repository}; push it first", child.digest);
                ErrorKind::ManifestBlobUnknown.with(message)
            };
            size_bytes =
                size_bytes.saturating_add(contents.manifests.get(&child.digest).ok_or_else(missing)?.size_bytes);
        }
        for blob in &manifest.blobs {
            size_bytes = size_bytes.saturating_add(blob.size);
            contents.pending.remove(&blob.digest);
        }
        let entry = contents.manifests.entry(manifest.digest.clone());
        entry.and_modify(|entry| entry.pushed_again_at = Some(now)).or_insert_with(|| Entry {
            media_type: manifest.media_type.to_owned(),
            size_bytes,
            pushed_at: now,
            pushed_again_at: None,
            blobs: manifest.blobs.iter().map(|blob| blob.digest.clone()).collect(),
            children: manifest.children.iter().map(|child| child.digest.clone()).collect(),
        });
        if let Selector::Tag(tag) = selector {
            contents.tags.insert(tag.clone(), manifest.digest.clone());
        }
        self.check_limits()
    }

    pub(crate) fn remove(&mut self, repository: &Repository, removal: &Removal) -> Result<()> {
        let contents = self.repositories.get_mut(repository).ok_or_else(|| unknown_repository(repository))?;
        let unknown_tag = |tag: &String| Selector::Tag(tag.clone()).unknown_in(repository);
        match removal {
            Removal::Repository => *contents = Contents::default(),
            Removal::Untagged => contents.remove_unused(contents.manifests.keys().cloned().collect()),
            Removal::Tag(tag) => {
                contents.tags.remove(tag).ok_or_else(|| unknown_tag(tag))?;
            }
            Removal::Image(Selector::Tag(tag)) => {
                let digest = contents.tags.remove(tag).ok_or_else(|| unknown_tag(tag))?;
                contents.remove_unused([digest].into());
            }
            Removal::Image(Selector::Digest(digest)) | Removal::Manifest(digest) => {
                if !contents.manifests.contains_key(digest) {
                    return Err(Selector::Digest(digest.clone()).unknown_in(repository));
                }
                if let Some((parent, _)) = contents.manifests.iter().find(|(_, entry)| entry.children.contains(digest))
                {
                    let message = format!("the image is part of the index {repository}@{parent}; remove that instead");
                    return Err(ErrorKind::Denied.with(message));
                }
                contents.tags.retain(|_, tagged| tagged != digest);
                if matches!(removal, Removal::Manifest(_)) {
                    contents.manifests.remove(digest);
                } else {
                    contents.remove_unused([digest.clone()].into());
                }
            }
        }
        self.remove_empty_repositories();
        Ok(())
    }

    /// Returns a manifest and all manifests below it.
    pub(crate) fn with_descendants(&self, repository: &Repository, digest: &Digest) -> BTreeSet<Digest> {
        let (mut found, mut queue) = (BTreeSet::new(), vec![digest]);
        while let Some(digest) = queue.pop() {
            if found.insert(digest.clone()) {
                let entry = self.repositories.get(repository).and_then(|contents| contents.manifests.get(digest));
                queue.extend(entry.into_iter().flat_map(|entry| &entry.children));
            }
        }
        found
    }

    /// Returns the manifests and the blobs of an image.
    pub(crate) fn files_of(&self, repository: &Repository, selector: &Selector) -> Result<BTreeSet<Digest>> {
        let mut files = BTreeSet::new();
        for (digest, entry) in self.manifests_of(repository, selector)? {
            files.insert(digest.clone());
            files.extend(entry.blobs.iter().cloned());
        }
        Ok(files)
    }

    fn manifests_of(&self, repository: &Repository, selector: &Selector) -> Result<Vec<(&Digest, &Entry)>> {
        let (digest, _) = self.find(repository, selector)?;
        let contents = self.repositories.get(repository).ok_or_else(|| unknown_repository(repository))?;
        let digests = self.with_descendants(repository, &digest);
        Ok(digests.iter().filter_map(|digest| contents.manifests.get_key_value(digest)).collect())
    }

    /// Adds an image of `source`, whose files the caller has found on disk, as if it were pushed again. It moves no
    /// existing tag. After an error, the index must be discarded.
    pub(crate) fn copy_image(
        &mut self,
        source: &Self,
        repository: &Repository,
        selector: &Selector,
        now: Timestamp,
    ) -> Result<()> {
        let contents = self.repositories.entry(repository.clone()).or_default();
        for (digest, entry) in source.manifests_of(repository, selector)? {
            contents.manifests.entry(digest.clone()).or_insert_with(|| entry.clone()).pushed_again_at = Some(now);
        }
        for digest in source.files_of(repository, selector)? {
            contents.pending.remove(&digest);
        }
        if let Selector::Tag(tag) = selector {
            let (digest, _) = source.find(repository, selector)?;
            contents.tags.entry(tag.clone()).or_insert(digest);
        }
        self.check_limits()
    }

    /// Removes listed images with their tags. One that belongs to a remaining index only loses its tags.
    pub(crate) fn remove_images(&mut self, images: &[Image]) {
        for (repository, contents) in &mut self.repositories {
            let of_repository = images.iter().filter(|image| image.repository == *repository);
            let digests: BTreeSet<&Digest> = of_repository.map(|image| &image.digest).collect();
            contents.tags.retain(|_, digest| !digests.contains(digest));
            contents.remove_unused(digests.into_iter().cloned().collect());
        }
        self.remove_empty_repositories();
    }

    /// Releases the blobs of unfinished pushes that `is_abandoned` selects by repository and time of upload.
    pub(crate) fn remove_pending(&mut self, is_abandoned: impl Fn(&Repository, Timestamp) -> bool) {
        for (repository, contents) in &mut self.repositories {
            contents.pending.retain(|_, uploaded_at| !is_abandoned(repository, *uploaded_at));
        }
        self.remove_empty_repositories();
    }

    fn remove_empty_repositories(&mut self) {
        self.repositories.retain(|_, contents| !contents.manifests.is_empty() || !contents.pending.is_empty());
    }

    fn check_limits(&self) -> Result<()> {
        let manifests: usize = self.repositories.values().map(|contents| contents.manifests.len()).sum();
        let tags: usize = self.repositories.values().map(|contents| contents.tags.len()).sum();
        let counts = [
            (manifests, MAX_MANIFESTS, "manifests"),
            (tags, MAX_TAGS, "tags"),
            (self.referenced().len(), MAX_BLOBS, "blobs"),
        ];
        match counts.into_iter().find(|(count, limit, _)| count > limit) {
            Some((_, limit, noun)) => Err(ErrorKind::LimitExceeded.with(format!(
                "an account can have at most {limit} {noun}; delete images with `socialweb registry remove`"
            ))),
            None => Ok(()),
        }
    }
}

impl Contents {
    fn find(&self, selector: &Selector) -> Option<(&Digest, &Entry)> {
        let digest = match selector {
            Selector::Tag(tag) => self.tags.get(tag)?,
            Selector::Digest(digest) => digest,
        };
        self.manifests.get_key_value(digest)
    }

    /// Returns the manifests that belong to an index.
    fn children(&self) -> BTreeSet<&Digest> {
        self.manifests.values().flat_map(|entry| &entry.children).collect()
    }

    /// Removes the `candidates` and their descendants, except those that a tag or a remaining index refers to.
    fn remove_unused(&mut self, candidates: Vec<Digest>) {
        let mut references = BTreeMap::<Digest, usize>::new();
        for digest in self.tags.values().chain(self.manifests.values().flat_map(|entry| &entry.children)) {
            *references.entry(digest.clone()).or_default() += 1;
        }
        let mut queue = candidates;
        while let Some(digest) = queue.pop() {
            if references.get(&digest).is_some_and(|count| *count > 0) {
                continue;
            }
            for child in self.manifests.remove(&digest).into_iter().flat_map(|entry| entry.children) {
                references.entry(child.clone()).and_modify(|count| *count -= 1);
                queue.push(child);
            }
        }
    }
}

fn unknown_repository(repository: &Repository) -> crate::Error {
    ErrorKind::NameUnknown.with(format!("this account has no repository {repository}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::Descriptor;

    fn digest(name: &str) -> Digest {
        Digest::of(name.as_bytes())
    }

    fn add(index: &mut Index, name: &str, selector: Selector, children: &[&str]) -> Result<()> {
        let children = children.iter().map(|child| Descriptor { digest: digest(child), size: 1 }).collect();
        let manifest = Manifest { digest: digest(name), size: 1, media_type: "", blobs: Vec::new(), children };
        index.add_manifest(&"web".parse()?, &selector, &manifest, Timestamp::UNIX_EPOCH)
    }

    /// The indexes `old` (untagged) and `new` (tags `1` and `2`) share the manifest `shared`.
    fn example() -> Index {
        let mut index = Index::default();
        for name in ["shared", "of-old", "of-new"] {
            add(&mut index, name, Selector::Digest(digest(name)), &[]).unwrap();
        }
        add(&mut index, "old", Selector::Tag("1".into()), &["shared", "of-old"]).unwrap();
        for tag in ["1", "2"] {
            add(&mut index, "new", Selector::Tag(tag.into()), &["shared", "of-new"]).unwrap();
        }
        index
    }

    #[test]
    fn a_removal_keeps_the_manifests_that_are_still_in_use() {
        let untag = |tag: &str| Removal::Image(Selector::Tag(tag.into()));
        let all = ["shared", "of-old", "of-new", "old", "new"];
        for (removals, remaining) in [
            (vec![untag("1")], &all[..]),
            (vec![Removal::Tag("1".into()), Removal::Tag("2".into())], &all),
            (vec![untag("1"), untag("2")], &["shared", "of-old", "old"]),
            (vec![Removal::Image(Selector::Digest(digest("new")))], &["shared", "of-old", "old"]),
            (vec![Removal::Manifest(digest("new"))], &["shared", "of-old", "of-new", "old"]),
            (vec![Removal::Untagged], &["shared", "of-new", "new"]),
            (vec![Removal::Repository], &[]),
        ] {
            let mut index = example();
            removals.iter().for_each(|removal| index.remove(&"web".parse().unwrap(), removal).unwrap());
            let expected: Vec<_> = remaining.iter().map(|name| digest(name)).collect();
            assert_eq!(index.referenced(), expected.iter().collect(), "{removals:?}");
        }
    }

    #[test]
    fn the_manifests_of_an_index_are_neither_listed_nor_removable() {
        let mut index = example();
        let listed: BTreeSet<_> =
            index.images().into_iter().map(|image| (image.tags.len(), image.size_bytes)).collect();
        assert_eq!(listed, [(0, 3), (2, 3)].into());
        let error = index.remove(&"web".parse().unwrap(), &Removal::Image(Selector::Digest(digest("shared"))));
        assert_eq!(error.unwrap_err().kind(), ErrorKind::Denied);
        let error = add(&mut index, "other", Selector::Tag("3".into()), &["missing"]);
        assert_eq!(error.unwrap_err().kind(), ErrorKind::ManifestBlobUnknown);
    }

    #[test]
    fn the_number_of_tags_is_limited() {
        let mut index = Index::default();
        let mut results = (0..=MAX_TAGS).map(|tag| add(&mut index, "image", Selector::Tag(tag.to_string()), &[]));
        assert_eq!(results.position(|result| result.is_err_and(|error| error.is_out_of_space())), Some(MAX_TAGS));
    }
}
