//! Tests of the comparison of expected and actual output.

use super::{difference, normalised_lines};

fn diff(expected: &str, actual: &str) -> Option<String> {
    difference(&normalised_lines(expected), &normalised_lines(actual))
}

#[test]
fn volatile_values_are_ignored() {
    let actual = "NAME  AGE\nweb   12s\n  uid: 0a1b2c3d-0000-4000-8000-0123456789ab\n  resourceVersion: \"17\"\nsince 2026-01-02T03:04:05Z";
    assert_eq!(
        diff("NAME  AGE\nweb   [age]\n  uid: [uid]\n  resourceVersion: \"[version]\"\nsince [time]", actual),
        None
    );
    assert_eq!(diff(actual, &actual.replace("12s", "1m3s").replace("17", "9")), None);
    assert_eq!(
        diff("NAME   IP         AGE\nweb    [..]   [age]", "NAME   IP            AGE\nweb    10.96.1.200   1m2s"),
        None
    );
    assert!(diff("  a: b", "a: b").is_some(), "different indentation was accepted");
    assert!(diff("timeout=30s", "timeout=31s").is_some(), "a timeout must not be treated as an age");
}

#[test]
fn cancelled_watch_warnings_are_ignored() {
    let output_with_warning = |error: &str| {
        format!(
            "I1219 20:06:27.523058   71609 reflector.go:664] \"Warning: watch ended with error\" err=\"{error}\"\ndone"
        )
    };
    assert_eq!(
        diff("done", &output_with_warning("unable to decode an event from the watch stream: context canceled")),
        None
    );
    assert!(diff("done", &output_with_warning("the server is gone")).is_some());
}

#[test]
fn wildcards_match_text_and_lines() {
    assert_eq!(diff("pod/[..]-[..] created", "pod/web-1-x created"), None);
    assert!(diff("pod/[..] created", "pod/web deleted").is_some());
    assert!(diff("a[..]a", "a").is_some(), "prefix and suffix must not overlap");
    assert_eq!(diff("first\n...\nlast", "first\nsecond\nthird\nlast"), None);
    assert_eq!(diff("...\nlast", "last"), None);
    assert!(diff("...\nlast", "first").is_some());
}

#[test]
fn the_diff_omits_matching_lines() {
    assert_eq!(diff("a\nb\nc", "a\nx\ny\nc").as_deref(), Some("- b\n+ x\n+ y\n"));
    assert_eq!(diff("", "a").as_deref(), Some("+ a\n"));
    assert_eq!(diff("a\na", "a").as_deref(), Some("- a\n"));
}
