//! Tests what a multithreaded test process can check. The crates that use the sandbox test the rest.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn fork_and_unshare_reject_a_multithreaded_process() {
    let (stop, stop_receiver) = std::sync::mpsc::channel::<()>();
    let second_thread = std::thread::spawn(move || stop_receiver.recv().is_err());
    assert!(fork().unwrap_err().to_string().contains("threads"));
    assert!(unshare(UnshareFlags::NEWNS).unwrap_err().to_string().contains("threads"));
    drop(stop);
    assert!(second_thread.join().unwrap());
}

#[test]
fn set_read_only_requires_a_mount_point() {
    let errno = |path| Errno::from_io_error(&set_read_only(Path::new(path), true).unwrap_err()).unwrap();
    assert!(matches!(errno("/proc/self/status"), Errno::INVAL | Errno::PERM));
    assert!(matches!(errno("/no/such/path"), Errno::NOENT | Errno::PERM));
}

#[test]
fn bind_mount_is_visible_only_to_the_child() {
    let root = std::env::temp_dir().join(format!("os-linux-instead-{}", std::process::id()));
    let [source, target] = ["source", "target"].map(|name| root.join(name));
    for (directory, text) in [(&source, "staged"), (&target, "real")] {
        std::fs::create_dir_all(directory).unwrap();
        std::fs::write(directory.join("file"), text).unwrap();
    }
    let mut command = Command::new("cat");
    bind_mount_in_child(command.arg(target.join("file")), &source, &target).unwrap();
    let output = command.output().unwrap();
    let real = std::fs::read_to_string(target.join("file")).unwrap();
    std::fs::remove_dir_all(&root).unwrap();
    assert_eq!((output.stdout.as_slice(), real.as_str()), (b"staged".as_slice(), "real"));
}
