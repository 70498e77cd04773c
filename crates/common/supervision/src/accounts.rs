//! Looks up users and groups in `/etc/passwd` and `/etc/group`.

use std::fs;
use std::io;
use std::path::Path;

/// Returns the UID and primary GID of a user.
pub fn user(name: &str) -> io::Result<Option<(u32, u32)>> {
    Ok(find_entry(Path::new("/etc/passwd"), name)?
        .and_then(|line| Some((numeric_id(&line)?, numeric_field(&line, 3)?))))
}

/// Returns the GID of a group.
pub fn group(name: &str) -> io::Result<Option<u32>> {
    Ok(find_entry(Path::new("/etc/group"), name)?.and_then(|line| numeric_id(&line)))
}

/// Returns the GIDs of the groups that list a user as a member.
pub fn supplementary_groups(name: &str) -> io::Result<Vec<u32>> {
    let has_member = |line: &&str| line.split(':').nth(3).is_some_and(|members| members.split(',').any(|m| m == name));
    Ok(fs::read_to_string("/etc/group")?.lines().filter(has_member).filter_map(numeric_id).collect())
}

/// Returns the login name of a user, or the UID as text if it has no account.
pub fn login(uid: u32) -> String {
    let accounts = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = accounts.lines().find(|line| numeric_id(line) == Some(uid));
    line.and_then(|line| line.split(':').next()).map_or_else(|| uid.to_string(), str::to_owned)
}

/// Returns the name of the invoking user, preferring `SUDO_USER`.
pub fn caller() -> String {
    let sudo_user = std::env::var("SUDO_USER").ok().filter(|user| !user.is_empty());
    sudo_user.unwrap_or_else(|| login(rustix::process::geteuid().as_raw()))
}

/// Returns the UIDs of all accounts.
pub fn users() -> io::Result<Vec<u32>> {
    Ok(fs::read_to_string("/etc/passwd")?.lines().filter_map(numeric_id).collect())
}

fn find_entry(path: &Path, name: &str) -> io::Result<Option<String>> {
    let text = fs::read_to_string(path)?;
    Ok(text.lines().find(|line| line.split(':').next() == Some(name)).map(str::to_owned))
}

/// Returns the UID of a `passwd` line or the GID of a `group` line. In `passwd`, the next field is the primary GID.
fn numeric_id(line: &str) -> Option<u32> {
    numeric_field(line, 2)
}

fn numeric_field(line: &str, index: usize) -> Option<u32> {
    line.split(':').nth(index)?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn looks_up_root_and_unknown_accounts() {
        assert_eq!(user("root").unwrap(), Some((0, 0)));
        assert_eq!(group("root").unwrap(), Some(0));
        assert_eq!(user("no-such-user").unwrap(), None);
        assert_eq!((login(0).as_str(), login(4_000_000_000).as_str()), ("root", "4000000000"));
        assert!(users().unwrap().contains(&0));
    }
}
