//! Resolves named users, and allocates dynamic UIDs for instances.

use super::{Error, IoContext, Launch};
use crate::system::accounts;
use idunn_runtime::Digest;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;

/// systemd's UID range for `DynamicUser`.
pub(crate) const DYNAMIC: RangeInclusive<u32> = 61184..=65519;

/// Returns a dynamic UID that is not in `taken`. The search starts at an offset derived from the instance ID, so that
/// UIDs are rarely reused soon.
pub(super) fn free(instance: &Digest, taken: &BTreeSet<u32>) -> Option<u32> {
    let [first, second, ..] = instance.as_bytes();
    let count = DYNAMIC.end() - DYNAMIC.start() + 1;
    let offset = u32::from(u16::from_be_bytes([*first, *second])) % count;
    (0..count).map(|step| DYNAMIC.start() + (offset + step) % count).find(|uid| !taken.contains(uid))
}

/// Returns the UIDs in use by accounts, processes and systemd's dynamic users.
pub(super) fn taken() -> io::Result<BTreeSet<u32>> {
    let mut taken = BTreeSet::from_iter(accounts::users()?);
    for entry in fs::read_dir("/proc")? {
        // The process may have exited since the listing.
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

/// The UID and primary GID of a launch's user, and the GID of its group.
pub(super) type Named = (Option<(u32, u32)>, Option<u32>);

/// Resolves a launch's user and group. Rejects unknown names, because systemd would allocate them dynamically.
pub(super) fn named(launch: &Launch) -> Result<Named, Error> {
    let unreadable = || "read the users and groups of this host".to_owned();
    let missing = |description: &str, name: &str, command: &str| {
        let target = &launch.target;
        Error::Refused(format!(
            "{target} cannot start: there is no {description} `{name}`; create it with `{command} --system {name}`"
        ))
    };
    let (mut found_user, mut found_group) = (None, None);
    if let Some(name) = &launch.user {
        found_user = Some(accounts::user(name).context(unreadable)?.ok_or_else(|| missing("user", name, "useradd"))?);
    }
    if let Some(name) = &launch.group {
        found_group =
            Some(accounts::group(name).context(unreadable)?.ok_or_else(|| missing("group", name, "groupadd"))?);
    }
    Ok((found_user, found_group))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn allocates_an_unused_uid() {
        let instance = Digest::of("an instance");
        let first = free(&instance, &BTreeSet::new()).unwrap();
        assert!(DYNAMIC.contains(&first));
        assert_eq!(free(&instance, &BTreeSet::new()), Some(first), "allocation is deterministic");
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
