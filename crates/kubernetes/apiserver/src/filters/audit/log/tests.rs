//! Tests log rotation and queueing.

use super::*;

fn options(directory: &Path) -> Options {
    Options {
        max_bytes: 100,
        max_backups: 2,
        queue_bytes: 1000,
        // The timeout for queueing an event.
        patience: Duration::from_secs(60),
        ..Options::new("policy".into(), directory.join("audit.log"))
    }
}

#[tokio::test]
async fn rotates_full_files_and_deletes_the_oldest() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("audit-other.log"), "not ours").unwrap();
    let log = Log::open(&options(directory.path())).unwrap();
    for number in 0..20 {
        log.write(format!("{number:049}\n").into_bytes()).await;
        log.flush().await;
    }
    let read = |path: &Path| std::fs::read_to_string(path).unwrap();
    let mut files: Vec<PathBuf> = std::fs::read_dir(directory.path()).unwrap().map(|e| e.unwrap().path()).collect();
    files.sort();
    assert_eq!(files.len(), 4, "the file, two backups and an unrelated file: {files:?}");
    let numbers: Vec<usize> = [&files[0], &files[1], &directory.path().join("audit.log")]
        .into_iter()
        .flat_map(|path| read(path).lines().map(|line| line.parse().unwrap()).collect::<Vec<usize>>())
        .collect();
    assert_eq!(numbers, [14, 15, 16, 17, 18, 19]);
    drop(log);
    let log = Log::open(&options(directory.path())).unwrap();
    log.try_write(b"more\n".to_vec());
    log.flush().await;
    assert_eq!(read(&directory.path().join("audit.log")), "more\n", "the full file should be rotated");
}

#[tokio::test]
async fn a_line_longer_than_the_queue_is_written_too() {
    let directory = tempfile::tempdir().unwrap();
    let log = Log::open(&options(directory.path())).unwrap();
    log.write(vec![b'x'; 5000]).await;
    log.flush().await;
    assert_eq!(std::fs::metadata(directory.path().join("audit.log")).unwrap().len(), 5000);
}

#[tokio::test]
async fn writing_resumes_after_the_directory_was_deleted() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("audit");
    let log = Log::open_later(&options(&directory)).unwrap();
    log.write(vec![b'x'; 100]).await;
    log.flush().await;
    std::fs::remove_dir_all(&directory).unwrap();
    for line in ["lost, because the rotation fails\n", "written\n"] {
        log.write(line.into()).await;
        log.flush().await;
    }
    assert_eq!(std::fs::read_to_string(directory.join("audit.log")).unwrap(), "written\n");
}
