//! `idunn logs`: what the last build and the running service of a target said.

use super::arguments::Logs;
use super::{CommandError, Records, Result, name, say};
use crate::incarnation::target_of;
use idunn_promotion::State;
use idunn_runtime::{Digest, Name};
use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// Between looks when following.
const PAUSE: Duration = Duration::from_millis(250);

pub(super) fn logs(records: &Records, options: &Logs) -> Result<u8> {
    let target = name(&options.target)?;
    if records.control.target(&target)?.is_none() {
        // It may have been misspelt.
        records.bindings.of(&target)?;
    }
    let most = options.most << 10;
    let (mut build, mut service) = (Build::default(), Service::default());
    let mut words = if options.build { None } else { last_words(records, &target)? };
    let built = if options.service { None } else { newest(records, &target)?.map(|(built, _)| built) };
    let mut said = Vec::new();
    // What was said first comes first.
    if let Some((_, words)) = words.take_if(|(ended, _)| built.is_some_and(|built| *ended < built)) {
        said.extend(words);
    }
    loop {
        if !options.service {
            said.extend(build.news(records, &target, most)?);
        }
        said.extend(words.take().into_iter().flat_map(|(_, words)| words));
        if !options.build {
            said.extend(service.news(records, &target, most)?);
        }
        let text = String::from_utf8_lossy(&said);
        say(&if io::stdout().is_terminal() { tame(&text) } else { text.into_owned() })?;
        if !options.follow {
            if said.is_empty() {
                return Err(CommandError::Other(format!("{target} has said nothing yet")));
            }
            return Ok(0);
        }
        said.clear();
        std::thread::sleep(PAUSE);
    }
}

/// What others said, so that it cannot command a terminal: what would is shown as its picture.
fn tame(text: &str) -> String {
    let tame = |one: char| match one {
        '\n' | '\t' => one,
        '\0'..='\x1f' => char::from_u32(0x2400 + u32::from(one)).unwrap_or(' '),
        _ if one.is_control() => char::REPLACEMENT_CHARACTER,
        _ => one,
    };
    text.chars().map(tame).collect()
}

/// The output of the most recently exited processes, and when it was saved.
fn last_words(records: &Records, target: &Name) -> Result<Option<(SystemTime, Vec<u8>)>> {
    let path = records.paths.last_words(target);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        words => Ok(Some((path.metadata()?.modified()?, words?))),
    }
}

/// The log of a build, as far as it was printed.
#[derive(Default)]
struct Build {
    path: PathBuf,
    printed: u64,
}

impl Build {
    fn news(&mut self, records: &Records, target: &Name, most: usize) -> Result<Vec<u8>> {
        let Some((_, path)) = newest(records, target)? else { return Ok(Vec::new()) };
        let mut log = File::open(&path)?;
        let length = log.metadata()?.len();
        let mut text = Vec::new();
        if path != self.path {
            text.extend(heading(&format!("build {}", path.file_stem().unwrap_or_default().to_string_lossy())));
            self.printed = length.saturating_sub(most as u64);
            self.path = path;
        }
        log.seek(SeekFrom::Start(self.printed.min(length)))?;
        let count = log.take(length.saturating_sub(self.printed)).read_to_end(&mut text)?;
        self.printed += count as u64;
        Ok(text)
    }
}

/// The log of the last build, and when that was written to.
fn newest(records: &Records, target: &Name) -> Result<Option<(SystemTime, PathBuf)>> {
    let entries = match fs::read_dir(records.paths.build_logs()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let id = path.file_stem().and_then(|stem| stem.to_str()?.parse::<Name>().ok());
        if id.and_then(|id| target_of(&id)).as_ref() == Some(target) {
            found.push((path.metadata()?.modified()?, path));
        }
    }
    Ok(found.into_iter().max())
}

/// The output of a service, as far as it was printed.
#[derive(Default)]
struct Service {
    instance: Option<Digest>,
    last: Vec<u8>,
}

impl Service {
    fn news(&mut self, records: &Records, target: &Name, most: usize) -> Result<Vec<u8>> {
        let Some(state) = records.control.target(target)? else { return Ok(Vec::new()) };
        // One that is just being started or removed has said nothing.
        let found = processes(&state).find_map(|instance| {
            let bundle = idunn_runtime::Bundle::read(&records.paths.instance(target, &instance)).ok()?;
            Some((instance, bundle))
        });
        let Some((instance, bundle)) = found else { return Ok(Vec::new()) };
        let built = records.built.get(target, &bundle.expected.release)?;
        let driver = records.drivers.workload(built.plan.binding());
        let tail = driver.and_then(|driver| driver.logs(&instance, most));
        let tail = tail.map_err(|error| CommandError::Other(runtime::error_chain(&error)))?;
        let mut text = Vec::new();
        if self.instance != Some(instance) && !tail.is_empty() {
            text.extend(heading(&format!("process {instance}")));
            (self.instance, self.last) = (Some(instance), Vec::new());
        }
        text.extend(&tail[overlap(&self.last, &tail)..]);
        self.last = tail;
        Ok(text)
    }
}

/// The processes whose words matter, the newest first.
fn processes(state: &State) -> impl Iterator<Item = Digest> {
    let started = state.transactions().filter(|tx| tx.slot.is_some()).map(|tx| tx.instance);
    started.chain(state.admitted.map(|admitted| admitted.member.instance))
}

/// How much of `new` was at the end of `old` already.
fn overlap(old: &[u8], new: &[u8]) -> usize {
    (0..old.len()).map(|start| &old[start..]).find(|rest| new.starts_with(rest)).map_or(0, <[u8]>::len)
}

fn heading(text: &str) -> Vec<u8> {
    format!("--- {text}\n").into_bytes()
}

#[cfg(test)]
mod tests {
    //! What is new at the end of a log of which only the end is read, and what a terminal is shown of it.

    use super::{overlap, tame};

    #[test]
    fn what_would_command_a_terminal_is_shown_instead() {
        assert_eq!(tame("\x1b[2Jgone\r\n\tü \u{9b}2J"), "␛[2Jgone␍\n\tü \u{fffd}2J");
    }

    #[test]
    fn only_what_is_new_is_printed() {
        for (old, new, expected) in [
            ("", "ab", 0),
            ("ab", "ab", 2),
            ("ab", "abc", 2),
            ("abab", "babc", 3),
            ("ab", "cd", 0),
            ("aab", "abaab", 2),
        ] {
            assert_eq!(overlap(old.as_bytes(), new.as_bytes()), expected, "{old} {new}");
        }
    }
}
