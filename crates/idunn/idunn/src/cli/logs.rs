//! `idunn logs`: prints the logs of a target's last build and of its service.
//!
//! A target is a deployed service or site, and an instance is one start of its process. There are three sources: the
//! build log, the saved output of exited instances, and the output of the replaced and the newest instance, which is
//! read from the driver that runs them (systemd or Idunn's own).

use super::arguments::Logs;
use super::{CommandError, Context, Result, parse_name, print};
use crate::release::instance::target_of;
use crate::store::exit_log;
use idunn_promotion::TargetState;
use idunn_runtime::{Digest, Name};
use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// The start of the Unicode block with a visible symbol for each ASCII control character.
const CONTROL_PICTURES_START: u32 = 0x2400;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) fn print_logs(ctx: &Context, options: &Logs) -> Result<u8> {
    let target = parse_name(&options.target)?;
    if ctx.state_store.target(&target)?.is_none() {
        // Look up the target's configuration file (binding) only to get an error if the target's name is misspelt.
        ctx.bindings.of(&target)?;
    }
    let max_kibibytes = options.most;
    let max_bytes = max_kibibytes << 10;
    let (mut build_cursor, mut service_cursor) = (BuildCursor::default(), ServiceCursor::default());
    // The daemon saves an instance's output before it removes the instance, so reading in this order misses nothing.
    let mut replaced = if options.build { None } else { read_replaced_instance(ctx, &target, max_bytes)? };
    let mut exit_output = if options.build { None } else { read_exit_log(ctx, &target)? };
    if let Some((instance, _)) = &replaced
        && let Some((_, saved)) = &exit_output
        && exit_log::find(&String::from_utf8_lossy(saved), instance).is_some()
    {
        replaced = None;
    }
    let built_at = if options.service { None } else { latest_build_log(ctx, &target)?.map(|(built_at, _)| built_at) };
    let mut output = Vec::new();
    // Print the logs in chronological order.
    if let Some((_, exit_output)) =
        exit_output.take_if(|(exited_at, _)| built_at.is_some_and(|built_at| *exited_at < built_at))
    {
        output.extend(exit_output);
    }
    loop {
        if !options.service {
            output.extend(build_cursor.read_new(ctx, &target, max_bytes)?);
        }
        output.extend(exit_output.take().into_iter().flat_map(|(_, exit_output)| exit_output));
        if let Some((instance, tail)) = replaced.take() {
            output.extend(heading(&format!("process {instance}, replaced")));
            output.extend(tail.trim_ascii_end());
            output.push(b'\n');
        }
        if !options.build {
            output.extend(service_cursor.read_new(ctx, &target, max_bytes)?);
        }
        let text = String::from_utf8_lossy(&output);
        print(&if io::stdout().is_terminal() { escape_controls(&text) } else { text.into_owned() })?;
        if !options.follow {
            if output.is_empty() {
                return Err(CommandError::Other(format!("{target} has no logs yet")));
            }
            return Ok(0);
        }
        output.clear();
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Replaces control characters with visible symbols, so that a log cannot inject terminal escape sequences.
pub(super) fn escape_controls(text: &str) -> String {
    let escape = |character: char| match character {
        '\n' | '\t' => character,
        '\0'..='\x1f' => char::from_u32(CONTROL_PICTURES_START + u32::from(character)).unwrap_or(' '),
        _ if character.is_control() => char::REPLACEMENT_CHARACTER,
        _ => character,
    };
    text.chars().map(escape).collect()
}

/// The output of the most recently exited processes, and when it was saved.
fn read_exit_log(ctx: &Context, target: &Name) -> Result<Option<(SystemTime, Vec<u8>)>> {
    let path = ctx.paths.exit_log(target);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        exit_output => Ok(Some((path.metadata()?.modified()?, exit_output?))),
    }
}

/// The read position in a build log.
#[derive(Default)]
struct BuildCursor {
    path: PathBuf,
    offset: u64,
}

impl BuildCursor {
    fn read_new(&mut self, ctx: &Context, target: &Name, max_bytes: usize) -> Result<Vec<u8>> {
        let Some((_, path)) = latest_build_log(ctx, target)? else { return Ok(Vec::new()) };
        let mut log = File::open(&path)?;
        let length = log.metadata()?.len();
        let mut text = Vec::new();
        if path != self.path {
            text.extend(heading(&format!("build {}", path.file_stem().unwrap_or_default().to_string_lossy())));
            self.offset = length.saturating_sub(max_bytes as u64);
            self.path = path;
        }
        log.seek(SeekFrom::Start(self.offset.min(length)))?;
        let count = log.take(length.saturating_sub(self.offset)).read_to_end(&mut text)?;
        self.offset += count as u64;
        Ok(text)
    }
}

/// Returns the modification time and path of the latest build log.
fn latest_build_log(ctx: &Context, target: &Name) -> Result<Option<(SystemTime, PathBuf)>> {
    let entries = match fs::read_dir(ctx.paths.build_logs()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let mut logs = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let id = path.file_stem().and_then(|stem| stem.to_str()?.parse::<Name>().ok());
        if id.and_then(|id| target_of(&id)).as_ref() == Some(target) {
            logs.push((path.metadata()?.modified()?, path));
        }
    }
    Ok(logs.into_iter().max())
}

/// The read position in a service's output.
#[derive(Default)]
struct ServiceCursor {
    instance: Option<Digest>,
    previous_tail: Vec<u8>,
}

impl ServiceCursor {
    fn read_new(&mut self, ctx: &Context, target: &Name, max_bytes: usize) -> Result<Vec<u8>> {
        let Some(state) = ctx.state_store.target(target)? else { return Ok(Vec::new()) };
        let newest =
            current_instances(&state).find_map(|instance| read_instance(ctx, target, instance, max_bytes).transpose());
        let Some((instance, tail)) = newest.transpose()? else { return Ok(Vec::new()) };
        let mut text = Vec::new();
        if self.instance != Some(instance) && !tail.is_empty() {
            text.extend(heading(&format!("process {instance}")));
            (self.instance, self.previous_tail) = (Some(instance), Vec::new());
        }
        text.extend(&tail[overlap_len(&self.previous_tail, &tail)..]);
        self.previous_tail = tail;
        Ok(text)
    }
}

/// Returns an instance with the end of its output, or `None` while it is being started or removed.
fn read_instance(
    ctx: &Context,
    target: &Name,
    instance: Digest,
    max_bytes: usize,
) -> Result<Option<(Digest, Vec<u8>)>> {
    // An instance's identity files name its release.
    let Ok(bundle) = idunn_runtime::IdentityBundle::read(&ctx.paths.instance(target, &instance)) else {
        return Ok(None);
    };
    let built = ctx.release_store.get(target, &bundle.spec.release)?;
    let driver = ctx.drivers.workload(built.plan.binding());
    let tail = driver.and_then(|driver| driver.logs(&instance, max_bytes));
    let tail = tail.map_err(|error| CommandError::Other(runtime::error_chain(&error)))?;
    Ok(Some((instance, tail)))
}

/// Returns the instance that a deployment has replaced and that is still draining, if it has output.
fn read_replaced_instance(ctx: &Context, target: &Name, max_bytes: usize) -> Result<Option<(Digest, Vec<u8>)>> {
    let Some(state) = ctx.state_store.target(target)? else { return Ok(None) };
    let Some(draining) = state.draining() else { return Ok(None) };
    // During `idunn down`, the current instance drains.
    if current_instances(&state).any(|instance| instance == draining.instance) {
        return Ok(None);
    }
    Ok(read_instance(ctx, target, draining.instance, max_bytes)?.filter(|(_, tail)| !tail.is_empty()))
}

/// Returns the target's current instances, newest first.
fn current_instances(state: &TargetState) -> impl Iterator<Item = Digest> {
    // A deployment or restart (a transaction) can have a process only once it has been assigned a port.
    let started = state.transactions().filter(|tx| tx.port_index.is_some()).map(|tx| tx.instance);
    started.chain(state.current.map(|current| current.backend.instance))
}

/// Returns the length of the longest suffix of `old` that is a prefix of `new`.
fn overlap_len(old: &[u8], new: &[u8]) -> usize {
    (0..old.len()).map(|start| &old[start..]).find(|rest| new.starts_with(rest)).map_or(0, <[u8]>::len)
}

fn heading(text: &str) -> Vec<u8> {
    format!("--- {text}\n").into_bytes()
}

#[cfg(test)]
mod tests {

    use super::{escape_controls, overlap_len};

    #[test]
    fn escapes_control_characters() {
        assert_eq!(escape_controls("\x1b[2Jgone\r\n\tü \u{9b}2J"), "␛[2Jgone␍\n\tü \u{fffd}2J");
    }

    #[test]
    fn finds_the_overlap_of_two_log_tails() {
        for (old, new, expected) in [
            ("", "ab", 0),
            ("ab", "ab", 2),
            ("ab", "abc", 2),
            ("abab", "babc", 3),
            ("ab", "cd", 0),
            ("aab", "abaab", 2),
        ] {
            assert_eq!(overlap_len(old.as_bytes(), new.as_bytes()), expected, "{old} {new}");
        }
    }
}
