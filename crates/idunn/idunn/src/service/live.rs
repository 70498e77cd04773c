//! What a target does and waits for just now, in a small file that lives as long as the boot. `idunn status` shows it.

use idunn_promotion::State;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// What is told of a target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Now {
    /// The revision of the state that this is about; 0 if the state itself could not be read or changed.
    pub revision: u64,
    /// What is waited for.
    pub waiting: Vec<Waiting>,
    /// What could not be seen, so that nothing is decided about it.
    pub unseen: Vec<String>,
}

/// Something that is waited for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// What.
    pub what: String,
    /// The command that helps, if one does.
    pub command: Option<String>,
}

impl Now {
    /// What was told last, if it holds for this state.
    #[must_use]
    pub fn of(path: &Path, state: &State) -> Self {
        let told: Option<Self> = fs::read(path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        told.filter(|now| [0, state.revision].contains(&now.revision)).unwrap_or_default()
    }
}

/// The file of one target.
#[derive(Debug)]
pub(super) struct Live {
    path: PathBuf,
    last: Option<Now>,
    written: bool,
}

impl Live {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, last: None, written: false }
    }

    /// Tells what is different, and says whether anything is. Nothing depends on the file, so a failure is only logged.
    pub(super) fn tell(&mut self, state: Option<&State>, waiting: &[Waiting], unseen: &[String]) -> bool {
        let revision = state.map_or(0, |state| state.revision);
        let now = Now { revision, waiting: waiting.to_vec(), unseen: unseen.to_vec() };
        let is_news = self.last.as_ref() != Some(&now);
        if is_news || !self.written {
            let result = self.write(&now);
            self.written = result.is_ok();
            if let Some(error) = result.err().filter(|_| is_news) {
                tracing::warn!("cannot write {}: {error}", self.path.display());
            }
        }
        self.last = Some(now);
        is_news
    }

    fn write(&self, now: &Now) -> io::Result<()> {
        let staged = self.path.with_extension("new");
        fs::write(&staged, serde_json::to_vec(now)?)?;
        fs::rename(staged, &self.path)
    }
}
