//! Tests of writing, rotating and reading container logs.

use std::path::Path;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;

use futures_util::StreamExt;
use tokio::sync::watch;

use super::format::{Filter, Formatter, parse_line};
use super::{LogOptions, LogStream, LogWriter, Stream, list_files, path, read};

const FOLLOW_INTERVAL: Duration = Duration::from_millis(5);

async fn read_to_string(mut stream: LogStream) -> String {
    let mut text = Vec::new();
    while let Some(chunk) = tokio::time::timeout(WAIT_TIMEOUT, stream.next()).await.expect("the log ends") {
        text.extend_from_slice(&chunk.unwrap());
    }
    String::from_utf8(text).unwrap()
}

async fn read_log(log: &Path, options: LogOptions) -> String {
    let (_sender, log_complete) = watch::channel(true);
    read_to_string(read(log, options, log_complete, FOLLOW_INTERVAL).await.unwrap()).await
}

fn write_log(directory: &Path, line_count: usize, max_bytes: u64) -> std::path::PathBuf {
    let log = path(directory, "default", "web", "1-2", "main", 3);
    let mut writer = LogWriter::open(&log, max_bytes, 3).unwrap();
    for line in 0..line_count {
        writer.write(Stream::Stdout, format!("line {line}\n").as_bytes()).unwrap();
    }
    log
}

#[test]
fn the_path_is_the_one_that_log_collectors_expect() {
    let log = path(Path::new("/var/log/pods"), "default", "web", "1-2", "main", 3);
    assert_eq!(log, Path::new("/var/log/pods/default_web_1-2/main/3.log"));
}

#[tokio::test]
async fn records_have_a_timestamp_and_stream_and_finish_flushes() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("0.log");
    let mut writer = LogWriter::open(&log, 1 << 20, 5).unwrap();
    writer.write(Stream::Stdout, b"one\ntw").unwrap();
    writer.write(Stream::Stderr, b"bad\n").unwrap();
    writer.write(Stream::Stdout, b"o\nend").unwrap();
    writer.finish().unwrap();
    let raw = std::fs::read_to_string(&log).unwrap();
    let lines: Vec<_> = raw.lines().map(|line| parse_line(line.as_bytes()).unwrap()).collect();
    let records: Vec<_> = lines.iter().map(|line| (line.stream, line.ends_line, line.text)).collect();
    let expected: [(Stream, bool, &[u8]); 4] = [
        (Stream::Stdout, true, b"one"),
        (Stream::Stderr, true, b"bad"),
        (Stream::Stdout, true, b"two"),
        (Stream::Stdout, false, b"end"),
    ];
    assert_eq!(records, expected);
    assert_eq!(read_log(&log, LogOptions::default()).await, "one\nbad\ntwo\nend");
    let stderr = LogOptions { stream: Some(Stream::Stderr), ..LogOptions::default() };
    assert_eq!(read_log(&log, stderr).await, "bad\n");
}

#[tokio::test]
async fn long_lines_are_split_and_rejoined() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("0.log");
    let long_line = "x".repeat(40_000);
    let mut writer = LogWriter::open(&log, 1 << 20, 5).unwrap();
    writer.write(Stream::Stdout, format!("{long_line}\nshort\n").as_bytes()).unwrap();
    let raw = std::fs::read_to_string(&log).unwrap();
    assert_eq!(raw.lines().filter(|line| line.contains(" stdout P ")).count(), 2);
    assert_eq!(read_log(&log, LogOptions::default()).await, format!("{long_line}\nshort\n"));
    // A joined line has a single timestamp.
    let with_timestamps = read_log(&log, LogOptions { timestamps: true, ..LogOptions::default() }).await;
    assert_eq!(with_timestamps.lines().count(), 2);
    for line in with_timestamps.lines() {
        assert!(line.split_once(' ').unwrap().0.parse::<jiff::Timestamp>().is_ok(), "{}", &line[..40]);
    }
}

#[tokio::test]
async fn files_are_rotated_and_read_as_one() {
    let directory = tempfile::tempdir().unwrap();
    let log = write_log(directory.path(), 100, 1000);
    let sizes: Vec<_> = list_files(&log).unwrap().iter().map(|file| file.metadata().unwrap().len()).collect();
    assert_eq!(sizes.len(), 3);
    assert!(sizes.iter().all(|size| *size <= 1000), "{sizes:?}");
    let text = read_log(&log, LogOptions::default()).await;
    assert!(text.ends_with("line 98\nline 99\n"));
    // The oldest lines are deleted, and the rest are contiguous.
    let first_line: usize = text.lines().next().unwrap()["line ".len()..].parse().unwrap();
    let expected: String = (first_line..100).map(|line| format!("line {line}\n")).collect();
    assert_eq!(text, expected);
    assert!(first_line > 0);
}

#[tokio::test]
async fn tail_spans_rotated_files() {
    let directory = tempfile::tempdir().unwrap();
    let log = write_log(directory.path(), 100, 1000);
    for (tail_lines, first_line) in [(1, 99), (20, 80), (35, 65)] {
        let options = LogOptions { tail_lines: Some(tail_lines), ..LogOptions::default() };
        let expected: String = (first_line..100).map(|line| format!("line {line}\n")).collect();
        assert_eq!(read_log(&log, options).await, expected);
    }
    assert_eq!(read_log(&log, LogOptions { tail_lines: Some(0), ..LogOptions::default() }).await, "");
    let everything = read_log(&log, LogOptions { tail_lines: Some(1000), ..LogOptions::default() }).await;
    assert_eq!(everything, read_log(&log, LogOptions::default()).await);
}

#[tokio::test]
async fn limit_bytes_and_since_filter_the_output() {
    let directory = tempfile::tempdir().unwrap();
    let log = write_log(directory.path(), 3, 1 << 20);
    assert_eq!(read_log(&log, LogOptions { limit_bytes: Some(9), ..LogOptions::default() }).await, "line 0\nli");
    let hour = jiff::SignedDuration::from_hours(1);
    let later = LogOptions { since: Some(jiff::Timestamp::now() + hour), ..LogOptions::default() };
    assert_eq!(read_log(&log, later).await, "");
    let earlier = LogOptions { since: Some(jiff::Timestamp::now() - hour), ..LogOptions::default() };
    assert_eq!(read_log(&log, earlier).await, "line 0\nline 1\nline 2\n");
}

#[tokio::test]
async fn follow_continues_across_rotations_until_exit() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("0.log");
    let mut writer = LogWriter::open(&log, 400, 100).unwrap();
    let (sender, log_complete) = watch::channel(false);
    writer.write(Stream::Stdout, b"line 0\n").unwrap();
    let mut stream =
        read(&log, LogOptions { follow: true, ..LogOptions::default() }, log_complete, FOLLOW_INTERVAL).await.unwrap();
    let first_line = tokio::time::timeout(WAIT_TIMEOUT, stream.next()).await.unwrap().unwrap().unwrap();
    assert_eq!(&first_line[..], b"line 0\n");
    for line in 1..200 {
        writer.write(Stream::Stdout, format!("line {line}\n").as_bytes()).unwrap();
        if line % 50 == 0 {
            tokio::task::yield_now().await;
        }
    }
    sender.send_replace(true);
    let expected: String = (1..200).map(|line| format!("line {line}\n")).collect();
    assert_eq!(read_to_string(stream).await, expected);
}

#[tokio::test]
async fn following_with_a_limit_ends_at_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let log = write_log(directory.path(), 3, 1 << 20);
    let (_sender, log_complete) = watch::channel(false);
    let options = LogOptions { follow: true, limit_bytes: Some(6), ..LogOptions::default() };
    assert_eq!(read_to_string(read(&log, options, log_complete, FOLLOW_INTERVAL).await.unwrap()).await, "line 0");
}

#[tokio::test]
async fn a_log_that_does_not_exist_is_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let (_sender, log_complete) = watch::channel(true);
    let missing = read(&directory.path().join("0.log"), LogOptions::default(), log_complete, FOLLOW_INTERVAL).await;
    assert_eq!(missing.err().map(|error| error.kind()), Some(std::io::ErrorKind::NotFound));
}

#[test]
fn malformed_lines_are_skipped() {
    let mut formatter = Formatter::new(Filter::default());
    let mut out = Vec::new();
    formatter.feed(b"garbage\n2026-01-01T00:00:00Z stdout F good\n2026-01-01T00:00:00Z nowhere F bad\n", &mut out);
    formatter.feed(&vec![b'x'; 1 << 20], &mut out);
    formatter.feed(b"\n2026-01-01T00:00:00Z stdout F \n", &mut out);
    assert_eq!(out, b"good\n\n");
}

#[tokio::test]
async fn tail_excludes_lines_that_are_written_during_the_request() {
    let directory = tempfile::tempdir().unwrap();
    let log = write_log(directory.path(), 3, 1 << 20);
    let (_sender, log_complete) = watch::channel(false);
    let options = LogOptions { tail_lines: Some(1), ..LogOptions::default() };
    let stream = read(&log, options, log_complete, FOLLOW_INTERVAL).await.unwrap();
    LogWriter::open(&log, 1 << 20, 3).unwrap().write(Stream::Stdout, b"later\n").unwrap();
    assert_eq!(read_to_string(stream).await, "line 2\n");
}

#[test]
fn a_rotated_file_has_the_name_that_the_kubelet_gives_it() {
    let directory = tempfile::tempdir().unwrap();
    let files = list_files(&write_log(directory.path(), 2, 50)).unwrap();
    let [rotated, _current] = files.as_slice() else { panic!("expected one rotation: {files:?}") };
    let name = rotated.file_name().unwrap().to_str().unwrap();
    assert!(jiff::civil::DateTime::strptime("3.log.%Y%m%d-%H%M%S", name).is_ok(), "{name}");
}
