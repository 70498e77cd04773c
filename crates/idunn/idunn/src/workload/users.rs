//! Resolves named users, and allocates dynamic UIDs for service processes (instances). A `Launch` holds the settings
//! with which one is started.

use super::{Error, Launch};
use crate::system::accounts;
use idunn_runtime::Digest;
use runtime::IoContext;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;

/// systemd's UID range for `DynamicUser`.
pub(crate) const DYNAMIC_USERS: RangeInclusive<u32> = 61184..=65519;

/// Returns a dynamic UID that is not in `used`. The search starts at an offset derived from the instance ID, so that
/// UIDs are rarely reused soon.
pub(super) fn find_unused_uid(instance: &Digest, used: &BTreeSet<u32>) -> Option<u32> {
    let [first, second, ..] = instance.as_bytes();
    let range_len = DYNAMIC_USERS.end() - DYNAMIC_USERS.start() + 1;
    let offset = u32::from(u16::from_be_bytes([*first, *second])) % range_len;
    (0..range_len).map(|step| DYNAMIC_USERS.start() + (offset + step) % range_len).find(|uid| !used.contains(uid))
}

/// Returns the UIDs in use by accounts, processes and systemd's dynamic users.
pub(super) fn used_uids() -> io::Result<BTreeSet<u32>> {
    let mut used = BTreeSet::from_iter(accounts::users()?);
    for entry in fs::read_dir("/proc")? {
        // The process may have exited since the listing.
        if let Ok(metadata) = entry?.metadata() {
            used.insert(metadata.uid());
        }
    }
    match fs::read_dir("/run/systemd/dynamic-uid") {
        Ok(entries) => {
            for entry in entries {
                used.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(used)
}

/// The UID and primary GID of a launch's user, and the GID of its group.
pub(super) type ResolvedIds = (Option<(u32, u32)>, Option<u32>);

/// Resolves a launch's user and group. Rejects unknown names, because systemd would allocate them dynamically.
pub(super) fn resolve_named(launch: &Launch) -> Result<ResolvedIds, Error> {
    let action = || "read the users and groups of this host".to_owned();
    let missing = |description: &str, name: &str, command: &str| {
        let target = &launch.target;
        Error::Refused(format!(
            "{target} cannot start: there is no {description} `{name}`; create it with `{command} --system {name}`"
        ))
    };
    let (mut found_user, mut found_group) = (None, None);
    if let Some(name) = &launch.user {
        found_user = Some(accounts::user(name).with_context(action)?.ok_or_else(|| missing("user", name, "useradd"))?);
    }
    if let Some(name) = &launch.group {
        found_group =
            Some(accounts::group(name).with_context(action)?.ok_or_else(|| missing("group", name, "groupadd"))?);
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
        let first = find_unused_uid(&instance, &BTreeSet::new()).unwrap();
        assert!(DYNAMIC_USERS.contains(&first));
        assert_eq!(find_unused_uid(&instance, &BTreeSet::new()), Some(first), "allocation is deterministic");
        let second = find_unused_uid(&instance, &BTreeSet::from([first])).unwrap();
        assert_ne!(first, second);
        assert_eq!(find_unused_uid(&instance, &DYNAMIC_USERS.filter(|uid| *uid != 61184).collect()), Some(61184));
        assert_eq!(find_unused_uid(&instance, &DYNAMIC_USERS.collect()), None);
    }

    #[test]
    fn uids_of_accounts_count_as_used() {
        assert!(used_uids().unwrap().contains(&0));
    }
}
