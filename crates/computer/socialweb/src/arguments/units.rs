//! Parsers for sizes, durations and addresses.

use deploy::syntax::DECIMAL_BASE;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const BINARY_BASE: f64 = 1024.0;

/// Parses a size such as `512Mi`, `2Gi` or `1.5G` into MiB, rounding up. A number without a unit is in MiB.
pub fn mebibytes(text: &str) -> Result<u32, String> {
    parse_size(text, DECIMAL_BASE)
}

/// Parses the size of a rented VM, and writes it as market records do: a whole number of `M` or `G`, which are binary
/// there.
pub(crate) fn vm_size(text: &str) -> Result<String, String> {
    match parse_size(text, BINARY_BASE)? {
        0 => Err("the minimum is 1Mi".to_owned()),
        mib if mib % 1024 == 0 => Ok(format!("{}G", mib / 1024)),
        mib => Ok(format!("{mib}M")),
    }
}

/// The memory or disk space that a bidder offers.
#[derive(Clone, Debug)]
pub struct Capacity {
    pub mib: u32,
    /// Set if a request with the same spelling asks for more.
    pub warning: Option<String>,
}

pub fn capacity(text: &str) -> Result<Capacity, String> {
    let mib = mebibytes(text)?;
    let requested_mib = parse_size(text, BINARY_BASE).unwrap_or(u32::MAX);
    let warning = (mib < requested_mib).then(|| {
        format!(
            "{text} offers {mib}Mi, but a request for {text} needs {requested_mib}Mi; write Mi, Gi or Ti to serve it"
        )
    });
    Ok(Capacity { mib, warning })
}

fn parse_size(text: &str, base: f64) -> Result<u32, String> {
    deploy::syntax::size_mib(text, base).map_err(|error| error.to_string())
}

/// Parses a duration such as `90s`, `5m`, `1h30m` or `7d` into seconds, rounding up. A number without a unit is in
/// seconds.
pub fn seconds(text: &str) -> Result<u32, String> {
    let too_long = || format!("the maximum is {} seconds", u32::MAX);
    let text = text.trim().to_ascii_lowercase();
    if let Some(duration) = parse_duration(&text) {
        return u32::try_from(duration.as_nanos().div_ceil(1_000_000_000)).map_err(|_| too_long());
    }
    // The parser does not tell an overflow from bad syntax. Only an overflow disappears with one-digit numbers.
    let mut shortened: Vec<char> = text.chars().collect();
    shortened.dedup_by(|next, previous| next.is_ascii_digit() && previous.is_ascii_digit());
    if parse_duration(&String::from_iter(shortened)).is_some() {
        return Err(too_long());
    }
    Err("expected a duration such as 90s, 5m, 1h30m or 7d; a number without a unit is in seconds".to_owned())
}

/// Parses a time in the past: RFC 3339, such as `2026-03-01T14:30:00Z`, or a duration followed by `ago`.
pub fn past_time(text: &str) -> Result<jiff::Timestamp, String> {
    let now = jiff::Timestamp::now();
    let time = match text.trim().strip_suffix("ago") {
        Some(duration) => now.checked_sub(Duration::from_secs(seconds(duration)?.into())),
        None => text.trim().parse(),
    };
    match time {
        Ok(time) if time <= now => Ok(time),
        Ok(_) => Err(format!("this time is in the future; it is now {now:.0}")),
        Err(_) => {
            Err("expected a time with its zone, such as 2026-03-01T14:30:00Z, or one such as '10m ago'".to_owned())
        }
    }
}

fn parse_duration(text: &str) -> Option<Duration> {
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let span: jiff::Span = text.parse().ok()?;
    span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Parses an IP address and a port. `:PORT` and `*:PORT` stand for all IPv4 addresses, and `localhost` for 127.0.0.1.
pub fn address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    let host_and_port = text.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    match host_and_port {
        Some(("" | "*", port)) => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => Ok((Ipv4Addr::LOCALHOST, port).into()),
        _ => text.parse().map_err(|_| {
            "expected an IP address and a port from 0 to 65535, such as 192.0.2.1:6443, [::1]:6443 or localhost:6443, \
             or :6443 for all addresses"
                .to_owned()
        }),
    }
}

/// Parses a duration into seconds that are at least 1 and fit an `i32`.
pub fn positive_seconds(text: &str) -> Result<u32, String> {
    let seconds = Some(seconds(text)?).filter(|seconds| seconds.cast_signed() > 0);
    seconds.ok_or_else(|| format!("the duration must be from 1 to {} seconds", i32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed() {
        for (text, mib) in [("512", 512), ("2Gi", 2048), ("1.5GiB", 1536), ("1G", 954), ("2048Ki", 2)] {
            assert_eq!(mebibytes(text), Ok(mib), "{text}");
        }
        for text in ["", "Gi", "-1", "1,5Gi", "2Xi"] {
            assert!(mebibytes(text).unwrap_err().starts_with("expected a size"), "{text}");
        }
        assert_eq!(mebibytes("9999Ti").unwrap_err(), "the size must be less than 2048Ti");
    }

    #[test]
    fn vm_sizes_have_the_same_grammar_and_binary_units() {
        let sizes =
            [("1.5G", "1536M"), ("0.5G", "512M"), ("2048", "2G"), ("2GB", "2G"), ("2Gi", "2G"), ("512m", "512M")];
        for (text, written) in sizes {
            assert_eq!(vm_size(text).as_deref(), Ok(written), "{text}");
        }
        assert!(vm_size("0G").is_err() && vm_size("2X").is_err());
    }

    #[test]
    fn a_decimal_capacity_keeps_its_meaning_and_has_a_warning() {
        let Capacity { mib, warning } = capacity("4GB").unwrap();
        assert_eq!(mib, 3815);
        assert!(warning.unwrap().starts_with("4GB offers 3815Mi, but a request for 4GB needs 4096Mi"));
        assert_eq!(["4Gi", "4096"].map(|text| capacity(text).unwrap().warning), [None, None]);
    }

    #[test]
    fn addresses_are_parsed() {
        for (text, expected) in [
            (":6443", "0.0.0.0:6443"),
            ("*:80", "0.0.0.0:80"),
            ("Localhost:6443", "127.0.0.1:6443"),
            (" 192.0.2.1:0 ", "192.0.2.1:0"),
            ("[::]:443", "[::]:443"),
        ] {
            assert_eq!(address(text).unwrap().to_string(), expected);
        }
        for text in ["", ":", "6443", "localhost", ":65536", "::443", "example.com:443", "https://192.0.2.1:443"] {
            assert!(address(text).unwrap_err().starts_with("expected an IP address"), "{text}");
        }
    }

    #[test]
    fn durations_ignore_case_and_spaces() {
        for text in ["8H", " 8h ", "8 Hours", "7H60M", "PT8H"] {
            assert_eq!(seconds(text), Ok(28_800), "{text}");
        }
    }

    #[test]
    fn durations_are_parsed() {
        for (text, expected) in
            [("0", 0), ("15", 15), ("5m", 300), ("1h30m", 5400), ("1.5h", 5400), ("7d", 604_800), ("1ms", 1)]
        {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }
        for text in ["", "m", "-5m", "-1", "5x", "1mo"] {
            assert!(seconds(text).unwrap_err().starts_with("expected a duration"), "{text}");
        }
        for text in ["99999d", "99999999d", "4294967296", "99999999999999999999999"] {
            assert_eq!(seconds(text).unwrap_err(), "the maximum is 4294967295 seconds", "{text}");
        }
    }
}
