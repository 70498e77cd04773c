//! Records which server has replaced which, so that no clock decides between them.
//!
//! ```text
//! servers/SERVER.GENERATION.PREDECESSOR.TIME   SERVER was restored from PREDECESSOR at TIME, in Unix milliseconds
//! servers/SERVER.GENERATION                    The operator has promoted SERVER
//! ```
//!
//! | Term | Meaning |
//! | --- | --- |
//! | lineage | The servers that restores connect. A server that no record names is a lineage of its own |
//! | current server | The server of a lineage's record with the highest generation. The others are *replaced* |
//! | ancestry | The backups and moments of a server, and those that each predecessor wrote before the next restore |
//!
//! A new record has a higher generation than all that its writer has listed, and the server's ID breaks a tie. All
//! readers of the same records therefore agree on the current server, without a conditional write. No record is changed
//! or deleted. Releases without lineages ignore the directory.
//!
//! The exception is a restored server whose lineage has gained a record since the restore. It writes the generation 0,
//! so a forgotten host that starts late does not replace the server that is in use. A restore from a file does not read
//! the records, so its server writes the generation 0 unless its predecessor is still the current server.

use super::manifest::{Backup, BackupInfo, server_of};
use super::{Session, is_hex};
use crate::{Error, Result};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const SERVERS: &str = "servers";
const SERVER_ID_LENGTH: usize = 8;

/// The server from whose backup another one was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Predecessor {
    /// Its ID.
    pub server: String,
    /// The time of the restore. It is later than the restored backup or moment.
    pub restored_at: Timestamp,
    /// The highest generation of its lineage at the restore. A backup in a file and the repository's records lack it.
    #[serde(default)]
    pub known_generation: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    server: String,
    generation: u32,
    predecessor: Option<Predecessor>,
}

impl Record {
    fn parse(name: &str) -> Option<Self> {
        let server_id = |text: &str| is_hex(text, SERVER_ID_LENGTH).then(|| text.to_owned());
        let (server, generation, predecessor) = match Vec::from_iter(name.split('.'))[..] {
            [server, generation] => (server, generation, None),
            [server, generation, predecessor, time] => {
                let restored_at = Timestamp::from_millisecond(time.parse().ok()?).ok()?;
                (
                    server,
                    generation,
                    Some(Predecessor { server: server_id(predecessor)?, restored_at, known_generation: None }),
                )
            }
            _ => return None,
        };
        Some(Self { server: server_id(server)?, generation: generation.parse().ok()?, predecessor })
    }

    fn name(&self) -> String {
        let Self { server, generation, predecessor } = self;
        match predecessor {
            Some(Predecessor { server: predecessor, restored_at, .. }) => {
                format!("{server}.{generation}.{predecessor}.{}", restored_at.as_millisecond())
            }
            None => format!("{server}.{generation}"),
        }
    }
}

/// The records of all lineages in a repository.
pub(super) struct Lineages(Vec<Record>);

impl Lineages {
    /// Returns the servers in the lineage of `server`.
    fn members<'a>(&'a self, server: &'a str) -> BTreeSet<&'a str> {
        let mut members = BTreeSet::from([server]);
        loop {
            let count = members.len();
            for record in &self.0 {
                let Some(predecessor) = &record.predecessor else { continue };
                let pair = [record.server.as_str(), predecessor.server.as_str()];
                if pair.iter().any(|server| members.contains(server)) {
                    members.extend(pair);
                }
            }
            if members.len() == count {
                return members;
            }
        }
    }

    fn last_record(&self, server: &str) -> Option<&Record> {
        let members = self.members(server);
        let records = self.0.iter().filter(|record| members.contains(record.server.as_str()));
        records.max_by_key(|record| (record.generation, &record.server))
    }

    /// Returns the current server in the lineage of `server`.
    pub(super) fn current<'a>(&'a self, server: &'a str) -> &'a str {
        self.last_record(server).map_or(server, |record| &record.server)
    }

    /// Returns the highest generation in the lineage of `server`, or 0 if it has no record.
    pub(super) fn generation(&self, server: &str) -> u32 {
        self.last_record(server).map_or(0, |record| record.generation)
    }

    fn next_generation(&self, server: &str) -> u32 {
        self.generation(server).saturating_add(1)
    }

    pub(super) fn predecessor(&self, server: &str) -> Option<&Predecessor> {
        self.0.iter().filter(|record| record.server == server).find_map(|record| record.predecessor.as_ref())
    }

    /// Lists the servers that are not current.
    pub(super) fn replaced(&self) -> BTreeSet<String> {
        let mut servers = BTreeSet::new();
        for record in &self.0 {
            servers.insert(record.server.clone());
            servers.extend(record.predecessor.iter().map(|predecessor| predecessor.server.clone()));
        }
        servers.retain(|server| self.current(server) != server);
        servers
    }

    pub(super) fn ancestry(&self, server: &str) -> Ancestry {
        let mut spans = Vec::<Span>::new();
        let mut next = Some((server, None));
        while let Some((server, until)) = next {
            // Only a forged record can close a cycle.
            if spans.iter().any(|span| span.server == server) {
                break;
            }
            let predecessor = self.predecessor(server);
            let restored_at = predecessor.map(|predecessor| predecessor.restored_at);
            spans.push(Span { server: server.to_owned(), restored_at, until });
            next = predecessor.map(|predecessor| (predecessor.server.as_str(), restored_at));
        }
        Ancestry { spans, unrecorded: Vec::new() }
    }

    /// Whether the ancestry of a current server has what `server` wrote at `time`.
    pub(super) fn is_in_current_ancestry(&self, server: &str, time: Timestamp) -> bool {
        self.ancestry(self.current(server)).contains(server, time)
    }
}

/// The part of an ancestry that one server has written.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) server: String,
    pub(super) restored_at: Option<Timestamp>,
    /// The span has none of the server's later backups and moments.
    until: Option<Timestamp>,
}

impl Span {
    pub(super) fn contains(&self, server: &str, time: Timestamp) -> bool {
        self.server == server && self.until.is_none_or(|until| time <= until)
    }
}

/// The backups and moments that lead to the state of one server.
pub(super) struct Ancestry {
    /// The server, followed by its predecessors.
    pub(super) spans: Vec<Span>,
    /// The spans of other lineages that precede all of these. An earlier release has recorded no predecessor.
    unrecorded: Vec<Span>,
}

impl Ancestry {
    pub(super) fn contains(&self, server: &str, time: Timestamp) -> bool {
        self.spans.iter().chain(&self.unrecorded).any(|span| span.contains(server, time))
    }
}

impl BackupInfo {
    /// The ID of the server that has written the backup or the moment.
    pub fn server(&self) -> &str {
        self.moment.as_ref().map_or_else(|| server_of(&self.id), |moment| &moment.server)
    }
}

/// All methods block.
impl Session {
    pub(super) fn lineages(&self) -> Result<Lineages> {
        let objects = self.objects.wait(self.objects.list(SERVERS))?;
        Ok(Lineages(objects.iter().filter_map(|object| Record::parse(&object.name)).collect()))
    }

    /// Records the predecessor of `server` once, and returns the server that has replaced it.
    pub(super) fn check_lineage(&self, server: &str, predecessor: Option<Predecessor>) -> Result<Option<String>> {
        let mut lineages = self.lineages()?;
        let is_unknown = lineages.last_record(server).is_none();
        // The first backup creates the repository. Until then, this may be an empty mount point.
        if let Some(predecessor) = predecessor
            && is_unknown
            && self.objects.check_format()?
        {
            let highest = lineages.generation(&predecessor.server);
            let is_superseded = match predecessor.known_generation {
                Some(known) => known < highest,
                None => lineages.current(&predecessor.server) != predecessor.server,
            };
            let generation = if is_superseded { 0 } else { lineages.next_generation(&predecessor.server) };
            self.add_record(&Record { server: server.to_owned(), generation, predecessor: Some(predecessor) })?;
            lineages = self.lineages()?;
        }
        let current = lineages.current(server);
        Ok((current != server).then(|| current.to_owned()))
    }

    /// Makes `server` the current one, and returns the server that it replaces.
    pub(super) fn promote(&self, server: &str) -> Result<Option<String>> {
        let lineages = self.lineages()?;
        let current = lineages.current(server);
        if current == server {
            return Ok(None);
        }
        let generation = lineages.next_generation(server);
        self.add_record(&Record { server: server.to_owned(), generation, predecessor: None })?;
        Ok(Some(current.to_owned()))
    }

    fn add_record(&self, record: &Record) -> Result<()> {
        self.objects.wait(self.objects.put_marker(&format!("{SERVERS}/{}", record.name())))
    }

    /// Returns the ancestry from which a running server restores its clusters. `backups` has the oldest first.
    pub(super) fn own_ancestry(&self, server: &str, backups: &[Backup]) -> Result<Ancestry> {
        let lineages = self.lineages()?;
        let mut ancestry = lineages.ancestry(server);
        let mut first_time = None;
        let mut other_servers = BTreeSet::new();
        for backup in backups.iter().filter(|backup| backup.expired_at.is_none()) {
            let info = match self.read_manifest(backup) {
                Err(Error::MissingKey(_) | Error::DamagedBackup(_)) => continue,
                info => info?,
            };
            if ancestry.contains(info.server(), info.created_at) {
                first_time.get_or_insert(info.created_at);
            }
            other_servers.insert(lineages.current(info.server()).to_owned());
        }
        other_servers.remove(lineages.current(server));
        for mut span in other_servers.iter().flat_map(|other| lineages.ancestry(other).spans) {
            span.until = span.until.into_iter().chain(first_time).min();
            ancestry.unrecorded.push(span);
        }
        Ok(ancestry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "0000000a";
    const B: &str = "0000000b";
    const C: &str = "0000000c";

    fn lineages(names: &[String]) -> Lineages {
        let records: Vec<Record> = names.iter().map(|name| Record::parse(name).unwrap()).collect();
        assert_eq!(Vec::from_iter(records.iter().map(Record::name)), names);
        Lineages(records)
    }

    #[test]
    fn all_members_of_a_lineage_agree_on_its_current_server() {
        for (names, expected) in [
            (vec![], [A, B, C]),
            (vec![format!("{B}.1.{A}.10")], [B, B, C]),
            // The times and the order of the records do not count.
            (vec![format!("{A}.2.{B}.5"), format!("{B}.1.{C}.10")], [A; 3]),
            (vec![format!("{C}.1.{A}.10"), format!("{B}.2.{A}.5")], [B; 3]),
            // Two servers were restored at once.
            (vec![format!("{C}.1.{A}.10"), format!("{B}.1.{A}.10")], [C; 3]),
            (vec![format!("{B}.1.{A}.10"), format!("{A}.2")], [A, A, C]),
        ] {
            let lineages = lineages(&names);
            assert_eq!([A, B, C].map(|server| lineages.current(server)), expected, "{names:?}");
        }
    }

    #[test]
    fn an_ancestry_has_each_predecessor_up_to_the_next_restore() {
        let ancestry =
            lineages(&[format!("{B}.1.{A}.10"), format!("{C}.2.{B}.20"), format!("{A}.3.{C}.5")]).ancestry(C);
        let servers_at = |millisecond| {
            [A, B, C].map(|server| ancestry.contains(server, Timestamp::from_millisecond(millisecond).unwrap()))
        };
        assert_eq!([10, 11, 21].map(servers_at), [[true; 3], [false, true, true], [false, false, true]]);
    }
}
