//! Who an instance is on this host: a named user, or a user of its own out of systemd's range for such.

use super::{Error, Launch, Tried};
use crate::accounts;
use idunn_runtime::Digest;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;

/// Users that exist only while something runs as them, as systemd counts them.
pub(crate) const DYNAMIC: RangeInclusive<u32> = 61184..=65519;

/// A user that no account, no process and no other instance has: the first free one from a place that the instance's
/// id chooses, so that ids are seldom used twice in a row.
pub(super) fn free(instance: &Digest, taken: &BTreeSet<u32>) -> Option<u32> {
    let [first, second, ..] = instance.as_bytes();
    let count = DYNAMIC.end() - DYNAMIC.start() + 1;
    let begin = u32::from(u16::from_be_bytes([*first, *second])) % count;
    (0..count).map(|step| DYNAMIC.start() + (begin + step) % count).find(|uid| !taken.contains(uid))
}

/// Users that something on this host has: accounts, processes, and services of systemd.
pub(super) fn taken() -> io::Result<BTreeSet<u32>> {
    let mut taken = BTreeSet::from_iter(accounts::users()?);
    for entry in fs::read_dir("/proc")? {
        // A process that ends meanwhile has no user any more.
        if let Ok(metadata) = entry?.metadata() {
            taken.insert(metadata.uid());
        }
    }
    match fs::read_dir("/run/systemd/dynamic-uid") {
        Ok(entries) => {
            for entry in entries {
                taken.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(taken)
}

/// A user with its primary group, and a group.
pub(super) type Named = (Option<(u32, u32)>, Option<u32>);

/// What a launch names; one that does not exist is refused, because systemd
/// would make it up.
pub(super) fn named(launch: &Launch) -> Result<Named, Error> {
    let unreadable = || "read the users and groups of this host".to_owned();
    let missing = |what: &str, name: &str, command: &str| {
        let target = &launch.target;
        Error::Refused(format!(
            "{target} cannot start: there is no {what} `{name}`; create it with `{command} --system {name}`"
        ))
    };
    let (mut found_user, mut found_group) = (None, None);
    if let Some(name) = &launch.user {
        found_user = Some(accounts::user(name).tried(unreadable)?.ok_or_else(|| missing("user", name, "useradd"))?);
    }
    if let Some(name) = &launch.group {
        found_group = Some(accounts::group(name).tried(unreadable)?.ok_or_else(|| missing("group", name, "groupadd"))?);
    }
    Ok((found_user, found_group))
}

#[cfg(test)]
mod tests {
    //! Whom an instance may be.
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn an_instance_gets_a_user_that_nobody_is() {
        let instance = Digest::of("an instance");
        let first = free(&instance, &BTreeSet::new()).unwrap();
        assert!(DYNAMIC.contains(&first));
        assert_eq!(free(&instance, &BTreeSet::new()), Some(first), "it is the instance's own choice");
        let second = free(&instance, &BTreeSet::from([first])).unwrap();
        assert_ne!(first, second);
        assert_eq!(free(&instance, &DYNAMIC.filter(|uid| *uid != 61184).collect()), Some(61184));
        assert_eq!(free(&instance, &DYNAMIC.collect()), None);
    }

    #[test]
    fn accounts_are_taken() {
        assert!(taken().unwrap().contains(&0));
    }
}
