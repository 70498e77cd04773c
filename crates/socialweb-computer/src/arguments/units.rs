//! Parsers for arguments that have a unit.

/// Parses a size such as `512Mi`, `2Gi` or `1.5G` into MiB, rounding up. A number without a unit is in MiB.
pub(crate) fn mebibytes(text: &str) -> Result<u32, String> {
    const MIB: f64 = 1024.0 * 1024.0;
    let invalid = || "expected a size such as 512Mi, 2Gi or 1Ti; a number without a unit is in MiB".to_owned();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit_bytes = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "mi" | "mib" => MIB,
        "gi" | "gib" => MIB * 1024.0,
        "ti" | "tib" => MIB * MIB,
        "m" | "mb" => 1e6,
        "g" | "gb" => 1e9,
        "t" | "tb" => 1e12,
        _ => return Err(invalid()),
    };
    let mib = (number.parse::<f64>().map_err(|_| invalid())? * unit_bytes / MIB).ceil();
    if mib > f64::from(i32::MAX) { Err(format!("the maximum is {} MiB", i32::MAX)) } else { Ok(mib as u32) }
}
