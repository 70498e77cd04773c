//! The small commands, each with only the options that the tests use.

use super::Failure;
use crate::container::Process;
use crate::container::files::Entry;
use node_api::cloud_check;
use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn run(process: &Process, program: &str, arguments: &[&str]) -> Result<i32, Failure> {
    let files = &process.container.files;
    let read = |path: &str| files.get(&process.resolve(path));
    let has_option = arguments.iter().any(|argument| argument.starts_with('-'));
    match (program, arguments) {
        // Every write is durable when it returns.
        (":" | "true", _) | ("sync", []) => {}
        ("dd", ["if=/dev/null", output, "conv=notrunc,fsync"]) => {
            read(output.strip_prefix("of=").ok_or(Failure::Unsupported)?)?;
        }
        // DNS is not simulated, so the command takes no name here.
        (cloud_check::AGENT_IN_POD, [cloud_check::COMMAND, directory]) => {
            files.write(&process.resolve(&format!("{directory}/check")), Entry::file("written\n")).await?;
        }
        ("false", _) => return Ok(1),
        ("sleep", ["infinity"]) => std::future::pending().await,
        ("sleep", [seconds]) => {
            let duration = seconds.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            tokio::time::sleep(duration.ok_or(Failure::Unsupported)?).await;
        }
        ("echo", ["-n", words @ ..]) => process.stdout.write(words.join(" ")).await?,
        ("printf", [format]) if !format.contains('%') => process.stdout.write(unescape(format)?).await?,
        ("pidof", ["httpd"]) => return Ok(i32::from(Arc::strong_count(&process.container.httpd_processes) == 1)),
        ("[", ["-e", path, "]"]) | ("test", ["-e", path]) => return Ok(i32::from(read(path).is_err())),
        ("mkdir", ["-p", paths @ ..]) => {
            for path in paths {
                files.create_directories(&process.resolve(path)).await?;
            }
        }
        ("truncate", ["-s", size, path]) => {
            truncate(process, path, parse_size(size).ok_or(Failure::Unsupported)?).await?
        }
        _ if has_option => return Err(Failure::Unsupported),
        ("echo", words) => process.stdout.write(words.join(" ") + "\n").await?,
        ("hostname", []) => process.stdout.write(read("/etc/hostname")?.content()?).await?,
        ("seq", [last]) => {
            for number in 1..=last.parse::<u32>().map_err(|_| Failure::Unsupported)? {
                process.stdout.write(format!("{number}\n")).await?;
            }
        }
        ("cat", []) => {
            while let Some(chunk) = process.stdin.read().await {
                process.stdout.write(chunk).await?;
            }
        }
        ("cat", paths) => {
            for path in paths {
                process.stdout.write(read(path)?.content()?).await?;
            }
        }
        ("ls", [path]) if read(path)? == Entry::Directory => {
            for name in files.list(&process.resolve(path))? {
                process.stdout.write(name + "\n").await?;
            }
        }
        ("mkdir", [path]) if read(path).is_ok() => return Err(io::Error::from(io::ErrorKind::AlreadyExists).into()),
        ("mkdir", [path]) => files.create_directories(&process.resolve(path)).await?,
        ("touch", [path]) => files.append(&process.resolve(path), Default::default()).await?,
        ("rm", [path]) if read(path)? != Entry::Directory => files.remove(&process.resolve(path)).await?,
        ("mv", [from, to]) if read(from)? != Entry::Directory => {
            files.write(&process.resolve(to), read(from)?).await?;
            files.remove(&process.resolve(from)).await?;
        }
        _ => return Err(Failure::Unsupported),
    }
    Ok(0)
}

async fn truncate(process: &Process, path: &str, length: u64) -> io::Result<()> {
    let files = &process.container.files;
    let path = process.resolve(path);
    let mut data = match files.get(&path) {
        Ok(Entry::File { data, .. }) => data,
        _ => Default::default(),
    };
    data.truncate(usize::try_from(length).unwrap_or(usize::MAX));
    files.write(&path, Entry::File { data, length }).await
}

fn parse_size(size: &str) -> Option<u64> {
    let units = [("K", 10), ("M", 20), ("G", 30), ("", 0)];
    units.into_iter().find_map(|(unit, shift)| size.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(1 << shift))
}

fn unescape(format: &str) -> Result<String, Failure> {
    let text = format.replace("\\n", "\n").replace("\\r", "\r");
    if text.contains('\\') { Err(Failure::Unsupported) } else { Ok(text) }
}
