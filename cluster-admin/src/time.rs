//! Times and durations as people type and read them.

use std::ops::RangeInclusive;
use std::time::Duration;

use jiff::civil::{DateTime, Time};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp, Zoned};

const TIME_FORMS: &str = "expected a time such as 2026-03-01T14:05:00Z, '2026-03-01 14:05' or 14:05 in this machine's zone, 1772373900 or '10m ago'";
/// A larger Unix time is in milliseconds. In seconds it would be after the year 5000.
const UNIX_S_MAX: f64 = 1e11;

const UNKNOWN_ZONE: &str = "the time zone is not known or does not fit that time: use a name such as Europe/Berlin, or an offset such as +01:00";
const UNKNOWN_LOCAL_ZONE: &str =
    "this machine does not know the time zone in TZ: correct that, or add an offset such as +01:00";
const CLOCKS_CHANGE: &str = "the clocks change at that local time: add its offset, such as +02:00";
/// What `date`, `date -R` and Redis' log print, without the weekday and the zone.
const LAYOUTS: [&str; 6] = [
    "%b %d %T%.f %Y",
    "%b %d %I:%M:%S %p %Y",
    "%d %b %Y %T%.f",
    "%d %b %Y %I:%M:%S %p",
    "%d %b %T%.f %Y",
    "%d %b %Y %H:%M",
];

/// A time as Unix milliseconds.
pub fn parse_time(text: &str) -> Result<u64, &'static str> {
    // Without TZ and without a zone file, a machine is on UTC.
    let unset = || if std::env::var_os("TZ").is_none() { TimeZone::UTC } else { TimeZone::unknown() };
    parse_at(text, &Timestamp::now().to_zoned(TimeZone::try_system().unwrap_or_else(|_| unset())))
}

fn parse_at(text: &str, now: &Zoned) -> Result<u64, &'static str> {
    let text = text.trim();
    let unix_ms = if text.eq_ignore_ascii_case("now") {
        now.timestamp().as_millisecond()
    } else if text.to_ascii_lowercase().ends_with(" ago") {
        let span: Span = text.to_ascii_lowercase().parse().map_err(|_| TIME_FORMS)?;
        now.checked_add(span).map_err(|_| TIME_FORMS)?.timestamp().as_millisecond()
    } else if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        let number: f64 = text.parse().map_err(|_| TIME_FORMS)?;
        // The addition keeps a whole millisecond from being rounded down.
        (if number < UNIX_S_MAX { number * 1000.0 + 0.001 } else { number }) as i64
    } else {
        parse_written(text, now)?.as_millisecond()
    };
    u64::try_from(unix_ms).ok().filter(|_| Timestamp::from_millisecond(unix_ms).is_ok()).ok_or(TIME_FORMS)
}

/// A time with a date or a time of day, and perhaps a zone.
fn parse_written(text: &str, now: &Zoned) -> Result<Timestamp, &'static str> {
    let text = text.replace(" [", "[");
    let (text, bracketed) = match text.strip_suffix(']').and_then(|rest| rest.split_once('[')) {
        Some((plain, _)) if plain.parse::<Timestamp>().is_ok() => {
            return Ok(text.parse::<Zoned>().map_err(|_| UNKNOWN_ZONE)?.timestamp());
        }
        Some((plain, zone)) => (plain, Some(zone.trim_start_matches('!'))),
        None if let Ok(time) = text.parse() => return Ok(time),
        None => (&text[..], None),
    };
    let (local, named) = split_zone(text).ok_or(TIME_FORMS)?;
    let (zone, abbreviation) = match (bracketed, named) {
        (Some(_), Some(_)) => return Err(TIME_FORMS),
        (Some("Z" | "UTC" | "GMT"), _) | (_, Some("Z" | "UTC" | "GMT")) => (TimeZone::UTC, None),
        // CST and IST each stand for several zones, so an abbreviation must be that of this machine.
        (_, Some(name)) if name.bytes().all(|byte| byte.is_ascii_uppercase()) => {
            (now.time_zone().clone(), Some(name))
        }
        // POSIX reads UTC+2 as two hours behind.
        (Some(name), _) | (_, Some(name)) if name.starts_with(['+', '-']) => {
            (DateTimeParser::new().parse_time_zone(name).map_err(|_| UNKNOWN_ZONE)?, None)
        }
        (Some(name), _) | (_, Some(name)) => (TimeZone::get(name).map_err(|_| UNKNOWN_ZONE)?, None),
        (None, None) => (now.time_zone().clone(), None),
    };
    if zone.is_unknown() {
        return Err(UNKNOWN_LOCAL_ZONE);
    }
    let time = zone
        .to_ambiguous_timestamp(parse_local(&local, zone.to_datetime(now.timestamp())).ok_or(TIME_FORMS)?);
    let Some(name) = abbreviation else { return time.unambiguous().map_err(|_| CLOCKS_CHANGE) };
    [time.earlier(), time.later()]
        .into_iter()
        .flatten()
        .find(|time| zone.to_offset_info(*time).abbreviation() == name)
        .ok_or(UNKNOWN_ZONE)
}

/// The words of the date and the time, and the one that names a zone. It drops a weekday, and the process in a line of Redis' log.
fn split_zone(text: &str) -> Option<(String, Option<&str>)> {
    let is_prefix = |word: &&str| {
        matches!(word.as_bytes(), [.., b':', b'A'..=b'Z'])
            || ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"].contains(&word.trim_end_matches(','))
    };
    let mut words = Vec::<&str>::new();
    let mut zones = Vec::new();
    for word in text.split_whitespace().skip_while(is_prefix) {
        let is_number = word.starts_with(|first: char| first.is_ascii_digit());
        let follows_time = words.iter().any(|word| word.contains([':', '-']));
        match word.find(':').and_then(|colon| Some(colon + word[colon..].find(['+', '-', 'Z'])?)) {
            _ if follows_time && !is_number && !matches!(word, "AM" | "PM") => zones.push(word),
            Some(at) => {
                words.push(&word[..at]);
                zones.push(&word[at..]);
            }
            None => words.push(word),
        }
    }
    (zones.len() < 2).then(|| (words.join(" "), zones.pop()))
}

/// A time of day alone is its latest occurrence up to `now`.
fn parse_local(text: &str, now: DateTime) -> Option<DateTime> {
    if let Some(time) = ["%H:%M", "%T%.f"].into_iter().find_map(|layout| Time::strptime(layout, text).ok()) {
        let date = if time <= now.time() { now.date() } else { now.date().yesterday().ok()? };
        return Some(date.to_datetime(time));
    }
    text.parse().ok().or_else(|| LAYOUTS.into_iter().find_map(|layout| DateTime::strptime(layout, text).ok()))
}

/// A duration such as `7d` or `90s`.
pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let span = text.parse::<Span>().ok().filter(|span| span.is_positive());
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    duration.map(|duration| duration.unsigned_abs()).ok_or("expected a duration such as 7d, 12h or 30m")
}

/// As [`parse_duration`], from 1 ms to a year. A bare number is seconds.
pub fn parse_interval(text: &str) -> Result<Duration, String> {
    // A year is more than anyone means, and keeps later sums far from overflow.
    const RANGE: RangeInclusive<Duration> = Duration::from_millis(1)..=Duration::from_secs(365 * 86_400);
    let unit = if text.parse::<f64>().is_ok() { "s" } else { "" };
    match parse_duration(&format!("{text}{unit}")) {
        Ok(duration) if RANGE.contains(&duration) => Ok(duration),
        _ => Err(format!("'{text}' is not a time from 1ms to 8760h, such as 30s, 5m or 500ms")),
    }
}

/// RFC 3339, with the offset of this machine's zone.
pub fn show(unix_ms: u64) -> String {
    let time = Timestamp::from_millisecond(unix_ms as i64).unwrap_or(Timestamp::MAX);
    time.to_zoned(TimeZone::system()).strftime("%Y-%m-%dT%H:%M:%S%.3f%:z").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_has_a_unit_or_is_in_seconds() {
        for (text, ms) in [
            ("500ms", 500),
            ("2", 2000),
            ("0.25", 250),
            ("1.5s", 1500),
            ("1.5m", 90_000),
            ("8760h", 31_536_000_000),
        ] {
            assert_eq!(parse_interval(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "s", "5x", "-1s", "0s", "0.1ms", "1.2.3", "8761h", "9999999h"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let unix_ms = 1_772_373_900_000;
        let now = Timestamp::from_millisecond(unix_ms + 600_000).unwrap().to_zoned(zone);
        for text in [
            "2026-03-01T14:05:00Z",
            "2026-03-01 14:05 UTC",
            "2026-03-01 16:05:00.000 +02:00",
            " 2026-03-01 15:05\n",
            "1772373900",
            "1772373900.000",
            "1772373900000",
            "10m ago",
            "10 minutes AGO",
            "15:05",
            "14:05:00 UTC",
            "16:05+02:00",
            "2026-03-01T23:05:00[+09:00]",
            "2026-03-01T23:05+09:00[+09:00]",
            "Sun Mar  1 15:05:00 CET 2026",
            "Sun Mar  1 02:05:00 PM UTC 2026",
            "Sun 01 Mar 2026 03:05:00 PM CET",
            "Sun  1 Mar 14:05:00 GMT 2026",
            "Sun Mar  1 11:05:00 -03 2026",
            "Sun, 01 Mar 2026 09:05:00 -0500",
            "01 Mar 2026 15:05:00.000",
            "4711:M 01 Mar 2026 15:05:00.000",
            &show(unix_ms as u64),
        ] {
            assert_eq!(parse_at(text, &now), Ok(unix_ms as u64), "{text}");
        }
        for text in [
            "",
            "10m",
            "yesterday",
            "2026-02-30 10:00",
            "2026-10-25 02:30",
            "1960-01-01",
            "1e9",
            "2026-03-01T23:05[Asia/Tokio]",
            "2026-03-01 23:05 JST",
            "2026-03-01 15:05 CEST",
            "2026-03-01 16:05 UTC+2",
            "2026-03-01T23:05+01:00[+09:00]",
            &"9".repeat(30),
        ] {
            assert!(parse_at(text, &now).is_err(), "{text}");
        }
        assert_eq!(parse_at("16:05", &now), Ok(unix_ms as u64 - 23 * 3_600_000), "it is yesterday's");
        assert_eq!(parse_at("Sun Oct 25 02:30:00 CET 2026", &now), parse_at("2026-10-25T01:30Z", &now));
        assert_eq!(parse_at("15:05", &now.with_time_zone(TimeZone::unknown())), Err(UNKNOWN_LOCAL_ZONE));
        assert_eq!(parse_duration("1w 1d"), Ok(Duration::from_secs(8 * 86_400)));
        assert!(["7", "0s", "1mo", "1h ago"].iter().all(|text| parse_duration(text).is_err()));
    }
}
