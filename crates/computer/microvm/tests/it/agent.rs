//! A stand-in for the node agent, which the tests compile as a static executable. It reports its drives on the console,
//! then runs the scenario named in its seed.

use std::collections::BTreeMap;
use std::ffi::{CString, c_char, c_int, c_long, c_ulong, c_void};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

unsafe extern "C" {
    fn mount(source: *const c_char, target: *const c_char, kind: *const c_char, flags: c_ulong, data: *const c_void) -> c_int;
    fn syscall(number: c_long, ...) -> c_long;
}

const FINIT_MODULE: c_long = 313;

fn mount_fs(source: &str, target: &str, kind: &str, flags: c_ulong) {
    let text = |text: &str| CString::new(text).expect("no zero byte");
    let (source, target, kind) = (text(source), text(target), text(kind));
    let result = unsafe { mount(source.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, std::ptr::null()) };
    assert!(result == 0, "mount: {}", std::io::Error::last_os_error());
}

fn load(set: &str) {
    let order = fs::read_to_string(format!("/modules/order-{set}")).expect("an order file");
    for name in order.lines() {
        let file = File::open(format!("/modules/{name}")).expect("a module file");
        let result = unsafe { syscall(FINIT_MODULE, file.as_raw_fd(), c"".as_ptr(), 0) };
        let error = std::io::Error::last_os_error();
        assert!(result == 0 || error.raw_os_error() == Some(17), "module {name}: {error}");
    }
}

fn drives() -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir("/sys/block").expect("sysfs").flatten() {
        if let Ok(serial) = fs::read_to_string(entry.path().join("serial")) {
            found.insert(serial.trim().to_owned(), entry.file_name().to_string_lossy().into_owned());
        }
    }
    found
}

fn main() {
    mount_fs("devtmpfs", "/dev", "devtmpfs", 0);
    mount_fs("proc", "/proc", "proc", 0);
    mount_fs("sysfs", "/sys", "sysfs", 0);
    let mut console = File::options().write(true).open("/dev/console").expect("a console");
    let mut print_line = |line: String| {
        let _ = console.write_all(format!("{line}\n").as_bytes());
    };
    load("base");
    let start = Instant::now();
    while drives().len() < 2 && start.elapsed() < Duration::from_secs(20) {
        std::thread::sleep(Duration::from_millis(10));
    }
    let drives = drives();
    // A template's join drive is all zeros, while a machine's starts with random bytes.
    let mut join = [0; 4096];
    let mut read = || {
        let drive = File::open(format!("/dev/{}", drives["join"]));
        drive.and_then(|mut drive| drive.read_exact(&mut join)).expect("a join drive");
        join.iter().any(|byte| *byte != 0)
    };
    let restored = !read();
    if restored {
        print_line("socialweb-node: waiting".to_owned());
        while !read() {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    print_line(format!("test: restored from a snapshot {restored}"));
    print_line(format!("test: drives {drives:?}"));
    print_line(format!("test: network {}", fs::exists("/sys/class/net/eth0").unwrap_or(false)));
    load("iso");
    fs::create_dir("/seed").expect("a directory");
    mount_fs(&format!("/dev/{}", drives["cidata"]), "/seed", "iso9660", 1);
    let user_data = fs::read_to_string("/seed/user-data").expect("user data");
    print_line(format!("test: header {:?}", user_data.lines().next().unwrap_or_default()));
    // Never print the secret.
    print_line(format!("test: join drive holds JSON {}", join[32..].starts_with(b"{\"token\":")));
    if let Some(drive) = drives.get("image0") {
        let mut image = String::new();
        File::open(format!("/dev/{drive}")).and_then(|drive| drive.take(12).read_to_string(&mut image)).expect("an image");
        print_line(format!("test: image {image:?}"));
    }
    if user_data.contains("\"test\":\"fatal\"") {
        print_line("socialweb-node: fatal: told to fail".to_owned());
    } else if user_data.contains("\"test\":\"panic\"") {
        return;
    } else if user_data.contains("\"test\":\"modules\"") {
        for set in ["pod", "nft", "disk", "nft-filter"] {
            load(set);
            print_line(format!("test: loaded {set}"));
        }
        print_line("socialweb-node: ready".to_owned());
    } else {
        print_line("socialweb-node: ready".to_owned());
    }
    loop {
        std::thread::park();
    }
}
