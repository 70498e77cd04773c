//! Maintains the symlinks in `/var/log/containers`, and removes logs that are no longer needed. Every function blocks.

use super::{path, pod_directory};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The length at which the kubelet cuts the name of a link, so that it fits into a file name together with `.log`.
const MAX_LINK_STEM_BYTES: usize = 251;

/// Returns the directory of the symlinks, which is next to the log root.
pub(crate) fn link_directory(log_root: &Path) -> PathBuf {
    log_root.with_file_name("containers")
}

/// The logs of one Pod.
#[derive(Clone, Debug)]
pub(crate) struct PodLogs {
    pub(crate) log_root: PathBuf,
    pub(crate) namespace: String,
    pub(crate) pod: String,
    pub(crate) uid: String,
}

impl PodLogs {
    fn directory(&self) -> PathBuf {
        pod_directory(&self.log_root, &self.namespace, &self.pod, &self.uid)
    }

    /// Returns the log path of a container. `attempt` is the container's restart count.
    pub(crate) fn path(&self, container: &str, attempt: u32) -> PathBuf {
        path(&self.log_root, &self.namespace, &self.pod, &self.uid, container, attempt)
    }

    /// Links to a container's log under the name from which log collectors parse the Pod, the container and its ID.
    pub(crate) fn link(&self, container: &str, attempt: u32, container_id: &str) -> io::Result<()> {
        let stem = format!("{}_{}_{container}-{container_id}", self.pod, self.namespace);
        let stem = stem.get(..MAX_LINK_STEM_BYTES).unwrap_or(&stem);
        let directory = link_directory(&self.log_root);
        fs::create_dir_all(&directory)?;
        let link = directory.join(format!("{stem}.log"));
        // A name that has been cut is the same for all attempts.
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(self.path(container, attempt), link)
    }

    /// Removes the logs and links of a container, except those of `attempt` and of the attempt before it.
    pub(crate) fn remove_old_attempts(&self, container: &str, attempt: u32) {
        if attempt < 2 {
            return;
        }
        let directory = self.directory().join(container);
        let is_old = |file: &Path| {
            let file_attempt = file.file_name().and_then(|name| name.to_str()?.split('.').next()?.parse::<u32>().ok());
            file.parent() == Some(&directory) && file_attempt.is_some_and(|file_attempt| file_attempt < attempt - 1)
        };
        self.remove_links(is_old);
        for file in entries(&directory).filter(|file| is_old(file)) {
            let _ = fs::remove_file(file);
        }
    }

    /// Removes all logs and links.
    pub(crate) fn remove(&self) {
        let directory = self.directory();
        self.remove_links(|target| target.starts_with(&directory));
        let _ = os_linux::tree::remove(&directory);
    }

    fn remove_links(&self, matches_target: impl Fn(&Path) -> bool) {
        for link in entries(&link_directory(&self.log_root)) {
            if fs::read_link(&link).is_ok_and(|target| matches_target(&target)) {
                let _ = fs::remove_file(link);
            }
        }
    }
}

/// Lists a directory. A missing directory has no entries.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_names(directory: &Path) -> Vec<String> {
        let mut names: Vec<_> =
            entries(directory).map(|path| path.file_name().unwrap().display().to_string()).collect();
        names.sort();
        names
    }

    fn pod_logs(var_log: &Path, pod: &str) -> PodLogs {
        PodLogs { log_root: var_log.join("pods"), namespace: "shop".into(), pod: pod.into(), uid: "u".into() }
    }

    fn run_container(logs: &PodLogs, container: &str, attempt: u32) {
        let log = logs.path(container, attempt);
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        fs::write(format!("{}.20260101-000000", log.display()), "").unwrap();
        fs::write(log, attempt.to_string()).unwrap();
        logs.link(container, attempt, &format!("id{attempt}")).unwrap();
        logs.remove_old_attempts(container, attempt);
    }

    #[test]
    fn two_attempts_are_retained_until_the_pod_is_removed() {
        let var_log = tempfile::tempdir().unwrap();
        let (web, other) = (pod_logs(var_log.path(), "web"), pod_logs(var_log.path(), "other"));
        run_container(&other, "main", 0);
        run_container(&web, "proxy", 0);
        (0..=10).for_each(|attempt| run_container(&web, "main", attempt));
        let links = var_log.path().join("containers");
        assert_eq!(
            file_names(&links),
            ["other_shop_main-id0.log", "web_shop_main-id10.log", "web_shop_main-id9.log", "web_shop_proxy-id0.log"]
        );
        assert_eq!(fs::read_to_string(links.join("web_shop_main-id9.log")).unwrap(), "9");
        assert_eq!(
            file_names(&var_log.path().join("pods/shop_web_u/main")),
            ["10.log", "10.log.20260101-000000", "9.log", "9.log.20260101-000000"]
        );
        web.remove();
        assert_eq!(file_names(&links), ["other_shop_main-id0.log"]);
        assert_eq!(file_names(&var_log.path().join("pods")), ["shop_other_u"]);
    }

    #[test]
    fn a_long_link_name_is_cut_and_points_to_the_newest_attempt() {
        let var_log = tempfile::tempdir().unwrap();
        let logs = pod_logs(var_log.path(), &"p".repeat(245));
        (0..2).for_each(|attempt| run_container(&logs, "main", attempt));
        let link = var_log.path().join(format!("containers/{}_shop_.log", logs.pod));
        assert_eq!(fs::read_to_string(link).unwrap(), "1");
    }
}
