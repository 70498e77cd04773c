//! A test has many threads, so what is shown here is that these calls refuse it; the walls themselves are
//! shown where they are used.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn a_process_with_threads_is_neither_copied_nor_moved() {
    let (stop, wait) = std::sync::mpsc::channel::<()>();
    let other = std::thread::spawn(move || wait.recv().is_err());
    assert!(fork().unwrap_err().to_string().contains("threads"));
    assert!(unshare(UnshareFlags::NEWNS).unwrap_err().to_string().contains("threads"));
    drop(stop);
    assert!(other.join().unwrap());
}

#[test]
fn what_is_no_mount_point_stays_as_it_is() {
    assert!(set_read_only(Path::new("/proc/self/status"), true).is_err());
    assert!(set_read_only(Path::new("/no/such/place"), true).is_err());
}

#[test]
fn only_the_command_finds_another_content() {
    let root = std::env::temp_dir().join(format!("os-linux-instead-{}", std::process::id()));
    let [content, place] = ["content", "place"].map(|name| root.join(name));
    for (directory, text) in [(&content, "staged"), (&place, "real")] {
        std::fs::create_dir_all(directory).unwrap();
        std::fs::write(directory.join("file"), text).unwrap();
    }
    let mut command = Command::new("cat");
    show_instead(command.arg(place.join("file")), &content, &place).unwrap();
    let output = command.output().unwrap();
    let real = std::fs::read_to_string(place.join("file")).unwrap();
    std::fs::remove_dir_all(&root).unwrap();
    assert_eq!((output.stdout.as_slice(), real.as_str()), (b"staged".as_slice(), "real"));
}
