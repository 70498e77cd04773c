//! The kernel settings that keep accounts other than root from using user namespaces.

use std::path::Path;

/// A setting that restricts user namespaces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Restriction {
    name: &'static str,
    value: &'static str,
    /// How to lift the restriction.
    pub fix: &'static str,
}

/// A profile does not help against the first two, so they are reported first.
static RESTRICTIONS: [Restriction; 3] = [
    Restriction { name: "user.max_user_namespaces", value: "0", fix: "set the sysctl user.max_user_namespaces=16384" },
    Restriction {
        name: "kernel.unprivileged_userns_clone",
        value: "0",
        fix: "set the sysctl kernel.unprivileged_userns_clone=1",
    },
    Restriction {
        name: "kernel.apparmor_restrict_unprivileged_userns",
        value: "1",
        fix: "give this executable an AppArmor profile with the rule `userns,`, as \
              `socialweb-computer service install` and the Debian package do",
    },
];

impl Restriction {
    /// Returns the restriction that is in force on this host.
    pub(crate) fn find() -> Option<&'static Self> {
        Self::find_in(Path::new("/proc/sys"))
    }

    fn find_in(sysctl_dir: &Path) -> Option<&'static Self> {
        RESTRICTIONS.iter().find(|restriction| {
            let value = std::fs::read_to_string(sysctl_dir.join(restriction.name.replace('.', "/")));
            value.is_ok_and(|value| value.trim() == restriction.value)
        })
    }
}

impl std::fmt::Display for Restriction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}={}", self.name, self.value)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn names_the_setting_that_is_in_force() {
        let dir = tempfile::tempdir().unwrap();
        let set = |name: &str, value: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, value).unwrap();
            Restriction::find_in(dir.path()).map(ToString::to_string)
        };
        assert_eq!(set("user/max_user_namespaces", "1000\n"), None);
        assert_eq!(set("kernel/apparmor_restrict_unprivileged_userns", "0\n"), None);
        let apparmor = set("kernel/apparmor_restrict_unprivileged_userns", "1\n");
        assert_eq!(apparmor.unwrap(), "kernel.apparmor_restrict_unprivileged_userns=1");
        assert_eq!(set("user/max_user_namespaces", "0\n").unwrap(), "user.max_user_namespaces=0");
    }
}
