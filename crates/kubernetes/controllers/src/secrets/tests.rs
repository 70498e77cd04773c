//! Tests of the time left until a bootstrap token expires. `None` means never, and an invalid time counts as expired.

use super::*;

#[test]
fn time_left_follows_expiration() {
    let now: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
    let table: [(Option<&str>, Option<u64>); 6] = [
        (None, None),
        (Some(""), None),
        (Some("2026-01-01T01:00:00Z"), Some(3600)),
        (Some("2026-01-01T00:00:00+01:00"), Some(0)),
        (Some("2025-01-01T00:00:00Z"), Some(0)),
        (Some("tomorrow"), Some(0)),
    ];
    for (expiration, seconds) in table {
        let remaining = time_left(expiration.map(str::as_bytes), now);
        assert_eq!(remaining, seconds.map(Duration::from_secs), "{expiration:?}");
    }
}
