//! Incidents, open and closed, and whether whoever has to know of them was told.

use super::StoreError;
use cultcache::{CommitError, File, Record};
use idunn_promotion::{Condition, Incident, State};
use idunn_runtime::Name;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// An incident as it is remembered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Case {
    /// Whose it is.
    pub target: Name,
    /// What is wrong, and since when.
    pub incident: Incident,
    /// When it was over, in milliseconds since 1970.
    pub closed_at: Option<u64>,
    /// Whether somebody was told of it as it is now.
    pub told: bool,
}

impl Record for Case {
    const TYPE: &'static str = "idunn.incident";
    const SCHEMA: &'static str = "idunn.incident.v1";
}

impl Case {
    fn key(&self) -> String {
        let condition = match &self.incident.condition {
            Condition::ContinuityExhausted => "continuity-exhausted",
            Condition::OperatorRequired(transaction) => transaction.as_str(),
            Condition::Unresponsive => "unresponsive",
        };
        format!("{:020}.{}.{condition}", self.incident.opened.unix_millis, self.target)
    }

    /// What is wrong, in a sentence.
    #[must_use]
    pub fn text(&self) -> String {
        let target = &self.target;
        match &self.incident.condition {
            Condition::ContinuityExhausted => {
                format!("{target} ends again and again and is restarted each time; `idunn logs {target}` may tell why")
            }
            Condition::OperatorRequired(transaction) => {
                format!("{transaction} does not get on by itself; `idunn status {target}` says what it waits for")
            }
            Condition::Unresponsive => format!(
                "{target} ran, but did not answer or said that it had failed, and was restarted; `idunn logs {target}` may \
                 tell why"
            ),
        }
    }
}

/// The file `incidents.cc`.
#[derive(Debug)]
pub struct Incidents {
    file: File,
    most: usize,
}

impl Incidents {
    /// The file in Idunn's state directory, which keeps `most` closed incidents. Nothing is opened.
    #[must_use]
    pub fn new(state: &Path, most: usize) -> Self {
        Self { file: File::new(state.join("incidents.cc"), cultcache::Options::default()), most }
    }

    /// Those that are remembered, the oldest first.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn list(&self) -> Result<Vec<Case>, StoreError> {
        Ok(self.file.read()?.list::<Case>().records.into_values().collect())
    }

    /// Takes over what the states say: new incidents are opened, those that are gone are closed.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn update<'a>(&self, states: impl Iterator<Item = &'a State> + Clone, now: u64) -> Result<(), StoreError> {
        let known = self.list()?;
        let same =
            |case: &Case, target: &Name, incident: &Incident| case.target == *target && case.incident == *incident;
        let mut changed = Vec::new();
        for state in states.clone() {
            for incident in &state.incidents {
                if !known.iter().any(|case| same(case, &state.target, incident)) {
                    let (target, incident) = (state.target.clone(), incident.clone());
                    changed.push(Case { target, incident, closed_at: None, told: false });
                }
            }
        }
        for case in known.iter().filter(|case| case.closed_at.is_none()) {
            // Of a target whose state cannot be read, nothing is known.
            let Some(state) = states.clone().find(|state| state.target == case.target) else { continue };
            if !state.incidents.contains(&case.incident) {
                changed.push(Case { closed_at: Some(now), told: false, ..case.clone() });
            }
        }
        self.put(&changed)
    }

    /// Remembers that somebody was told of a case as it is.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn told(&self, case: &Case) -> Result<(), StoreError> {
        self.put(&[Case { told: true, ..case.clone() }])
    }

    fn put(&self, cases: &[Case]) -> Result<(), StoreError> {
        if cases.is_empty() {
            return Ok(());
        }
        loop {
            let snapshot = self.file.read()?;
            let known = snapshot.list::<Case>().records;
            let mut change = snapshot.change();
            let closed = known.iter().filter(|(_, case)| case.closed_at.is_some() && case.told);
            for (oldest, _) in closed.take((known.len() + cases.len()).saturating_sub(self.most)) {
                change.remove::<Case>(oldest)?;
            }
            for case in cases {
                change.put(&case.key(), case)?;
            }
            match self.file.commit(change) {
                Err(CommitError::Conflict(_)) => {}
                result => return Ok(result.map(drop)?),
            }
        }
    }
}
