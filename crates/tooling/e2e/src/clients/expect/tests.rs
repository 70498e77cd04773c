use super::{difference, lines};

fn differ(expected: &str, actual: &str) -> Option<String> {
    difference(&lines(expected), &lines(actual))
}

#[test]
fn what_differs_from_run_to_run_is_no_difference() {
    let actual = "NAME  AGE\nweb   12s\n  uid: 0a1b2c3d-0000-4000-8000-0123456789ab\n  resourceVersion: \"17\"\nsince 2026-01-02T03:04:05Z";
    assert_eq!(
        differ("NAME  AGE\nweb   [age]\n  uid: [uid]\n  resourceVersion: \"[version]\"\nsince [time]", actual),
        None
    );
    assert_eq!(differ(actual, &actual.replace("12s", "1m3s").replace("17", "9")), None);
    assert_eq!(
        differ("NAME   IP         AGE\nweb    [..]   [age]", "NAME   IP            AGE\nweb    10.96.1.200   1m2s"),
        None
    );
    assert!(differ("  a: b", "a: b").is_some(), "indentation matters");
    assert!(differ("timeout=30s", "timeout=31s").is_some(), "a setting is no age");
}

#[test]
fn that_a_client_broke_off_a_watch_is_no_answer() {
    let log = |why: &str| {
        format!(
            "I1219 20:06:27.523058   71609 reflector.go:664] \"Warning: watch ended with error\" err=\"{why}\"\ndone"
        )
    };
    assert_eq!(differ("done", &log("unable to decode an event from the watch stream: context canceled")), None);
    assert!(differ("done", &log("the server is gone")).is_some());
}

#[test]
fn wildcards_stand_for_text_and_for_lines() {
    assert_eq!(differ("pod/[..]-[..] created", "pod/web-1-x created"), None);
    assert!(differ("pod/[..] created", "pod/web deleted").is_some());
    assert!(differ("a[..]a", "a").is_some(), "two are not one");
    assert_eq!(differ("first\n...\nlast", "first\nsecond\nthird\nlast"), None);
    assert_eq!(differ("...\nlast", "last"), None);
    assert!(differ("...\nlast", "first").is_some());
}

#[test]
fn a_difference_shows_only_what_differs() {
    assert_eq!(differ("a\nb\nc", "a\nx\ny\nc").as_deref(), Some("- b\n+ x\n+ y\n"));
    assert_eq!(differ("", "a").as_deref(), Some("+ a\n"));
    assert_eq!(differ("a\na", "a").as_deref(), Some("- a\n"));
}
