//! Tests of the command line.

use super::*;

#[test]
fn commas_in_paths_are_doubled_and_drives_keep_their_order() {
    let drive = |serial: &str, path: &str| Drive::read_only(serial, path.into());
    let guest = VmConfig {
        name: "sw-1".to_owned(),
        platform: Platform::Q35,
        acceleration: Acceleration::Tcg,
        translation_cache_mib: 32,
        cpus: 2,
        cpu_features: CpuFeatures::default(),
        memory_mib: 256,
        memory: Memory::Anonymous,
        kernel: "/k".into(),
        initramfs: Some("/i".into()),
        kernel_command_line: "quiet",
        has_node_devices: true,
        has_balloon: false,
        can_reboot: false,
        descriptors: None,
        drives: vec![drive("cidata", "/a,b/seed"), drive("join", "/join"), drive("image0", "/x.tar")],
        console_path: "/a,b/console".into(),
        log_path: "/log".into(),
        event_log_path: None,
    };
    let argv: Vec<String> = arguments(&guest).iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let position = |text: &str| argv.iter().position(|argument| argument == text);
    assert!(position("driver=file,filename=/a,,b/seed,node-name=d0,locking=off,drop-cache=off,read-only=on").is_some());
    assert!(position("file,id=console,append=on,path=/a,,b/console").is_some());
    let drive_positions = ["cidata", "join", "image0"].map(|serial| {
        argv.iter().position(|argument| argument.ends_with(&format!("serial={serial}"))).expect("the drive is there")
    });
    assert!(drive_positions.is_sorted());
    assert!(position(&name_argument("sw-1")).is_some());
    assert!(position("max,svm=off,vmx=off,pmu=off,erms=off,fsrm=off,vaes=off").is_some());
    let earlier =
        VmConfig { cpu_features: CpuFeatures { emulated_vaes: true, ..CpuFeatures::default() }, ..guest.clone() };
    assert!(arguments(&earlier).iter().any(|argument| argument == "max,svm=off,vmx=off,pmu=off,erms=off,fsrm=off"));
    let kvm = VmConfig { acceleration: Acceleration::Kvm, ..guest.clone() };
    assert!(arguments(&kvm).iter().any(|argument| argument == "max,svm=off,vmx=off,pmu=off"));
    let nesting =
        VmConfig { cpu_features: CpuFeatures { nested_virtualization: true, ..CpuFeatures::default() }, ..kvm };
    assert!(arguments(&nesting).iter().any(|argument| argument == "max,pmu=off"));
    assert!(position("console=ttyS0 quiet").is_some());
    // A suspended arm64 guest is resumed from a file, so its anonymous memory must have the same name.
    let arm64 = arguments(&VmConfig { platform: Platform::Virt, ..guest.clone() });
    for expected in ["virt,gic-version=max,memory-backend=pc.ram", "max,pauth=off,pmu=off", "console=ttyAMA0 quiet"] {
        assert!(arm64.iter().any(|argument| argument == expected), "{expected}");
    }
    // The guest numbers its network interfaces in this order.
    let nic_positions = ["virtio-net-pci,netdev=n0,", "virtio-net-pci,netdev=n1,"]
        .map(|nic| argv.iter().position(|argument| argument.starts_with(nic)).expect("the card is there"));
    assert!(nic_positions.is_sorted());
    assert!(position("q35").is_some() && position("-incoming").is_none() && position("-qmp").is_none());
    // A VM that will be snapshotted (`Template`) writes to its memory file. A VM that is restored (`Snapshot`) maps the
    // file privately, and waits for its device state as an incoming migration.
    for (memory, shared, expects_incoming) in [
        (Memory::Template("/m,m".into()), "on", false),
        (Memory::Snapshot("/m,m".into()), "off", true),
        (Memory::Saved("/m,m".into()), "off", true),
    ] {
        let argv = arguments(&VmConfig { memory: memory.clone(), ..guest.clone() });
        let object = format!("memory-backend-file,id=pc.ram,size=256M,share={shared},mem-path=/m,,m");
        assert!(
            argv.iter().any(|argument| *argument == *object)
                && argv.iter().any(|argument| argument == "q35,memory-backend=pc.ram")
        );
        assert_eq!(argv.iter().any(|argument| argument == "-incoming"), expects_incoming);
        // Only a restored VM has a monitor client while QEMU starts.
        let descriptors = Some(InheritedFds { files: BTreeMap::new(), monitor: 5, links: [6, 7] });
        let argv = arguments(&VmConfig { memory, descriptors, ..guest.clone() });
        let waits_for_client = argv.iter().any(|argument| argument == "socket,id=monitor,fd=5,server=on,wait=on");
        assert_eq!(waits_for_client, expects_incoming);
    }
    // No format is probed: the overlay is declared as qcow2, and the base image is a plain file.
    let overlay = Drive { writable: true, base: Some("/base".into()), ..drive("root", "/overlay") };
    let argv = arguments(&VmConfig { drives: vec![overlay], ..guest.clone() });
    let has_prefix = |prefix: &str| argv.iter().any(|argument| argument.to_string_lossy().starts_with(prefix));
    assert!(has_prefix("driver=file,filename=/base,node-name=b0,locking=off,drop-cache=off,read-only=on"));
    assert!(has_prefix("driver=qcow2,node-name=d0,file=o0,backing=b0,"));
    let without_devices = VmConfig { has_node_devices: false, drives: vec![], ..guest };
    assert!(!arguments(&without_devices).iter().any(|argument| argument == "-netdev" || argument == "-blockdev"));
}

#[test]
fn the_wait_for_a_monitor_client_is_not_a_diagnostic() {
    let log = "qemu: -chardev socket: info: QEMU waiting for connection on: disconnected:unix:x\nqemu: no memory\n";
    assert_eq!(diagnostic_lines(log).collect::<Vec<_>>(), ["qemu: no memory"]);
}
