//! Tests of the command line.

use super::*;

#[test]
fn commas_in_paths_are_doubled_and_drives_keep_their_order() {
    let drive = |serial: &str, path: &str| Drive { serial: serial.to_owned(), path: path.into(), writable: false };
    let guest = Guest {
        name: "sw-1".to_owned(),
        acceleration: Acceleration::Tcg,
        translation_cache_mib: 32,
        cpus: 2,
        memory_mib: 256,
        memory: Memory::Empty,
        kernel: "/k".into(),
        initramfs: Some("/i".into()),
        command_line: "quiet",
        node_devices: true,
        descriptors: None,
        drives: vec![drive("cidata", "/a,b/seed"), drive("join", "/join"), drive("image0", "/x.tar")],
        console: "/a,b/console".into(),
        log: "/log".into(),
    };
    let line: Vec<String> = arguments(&guest).iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let position = |text: &str| line.iter().position(|argument| argument == text);
    assert!(position("driver=file,filename=/a,,b/seed,node-name=d0,locking=off,drop-cache=off,read-only=on").is_some());
    assert!(position("file,id=console,append=on,path=/a,,b/console").is_some());
    let serials = ["cidata", "join", "image0"].map(|serial| {
        line.iter().position(|argument| argument.ends_with(&format!("serial={serial}"))).expect("the drive is there")
    });
    assert!(serials.is_sorted());
    assert!(position(&name_argument("sw-1")).is_some());
    // The guest numbers its network interfaces in this order.
    let cards = ["virtio-net-pci,netdev=n0,", "virtio-net-pci,netdev=n1,"]
        .map(|card| line.iter().position(|argument| argument.starts_with(card)).expect("the card is there"));
    assert!(cards.is_sorted());
    assert!(position("q35").is_some() && position("-incoming").is_none() && position("-mon").is_none());
    for (memory, shared, waits) in
        [(Memory::Template("/m,m".into()), "on", false), (Memory::Copy("/m,m".into()), "off", true)]
    {
        let line = arguments(&Guest { memory, ..guest.clone() });
        let object = format!("memory-backend-file,id=memory,size=256M,share={shared},mem-path=/m,,m");
        assert!(
            line.iter().any(|argument| *argument == *object)
                && line.iter().any(|argument| argument == "q35,memory-backend=memory")
        );
        assert_eq!(line.iter().any(|argument| argument == "-incoming"), waits);
    }
    let bare = Guest { node_devices: false, drives: vec![], ..guest };
    assert!(!arguments(&bare).iter().any(|argument| argument == "-netdev" || argument == "-blockdev"));
}
