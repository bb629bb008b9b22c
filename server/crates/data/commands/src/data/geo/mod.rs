//! Geospatial commands. They work on sorted sets whose scores encode positions; see `grid`.

mod area;
mod grid;
mod query;
mod search;

use arrayvec::ArrayString;
use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_store::SortedSetRef;

use self::grid::Point;
use super::exec::{Exec, Outcome, view};
use super::sorted_set::{AddOptions, parse_score, set_scores};
use crate::error::CommandError;

/// Runs a geospatial command.
pub(super) fn execute(spec: &'static CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    match spec.id {
        CommandId::GeoAdd => geoadd(exec, argv),
        CommandId::GeoPos => geopos(exec, argv),
        CommandId::GeoDist => geodist(exec, argv),
        CommandId::GeoHash => geohash(exec, argv),
        CommandId::GeoSearch
        | CommandId::GeoSearchStore
        | CommandId::GeoRadius
        | CommandId::GeoRadiusRo
        | CommandId::GeoRadiusByMember
        | CommandId::GeoRadiusByMemberRo => search::search(spec, exec, argv),
        _ => unreachable!("{} has no handler", spec.name),
    }
}

/// `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]`
fn geoadd(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let mut options = AddOptions::default();
    let mut first = 2;
    while first < argv.len() {
        let is = |name: &str| argv.get(first).eq_ignore_ascii_case(name.as_bytes());
        match () {
            () if is("NX") => options.is_nx = true,
            () if is("XX") => options.is_xx = true,
            () if is("CH") => options.counts_changed = true,
            () => break,
        }
        first += 1;
    }
    if first == argv.len() || !(argv.len() - first).is_multiple_of(3) || options.is_nx && options.is_xx {
        return Err(CommandError::Syntax);
    }
    let scored = |at: usize| Ok((parse_point(argv.get(at), argv.get(at + 1))?.score(), argv.get(at + 2)));
    let members = (first..argv.len()).step_by(3).map(scored).collect::<Result<Vec<_>, CommandError>>()?;
    set_scores(exec, argv, &options, &members)
}

/// `GEOPOS key [member ...]`
fn geopos(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    each_position(exec, argv, |reply, point| match point {
        Some(point) => reply_point(reply, point),
        None => reply.null_array(),
    })
}

/// `GEOHASH key [member ...]`
fn geohash(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    each_position(exec, argv, |reply, point| match point {
        Some(point) => reply.bulk(&point.geohash()),
        None => reply.null(),
    })
}

/// Replies with an array that has an element for each member of the request.
fn each_position(
    exec: &mut Exec<'_>,
    argv: Argv<'_>,
    write: impl Fn(&mut ReplyWriter<'_>, Option<Point>),
) -> Outcome {
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let set = view::<SortedSetRef<'_>>(exec.tables.read(at, key, exec.now.unix_ms, exec.effects))?;
    exec.reply.array(argv.len() - 2);
    for member in argv.skip(2) {
        write(&mut exec.reply, set.and_then(|set| set.score(&hasher, member)).map(Point::of_score));
    }
    Ok(())
}

/// `GEODIST key member member [M | KM | FT | MI]`
fn geodist(exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let unit_m = match argv.len() {
        4 => 1.0,
        5 => parse_unit_m(argv.get(4))?,
        _ => return Err(CommandError::Syntax),
    };
    let (at, key) = exec.first_key(argv);
    let hasher = *exec.tables.hasher();
    let set = exec.read_as::<SortedSetRef<'_>>(at, key)?;
    match [2, 3].map(|index| set?.score(&hasher, argv.get(index)).map(Point::of_score)) {
        [Some(from), Some(to)] => reply_distance(&mut exec.reply, from.distance_m(to) / unit_m),
        _ => exec.reply.null(),
    }
    Ok(())
}

fn parse_point(longitude: &[u8], latitude: &[u8]) -> Result<Point, CommandError> {
    let degrees = |text| parse_score(text).ok_or(CommandError::NotAFloat);
    let (longitude, latitude) = (degrees(longitude)?, degrees(latitude)?);
    Point::new(longitude, latitude)
        .ok_or_else(|| CommandError::Coordinates { pair: format!("{longitude:.6},{latitude:.6}") })
}

/// The length of a unit in metres.
fn parse_unit_m(name: &[u8]) -> Result<f64, CommandError> {
    const UNITS: [(&[u8], f64); 4] = [(b"M", 1.0), (b"KM", 1000.0), (b"FT", 0.3048), (b"MI", 1609.34)];
    let unit = UNITS.iter().find(|(unit, _)| name.eq_ignore_ascii_case(unit));
    unit.map(|(_, metres)| *metres)
        .ok_or(CommandError::Argument("unsupported unit provided. please use M, KM, FT, MI"))
}

/// Coordinates have 17 decimals without trailing zeros, as in Redis 7.2.
fn reply_point(reply: &mut ReplyWriter<'_>, point: Point) {
    reply.array(2);
    for degrees in [point.longitude, point.latitude] {
        reply.double_as(fixed_text(degrees, 17).trim_end_matches('0').trim_end_matches('.'));
    }
}

/// A distance is a string in RESP3 too.
fn reply_distance(reply: &mut ReplyWriter<'_>, distance: f64) {
    reply.bulk(fixed_text(distance, 4).as_bytes());
}

/// The text of `{value:.decimals$}` for a coordinate or a distance on Earth, with up to 17 decimals. Those fit 128-bit integers,
/// which are several times as fast as the general algorithm.
fn fixed_text(value: f64, decimals: u32) -> ArrayString<40> {
    const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
    let bits = value.abs().to_bits();
    // The magnitude is `mantissa / 2^shift`. Whatever needs a longer shift rounds to zero.
    let mantissa = bits & ((1 << FRACTION_BITS) - 1) | 1 << FRACTION_BITS;
    let shift = 1075_u64.saturating_sub(bits >> FRACTION_BITS).clamp(1, 127);
    let unit = 10_u64.pow(decimals);
    let exact = u128::from(mantissa) * u128::from(unit);
    // A tie rounds to the even neighbour.
    let rounded = ((exact + (1 << (shift - 1)) - 1 + (exact >> shift & 1)) >> shift) as u64;
    let mut digits = itoa::Buffer::new();
    let mut text = ArrayString::new();
    if value.is_sign_negative() {
        text.push('-');
    }
    text.push_str(digits.format(rounded / unit));
    text.push('.');
    // The unit's 1 keeps the leading zeros.
    text.push_str(&digits.format(unit + rounded % unit)[1..]);
    text
}

#[cfg(test)]
mod tests {
    use super::fixed_text;

    #[test]
    fn fixed_decimals_are_those_of_the_standard_library() {
        let spread = (1..20_000).map(|step| (f64::from(step) * 0.618_033_988_749).fract() * 360.0 - 180.0);
        let halves = (0..80).flat_map(|power| [1.0, 3.0, -5.0].map(|odd| odd / 2_f64.powi(power)));
        for value in
            spread.chain(halves).chain([0.0, -0.0, 180.0, -180.0, 0.999_999, f64::MIN_POSITIVE / 2.0])
        {
            assert_eq!(*fixed_text(value, 17), format!("{value:.17}"));
            for distance in [value, value * 400_000.0] {
                assert_eq!(*fixed_text(distance, 4), format!("{distance:.4}"));
            }
        }
    }
}
