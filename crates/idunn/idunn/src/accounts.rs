//! The users and groups of this host, as its files name them.

use std::fs;
use std::io;
use std::path::Path;

/// User and primary group of an account.
///
/// # Errors
/// When the accounts cannot be read.
pub fn user(name: &str) -> io::Result<Option<(u32, u32)>> {
    Ok(entry(Path::new("/etc/passwd"), name)?.and_then(|line| Some((id(&line)?, number(&line, 3)?))))
}

/// A group.
///
/// # Errors
/// When the groups cannot be read.
pub fn group(name: &str) -> io::Result<Option<u32>> {
    Ok(entry(Path::new("/etc/group"), name)?.and_then(|line| id(&line)))
}

/// The login of a user, or its number if it has none.
#[must_use]
pub fn login(uid: u32) -> String {
    let accounts = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = accounts.lines().find(|line| id(line) == Some(uid));
    line.and_then(|line| line.split(':').next()).map_or_else(|| uid.to_string(), str::to_owned)
}

/// Whoever is at the keyboard, also behind `sudo`.
#[must_use]
pub fn caller() -> String {
    let sudo = std::env::var("SUDO_USER").ok().filter(|user| !user.is_empty());
    sudo.unwrap_or_else(|| login(rustix::process::geteuid().as_raw()))
}

/// The users that have accounts.
pub(crate) fn users() -> io::Result<Vec<u32>> {
    Ok(fs::read_to_string("/etc/passwd")?.lines().filter_map(id).collect())
}

fn entry(path: &Path, name: &str) -> io::Result<Option<String>> {
    let text = fs::read_to_string(path)?;
    Ok(text.lines().find(|line| line.split(':').next() == Some(name)).map(str::to_owned))
}

fn id(line: &str) -> Option<u32> {
    number(line, 2)
}

fn number(line: &str, index: usize) -> Option<u32> {
    line.split(':').nth(index)?.parse().ok()
}

#[cfg(test)]
mod tests {
    //! Accounts that every host has.
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn accounts_of_this_host_are_known() {
        assert_eq!(user("root").unwrap(), Some((0, 0)));
        assert_eq!(group("root").unwrap(), Some(0));
        assert_eq!(user("nobody-has-this-name").unwrap(), None);
        assert_eq!((login(0).as_str(), login(4_000_000_000).as_str()), ("root", "4000000000"));
        assert!(users().unwrap().contains(&0));
    }
}
