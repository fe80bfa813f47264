//! Parses the sizes in options.

/// Parses a whole number of bytes, KiB, MiB, GiB or TiB.
pub(crate) fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let units = ["", "KiB", "MiB", "GiB", "TiB"];
    let power = units.iter().position(|known| known.eq_ignore_ascii_case(unit.trim_start()))?;
    number.parse::<u64>().ok()?.checked_mul(1 << (10 * power))
}
