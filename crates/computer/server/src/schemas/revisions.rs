//! A directory of APIResourceSchema files and its append-only revision lock.
//!
//! The spec of an APIResourceSchema is immutable, so every change needs a new name:
//! `<version>-<revision>.<plural>.<group>`. The lock has one line per name, with the SHA-256 of the spec.

use anyhow::{Context, Result, ensure};
use apimachinery::parse::yaml;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

const LOCK_FILE: &str = "revisions.lock";
const RESTORE_HINT: &str = "Locked revisions never change: restore the directory with git, and edit the Rust type";

/// A directory whose files match its lock.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// The digest of each locked schema, by name.
    digests: BTreeMap<String, String>,
}

impl Directory {
    /// Reads the lock. Fails if a locked file is missing or has changed, or if a file is not locked.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let lock_file = path.join(LOCK_FILE);
        let lock = fs::read_to_string(&lock_file).with_context(|| format!("cannot read {}", lock_file.display()))?;
        let mut digests = BTreeMap::new();
        for line in lock.lines() {
            let (name, locked) =
                line.split_once(' ').with_context(|| format!("invalid line in {LOCK_FILE}: {line}"))?;
            ensure!(digests.insert(name.to_owned(), locked.to_owned()).is_none(), "{LOCK_FILE} lists {name} twice");
            let found = read_manifest(&path.join(format!("{name}.yaml")))
                .with_context(|| format!("cannot read {name}.yaml. {RESTORE_HINT}"))?;
            let is_intact = digest(&found["spec"]) == locked && found == manifest(name, &found["spec"]);
            ensure!(is_intact, "{name}.yaml does not match {LOCK_FILE}. {RESTORE_HINT}");
        }
        for entry in fs::read_dir(path)? {
            if let Some(name) = entry?.file_name().to_string_lossy().strip_suffix(".yaml") {
                ensure!(digests.contains_key(name), "{name}.yaml is not in {LOCK_FILE}. {RESTORE_HINT}");
            }
        }
        Ok(Self { path: path.to_owned(), digests })
    }

    /// Whether the newest revision of the kind has this spec.
    pub(super) fn is_current(&self, spec: &Value) -> bool {
        self.digests.get(&schema_name(spec, self.newest_revision(spec))) == Some(&digest(spec))
    }

    /// Writes `spec` as the next revision of its kind, and locks it.
    pub(super) fn append(&mut self, spec: &Value) -> Result<()> {
        let (name, digest) = (schema_name(spec, self.newest_revision(spec) + 1), digest(spec));
        let mut file = fs::File::create_new(self.path.join(format!("{name}.yaml")))?;
        write!(file, "# Generated and locked. See README.md.\n{}", yaml::from_json(&manifest(&name, spec)))?;
        writeln!(fs::OpenOptions::new().append(true).open(self.path.join(LOCK_FILE))?, "{name} {digest}")?;
        self.digests.insert(name, digest);
        Ok(())
    }

    /// Revisions are consecutive and start at 1. Returns 0 for a new kind.
    fn newest_revision(&self, spec: &Value) -> usize {
        (1..).take_while(|revision| self.digests.contains_key(&schema_name(spec, *revision))).count()
    }
}

fn schema_name(spec: &Value, revision: usize) -> String {
    let text = |pointer: &str| spec.pointer(pointer).and_then(Value::as_str).unwrap();
    format!("{}-{revision}.{}.{}", text("/versions/0/name"), text("/names/plural"), text("/group"))
}

fn manifest(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "apis.kcp.io/v1alpha1", "kind": "APIResourceSchema", "metadata": {"name": name}, "spec": spec})
}

fn read_manifest(file: &Path) -> Result<Value> {
    Ok(serde_json::from_str(&yaml::to_json(&fs::read(file)?).map_err(anyhow::Error::msg)?)?)
}

/// Returns the SHA-256 of the spec as compact JSON with sorted keys.
fn digest(spec: &Value) -> String {
    let mut spec = spec.clone();
    spec.sort_all_objects();
    let digest = ring::digest::digest(&ring::digest::SHA256, spec.to_string().as_bytes());
    format!("sha256:{}", data_encoding::HEXLOWER.encode(digest.as_ref()))
}

mod tests {
    use super::*;

    const FIRST_FILE: &str = "v1-1.widgets.example.com.yaml";

    fn widget(description: &str) -> Value {
        let version = json!({"name": "v1", "schema": {"type": "object", "description": description}});
        json!({"group": "example.com", "names": {"plural": "widgets"}, "versions": [version]})
    }

    fn directory_with_first_revision() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(LOCK_FILE), "").unwrap();
        Directory::open(directory.path()).unwrap().append(&widget("first")).unwrap();
        directory
    }

    #[test]
    fn a_changed_spec_becomes_a_new_revision() {
        let temp_dir = directory_with_first_revision();
        let read = |name: &str| fs::read_to_string(temp_dir.path().join(name)).unwrap();
        let (first_file, first_lock) = (read(FIRST_FILE), read(LOCK_FILE));
        // Returning to an earlier spec is a change too.
        for description in ["second", "first"] {
            let mut directory = Directory::open(temp_dir.path()).unwrap();
            assert!(!directory.is_current(&widget(description)));
            directory.append(&widget(description)).unwrap();
            assert!(Directory::open(temp_dir.path()).unwrap().is_current(&widget(description)));
        }
        assert_eq!(read(FIRST_FILE), first_file);
        assert!(read(LOCK_FILE).starts_with(&first_lock));
        assert!(read("v1-2.widgets.example.com.yaml").contains("description: second"));
        assert!(read("v1-3.widgets.example.com.yaml").contains("description: first"));
    }

    #[test]
    fn files_must_match_the_lock() {
        for (file, old, new, expected) in [
            (FIRST_FILE, "description: first", "description: edited", "does not match revisions.lock"),
            (FIRST_FILE, "name: v1-1.", "name: v1-7.", "does not match revisions.lock"),
            (LOCK_FILE, "v1-1.", "v1-2.", "cannot read v1-2.widgets.example.com.yaml"),
            (LOCK_FILE, " ", "", "invalid line"),
        ] {
            let directory = directory_with_first_revision();
            let file = directory.path().join(file);
            fs::write(&file, fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
            let error = Directory::open(directory.path()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let directory = directory_with_first_revision();
        fs::write(directory.path().join(LOCK_FILE), "").unwrap();
        let error = Directory::open(directory.path()).unwrap_err().to_string();
        assert!(error.contains("is not in revisions.lock"), "{error}");
    }
}
