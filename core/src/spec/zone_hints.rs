//! Suggests a time zone for a name that is not in the database. A wrong suggestion moves a schedule
//! by hours, so a name gets one only if its meaning is known or it is a close misspelling.

use alloc::format;
use alloc::string::String;

use jiff::tz::TimeZoneDatabase;

use super::typos::edit_distance;

/// Common abbreviations and Windows names, with the zones of the places that use them.
const ALIASES: [(&[&str], &str); 22] = [
    (&["z", "ut", "coordinated_universal_time"], "UTC"),
    (
        &["pst", "pdt", "pt", "pacific", "pacific_time", "pacific_standard_time"],
        "America/Los_Angeles",
    ),
    (&["mdt", "mt", "mountain", "mountain_time", "mountain_standard_time"], "America/Denver"),
    (&["cdt", "ct", "central", "central_time", "central_standard_time"], "America/Chicago"),
    (&["edt", "et", "eastern", "eastern_time", "eastern_standard_time"], "America/New_York"),
    (&["akst", "akdt"], "America/Anchorage"),
    (&["brt"], "America/Sao_Paulo"),
    (&["cst"], "America/Chicago or Asia/Shanghai"),
    (&["bst", "uk", "gmt_standard_time"], "Europe/London"),
    (&["west"], "Europe/Lisbon"),
    (&["cest", "mez", "mesz", "w._europe_standard_time"], "Europe/Berlin"),
    (&["eest"], "Europe/Athens"),
    (&["msk"], "Europe/Moscow"),
    (&["sast"], "Africa/Johannesburg"),
    (&["ist"], "Asia/Kolkata, Europe/Dublin or Asia/Jerusalem"),
    (&["india_standard_time"], "Asia/Kolkata"),
    (&["sgt"], "Asia/Singapore"),
    (&["hkt"], "Asia/Hong_Kong"),
    (&["jst", "tokyo_standard_time"], "Asia/Tokyo"),
    (&["kst"], "Asia/Seoul"),
    (&["aest", "aedt"], "Australia/Sydney or Australia/Brisbane"),
    (&["nzst", "nzdt"], "Pacific/Auckland"),
];

pub(super) fn hint(name: &str) -> String {
    let general = || String::from("use an IANA name such as Europe/Paris or UTC");
    if name.len() > 64 {
        return general();
    }
    let name = name.trim().to_ascii_lowercase().replace(' ', "_");
    if name.contains(|c: char| c.is_ascii_digit()) {
        return for_offset(&name).unwrap_or_else(general);
    }
    let alias = ALIASES.iter().find(|(names, _)| names.contains(&&*name));
    let guess = alias.map(|(_, zone)| String::from(*zone)).or_else(|| nearest(&name));
    guess.map_or_else(general, |zone| format!("did you mean {zone}?"))
}

/// The hint for an offset of whole hours, such as `utc+2` or `-05:00`.
fn for_offset(name: &str) -> Option<String> {
    let offset = name.strip_prefix("utc").or_else(|| name.strip_prefix("gmt")).unwrap_or(name);
    let offset = Some(offset.trim_start_matches('_')).filter(|it| it.starts_with(['+', '-']))?;
    let hours =
        offset.strip_suffix(":00").or_else(|| offset.strip_suffix("00").filter(|it| it.len() == 3));
    match hours.unwrap_or(offset).parse::<i8>().ok()? {
        0 => Some(String::from("did you mean UTC?")),
        hours @ -12..=14 => Some(format!(
            "use the zone of a city, which follows daylight saving time, or Etc/GMT{:+} for a \
             fixed UTC{hours:+03}:00 (Etc/GMT names have the opposite sign)",
            -hours
        )),
        _ => None,
    }
}

/// The zone whose city is spelled most like that of `name`. Different cities often differ in only
/// two letters (Mumbai, Dubai), so short names must match almost exactly.
fn nearest(name: &str) -> Option<String> {
    fn city(name: &str) -> &str {
        name.rsplit('/').next().unwrap_or(name)
    }
    let allowed = match city(name).len() {
        0..=3 => 0,
        4 => usize::from(name.contains('/')),
        5..=8 => 1,
        _ => 2,
    };
    let database = TimeZoneDatabase::bundled();
    let candidates = database.available().filter_map(|known| {
        let lower = known.as_str().to_ascii_lowercase();
        let whole = edit_distance(name, &lower);
        // `whole` also covers a mistyped separator, as in `europe-paris`.
        let distance = edit_distance(city(name), city(&lower)).min(whole);
        let is_close = distance <= allowed || is_transposition(city(name), city(&lower));
        is_close.then(|| (distance, whole, String::from(known.as_str())))
    });
    candidates.min().map(|(_, _, known)| known)
}

/// Whether two words of more than 4 letters differ only in the order of two adjacent letters.
fn is_transposition(a: &str, b: &str) -> bool {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let at = a.iter().zip(b).take_while(|(x, y)| x == y).count();
    match (&a[at..], &b[at..]) {
        ([a0, a1, a_rest @ ..], [b0, b1, b_rest @ ..]) => {
            a.len() > 4 && (a0, a1) == (b1, b0) && a_rest == b_rest
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::zone::find;

    #[test]
    fn abbreviations_and_misspellings_lead_to_the_right_zone() {
        for (name, zone) in [
            ("PST", "America/Los_Angeles"),
            ("JST", "Asia/Tokyo"),
            ("BST", "Europe/London"),
            ("EDT", "America/New_York"),
            ("Z", "UTC"),
            ("Eastern Standard Time", "America/New_York"),
            ("Europe/Pairs", "Europe/Paris"),
            ("Europe-Paris", "Europe/Paris"),
            ("Europa/Berlin", "Europe/Berlin"),
        ] {
            assert_eq!(hint(name), format!("did you mean {zone}?"));
        }
    }

    #[test]
    fn offsets_lead_to_the_etc_zone_with_the_opposite_sign() {
        for (name, zone) in [
            ("GMT+2", "Etc/GMT-2 "),
            ("UTC+2", "Etc/GMT-2 "),
            ("-05:00", "Etc/GMT+5 "),
            ("UTC +1000", "Etc/GMT-10 "),
        ] {
            assert!(hint(name).contains(zone), "{name}: {}", hint(name));
        }
    }

    #[test]
    fn uncertain_names_get_no_guess() {
        for name in ["AST", "WIB", "UTC+5:30", "Etc/GMT+15", "Asia/Mumbai", "America/Boston", ""] {
            assert_eq!(hint(name), "use an IANA name such as Europe/Paris or UTC", "{name}");
        }
    }

    #[test]
    fn every_suggested_zone_exists() {
        let words = ALIASES.iter().flat_map(|(_, zones)| zones.split([' ', ',']));
        for zone in words.filter(|word| !["", "or"].contains(word)) {
            assert!(find("timezone", zone).is_ok(), "{zone}");
        }
    }
}
