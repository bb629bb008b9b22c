//! Times and durations as people type and read them.

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp, Zoned};

const TIME_FORMS: &str = "expected a time such as 2026-03-01T14:05:00Z, '2026-03-01 14:05' in this machine's zone, 1772373900 or '10m ago'";
/// A larger Unix time is in milliseconds. In seconds it would be after the year 5000.
const UNIX_S_MAX: f64 = 1e11;

/// A time as Unix milliseconds.
pub fn parse_time(text: &str) -> Result<u64, &'static str> {
    parse_at(text, &Zoned::now())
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
    } else if let Ok(time) = with_plain_offset(text).parse::<Timestamp>() {
        time.as_millisecond()
    } else {
        let local = now.time_zone().to_ambiguous_timestamp(text.parse::<DateTime>().map_err(|_| TIME_FORMS)?);
        let time = local
            .unambiguous()
            .map_err(|_| "the clocks change at that local time: add its offset, such as +02:00")?;
        time.as_millisecond()
    };
    u64::try_from(unix_ms).ok().filter(|_| Timestamp::from_millisecond(unix_ms).is_ok()).ok_or(TIME_FORMS)
}

/// `14:05 UTC` as `14:05Z`, and `14:05 +01:00` without its space.
fn with_plain_offset(text: &str) -> String {
    text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-")
}

/// A duration such as `7d` or `90s`.
pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let span = text.parse::<Span>().ok().filter(|span| span.is_positive());
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    duration.map(|duration| duration.unsigned_abs()).ok_or("expected a duration such as 7d, 12h or 30m")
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
            &"9".repeat(30),
        ] {
            assert!(parse_at(text, &now).is_err(), "{text}");
        }
        assert_eq!(parse_duration("1w 1d"), Ok(Duration::from_secs(8 * 86_400)));
        assert!(["7", "0s", "1mo", "1h ago"].iter().all(|text| parse_duration(text).is_err()));
    }
}
