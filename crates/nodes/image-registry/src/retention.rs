//! Decides which images a retention rule removes, and which references a removal would break. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use oci::Digest;

use crate::index::Index;
use crate::{Image, Repository, Retention, Selector};

/// The time that `deploy` may take between the push of an image and the release that names it.
const DEPLOYMENT_MIN_AGE_SECONDS: i64 = 3600;

/// The name of an image in one of the account's objects.
#[derive(Clone, Debug)]
pub struct Reference {
    /// The repository.
    pub repository: Repository,
    /// The tag or the digest.
    pub selector: Selector,
    /// Describes the object for the user.
    pub user: String,
}

impl Reference {
    /// Parses an image name without its host. In `REPOSITORY:TAG@DIGEST`, only the digest counts.
    pub fn parse(name: &str, user: String) -> Option<Self> {
        let (tagged, digest) = name.split_once('@').map_or((name, None), |(tagged, digest)| (tagged, Some(digest)));
        let (repository, tag) = crate::parse_name(tagged).ok()?;
        let selector = match digest {
            Some(digest) => Selector::Digest(registry_protocol::parse_digest(digest).ok()?),
            None => tag.unwrap_or_else(|| Selector::Tag("latest".to_owned())),
        };
        Some(Self { repository, selector, user })
    }

    pub(crate) fn resolve(&self, index: &Index) -> Option<Digest> {
        index.find(&self.repository, &self.selector).ok().map(|(digest, _)| digest)
    }
}

/// Selects among `images`, which are the described entries of `index`, newest first. Each kind is counted apart. An
/// attachment goes only with its subject, which may be in another repository. An entry of unknown kind stays.
pub(crate) fn select(
    rule: Retention,
    index: &Index,
    images: Vec<Image>,
    in_use: &[Reference],
    now: Timestamp,
) -> Vec<Image> {
    let used = resolve_all(index, in_use);
    // Attachments come last, and the oldest of them first, so that each follows its subject.
    let (mut attachments, others): (Vec<_>, Vec<_>) = images.into_iter().partition(|image| image.subject.is_some());
    attachments.reverse();
    let mut counts = BTreeMap::<_, u32>::new();
    let mut kept_digests = BTreeSet::new();
    let mut removed_digests = BTreeSet::new();
    let mut removed = Vec::new();
    for image in others.into_iter().chain(attachments) {
        let digests = index.with_descendants(&image.repository, &image.digest);
        let is_selected = match &image.subject {
            Some(subject) => kept_digests.contains(subject) || !removed_digests.contains(subject),
            None => {
                let count = counts.entry((image.repository.clone(), image.kind)).or_default();
                *count += 1;
                *count <= rule.keep
            }
        };
        let is_young = now.duration_since(image.last_push()).as_secs() < rule.min_age_seconds.into();
        let is_used = digests.iter().any(|digest| used.contains(&(image.repository.clone(), digest.clone())));
        if is_selected || is_young || is_used || image.kind.is_none() {
            kept_digests.extend(digests);
        } else {
            removed_digests.extend(digests);
            removed.push(image);
        }
    }
    removed
}

/// Selects the images that `deploy` has pushed, that have no other tag, and that nothing uses.
pub(crate) fn select_deployed(index: &Index, in_use: &[Reference], now: Timestamp) -> Vec<Image> {
    let used = resolve_all(index, in_use);
    let mut images = index.images();
    images.retain(|image| {
        let is_deployed = image.tags == [registry_protocol::deployment_tag(&image.digest)];
        let is_young = now.duration_since(image.last_push()).as_secs() < DEPLOYMENT_MIN_AGE_SECONDS;
        is_deployed && !is_young && !used.contains(&(image.repository.clone(), image.digest.clone()))
    });
    images
}

fn resolve_all(index: &Index, references: &[Reference]) -> BTreeSet<(Repository, Digest)> {
    references.iter().filter_map(|reference| Some((reference.repository.clone(), reference.resolve(index)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ImageKind;
    use crate::manifest::{Descriptor, Manifest};

    fn digest(name: &str) -> Digest {
        Digest::of(name.as_bytes())
    }

    #[test]
    fn the_newest_the_young_and_the_used_images_stay_with_their_attachments() {
        let mut index = Index::default();
        let names = ["old", "child", "index", "tagged", "new", "old.sig", "new.sig"];
        for (second, name) in (0..).zip(names) {
            let children = (name == "index").then(|| Descriptor { digest: digest("child"), size: 1 });
            let children = children.into_iter().collect();
            let manifest = Manifest { digest: digest(name), size: 1, media_type: "", blobs: Vec::new(), children };
            let selector = if name == "child" { Selector::Digest(digest(name)) } else { Selector::Tag(name.into()) };
            let time = Timestamp::from_second(second).unwrap();
            index.add_manifest(&"web".parse().unwrap(), &selector, &manifest, time).unwrap();
        }
        let mut images = index.images();
        for image in &mut images {
            image.kind = Some(ImageKind::Image);
            image.subject = image.tags[0].strip_suffix(".sig").map(digest);
        }
        let by_digest = format!("web:moved@{}", digest("child"));
        for (rule, references, expected) in [
            (Retention::new(1, 0), &[][..], "tagged index old old.sig"),
            (Retention::new(3, 0), &["other:old"], "old old.sig"),
            (Retention::new(1, 98), &[], "index old"),
            (Retention::new(1, 0), &["web:old", &by_digest], "tagged"),
        ] {
            let in_use: Vec<_> = references.iter().map(|name| Reference::parse(name, String::new()).unwrap()).collect();
            let removed = select(rule, &index, images.clone(), &in_use, Timestamp::from_second(100).unwrap());
            assert_eq!(removed.iter().map(|image| &*image.tags[0]).collect::<Vec<_>>().join(" "), expected, "{rule:?}");
            let mut remaining = index.clone();
            remaining.remove_images(&removed);
            assert_eq!(remaining.images().len(), images.len() - removed.len());
        }
    }

    #[test]
    fn only_the_unused_old_images_of_deploy_go_without_a_rule() {
        let mut index = Index::default();
        let deployed = |name| (name, registry_protocol::deployment_tag(&digest(name)));
        let pushes = [
            (0, deployed("unused")),
            (0, deployed("used")),
            (0, deployed("tagged")),
            (0, ("tagged", "1.0".to_owned())),
            (0, ("pushed", "deploy-0123456789ab".to_owned())),
            (0, deployed("repeated")),
            (3000, deployed("repeated")),
        ];
        for (second, (name, tag)) in pushes {
            let manifest = Manifest { digest: digest(name), size: 1, media_type: "", blobs: vec![], children: vec![] };
            let time = Timestamp::from_second(second).unwrap();
            index.add_manifest(&"web".parse().unwrap(), &Selector::Tag(tag), &manifest, time).unwrap();
        }
        let in_use = [Reference::parse(&format!("web@{}", digest("used")), String::new()).unwrap()];
        let removed = select_deployed(&index, &in_use, Timestamp::from_second(4000).unwrap());
        assert_eq!(Vec::from_iter(removed.into_iter().map(|image| image.digest)), [digest("unused")]);
    }

    #[test]
    fn a_second_push_renews_an_image_and_signatures_may_be_in_another_repository() {
        let mut index = Index::default();
        let pushes =
            ["web:reverted", "web:bad", "web:reverted", "signatures:reverted", "signatures:bad", "signatures:foreign"];
        for (second, name) in (0..).zip(pushes) {
            let manifest = Manifest { digest: digest(name), size: 1, media_type: "", blobs: vec![], children: vec![] };
            let (repository, tag) = crate::parse_name(name).unwrap();
            index.add_manifest(&repository, &tag.unwrap(), &manifest, Timestamp::from_second(second).unwrap()).unwrap();
        }
        let mut images = index.images();
        for image in &mut images {
            image.kind = Some(ImageKind::Image);
            let is_signature = image.repository.to_string() == "signatures";
            image.subject = is_signature.then(|| digest(&format!("web:{}", image.tags[0])));
        }
        let removed = select(Retention::new(1, 0), &index, images, &[], Timestamp::from_second(100).unwrap());
        let names: Vec<_> = removed.iter().map(|image| format!("{}:{}", image.repository, image.tags[0])).collect();
        assert_eq!(names, ["web:bad", "signatures:bad"]);
    }
}
