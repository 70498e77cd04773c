//! A stand-in for the node agent, which the tests compile as a static executable and run as PID 1 of a VM.
//!
//! It reports its drives on the console, then runs the scenario named by the label `test` in the boot configuration,
//! which is on the `cidata` (seed) drive. The `join` drive holds the secret for joining a cluster. If that drive is
//! blank, the VM is a *template*: it waits for the host to snapshot it and restore it with a real secret.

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

const EEXIST: i32 = 17;
const MS_RDONLY: c_ulong = 1;
/// Number of random bytes that precede the secret on the join drive.
const ENTROPY_BYTES: usize = 32;
const FINIT_MODULE: c_long = 313;

fn mount_fs(source: &str, target: &str, kind: &str, flags: c_ulong) {
    let c_string = |text: &str| CString::new(text).expect("no zero byte");
    let (source, target, kind) = (c_string(source), c_string(target), c_string(kind));
    let result = unsafe { mount(source.as_ptr(), target.as_ptr(), kind.as_ptr(), flags, std::ptr::null()) };
    assert!(result == 0, "mount: {}", std::io::Error::last_os_error());
}

fn load_modules(set: &str) {
    let order = fs::read_to_string(format!("/modules/order-{set}")).expect("an order file");
    for name in order.lines() {
        let file = File::open(format!("/modules/{name}")).expect("a module file");
        let result = unsafe { syscall(FINIT_MODULE, file.as_raw_fd(), c"".as_ptr(), 0) };
        let error = std::io::Error::last_os_error();
        assert!(result == 0 || error.raw_os_error() == Some(EEXIST), "module {name}: {error}");
    }
}

fn drives_by_serial() -> BTreeMap<String, String> {
    let mut devices = BTreeMap::new();
    for entry in fs::read_dir("/sys/block").expect("sysfs").flatten() {
        if let Ok(serial) = fs::read_to_string(entry.path().join("serial")) {
            devices.insert(serial.trim().to_owned(), entry.file_name().to_string_lossy().into_owned());
        }
    }
    devices
}

fn main() {
    mount_fs("devtmpfs", "/dev", "devtmpfs", 0);
    mount_fs("proc", "/proc", "proc", 0);
    mount_fs("sysfs", "/sys", "sysfs", 0);
    let mut console = File::options().write(true).open("/dev/console").expect("a console");
    let mut print_line = |line: String| {
        let _ = console.write_all(format!("{line}\n").as_bytes());
    };
    load_modules("base");
    let start = Instant::now();
    while drives_by_serial().len() < 2 && start.elapsed() < Duration::from_secs(20) {
        std::thread::sleep(Duration::from_millis(10));
    }
    let drives = drives_by_serial();
    // A template's join drive is all zeros, while a machine's starts with random bytes.
    let mut join_drive = [0; 4096];
    let mut has_join_secret = || {
        let drive = File::open(format!("/dev/{}", drives["join"]));
        drive.and_then(|mut drive| drive.read_exact(&mut join_drive)).expect("a join drive");
        join_drive.iter().any(|byte| *byte != 0)
    };
    let restored = !has_join_secret();
    if restored {
        print_line("socialweb-node: waiting".to_owned());
        while !has_join_secret() {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    print_line(format!("test: restored from a snapshot {restored}"));
    print_line(format!("test: drives {drives:?}"));
    print_line(format!("test: network {}", fs::exists("/sys/class/net/eth0").unwrap_or(false)));
    load_modules("iso");
    fs::create_dir("/seed").expect("a directory");
    mount_fs(&format!("/dev/{}", drives["cidata"]), "/seed", "iso9660", MS_RDONLY);
    let user_data = fs::read_to_string("/seed/user-data").expect("user data");
    print_line(format!("test: header {:?}", user_data.lines().next().unwrap_or_default()));
    // Never print the secret.
    print_line(format!("test: join drive holds JSON {}", join_drive[ENTROPY_BYTES..].starts_with(b"{\"token\":")));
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
            load_modules(set);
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
