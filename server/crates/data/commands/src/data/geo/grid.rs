//! Points on the earth and the grid that turns them into scores.
//!
//! At level `n` the map has 2^n columns and 2^n rows. A cell's code interleaves the bits of its column and row, so the cells
//! inside a larger cell have consecutive codes. A member's score is the code of its cell at level 26, as in Redis.

use std::ops::Range;

/// The radius of the sphere that Redis measures on.
pub(super) const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
pub(super) const LEVEL_MAX: u32 = 26;

const LONGITUDE: Axis = Axis { max: 180.0 };
/// The limit of the Web Mercator projection.
const LATITUDE: Axis = Axis { max: 85.051_128_78 };
/// Standard geohash strings go up to the poles.
const GEOHASH_LATITUDE: Axis = Axis { max: 90.0 };

/// Degrees from `-max` to `max`.
#[derive(Clone, Copy)]
struct Axis {
    max: f64,
}

impl Axis {
    fn index_of(self, degrees: f64, level: u32) -> u32 {
        ((degrees + self.max) / (2.0 * self.max) * f64::from(1u32 << level)) as u32
    }

    fn span_of(self, index: u32, level: u32) -> Range<f64> {
        let edge = |index: f64| -self.max + index / f64::from(1u32 << level) * (2.0 * self.max);
        edge(index.into())..edge(f64::from(index) + 1.0)
    }

    fn middle_of(self, index: u32) -> f64 {
        let span = self.span_of(index, LEVEL_MAX);
        ((span.start + span.end) / 2.0).clamp(-self.max, self.max)
    }
}

/// A position in degrees.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// `None` outside the map.
    pub(super) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= LONGITUDE.max && latitude.abs() <= LATITUDE.max)
            .then_some(Self { longitude, latitude })
    }

    /// The middle of the cell that a score names. Any score gives some point on the map.
    pub(super) fn of_score(score: f64) -> Self {
        let code = score as u64;
        Self {
            longitude: LONGITUDE.middle_of(even_bits(code >> 1)),
            latitude: LATITUDE.middle_of(even_bits(code)),
        }
    }

    pub(super) fn score(self) -> f64 {
        Cell::around(self, LEVEL_MAX).code() as f64
    }

    /// The standard geohash. A score has bits for ten characters; the eleventh is always `0`.
    pub(super) fn geohash(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let row = GEOHASH_LATITUDE.index_of(self.latitude, LEVEL_MAX);
        let code = Cell { row, ..Cell::around(self, LEVEL_MAX) }.code();
        std::array::from_fn(|at| if at < 10 { DIGITS[(code >> (47 - 5 * at)) as usize % 32] } else { b'0' })
    }

    /// The great-circle distance, by the haversine formula.
    pub(super) fn distance_m(self, other: Self) -> f64 {
        let across = ((other.longitude.to_radians() - self.longitude.to_radians()) / 2.0).sin();
        if across == 0.0 {
            return self.north_south_distance_m(other);
        }
        let from = self.latitude.to_radians();
        let to = other.latitude.to_radians();
        let along = ((to - from) / 2.0).sin();
        let haversine = along * along + from.cos() * to.cos() * across * across;
        // Rounding can take opposite points just above 1.
        2.0 * EARTH_RADIUS_M * haversine.min(1.0).sqrt().asin()
    }

    pub(super) fn north_south_distance_m(self, other: Self) -> f64 {
        EARTH_RADIUS_M * (other.latitude.to_radians() - self.latitude.to_radians()).abs()
    }
}

/// A cell of the grid. Points on the map's northern or eastern edge are in a row or column just beyond the last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    level: u32,
}

impl Cell {
    pub(super) fn around(point: Point, level: u32) -> Self {
        Self {
            column: LONGITUDE.index_of(point.longitude, level),
            row: LATITUDE.index_of(point.latitude, level),
            level,
        }
    }

    /// The cell that many steps to the east and north. Both directions wrap around.
    pub(super) fn moved(self, east: i32, north: i32) -> Self {
        let step = |index: u32, by: i32| {
            if by == 0 { index } else { index.wrapping_add_signed(by) % (1 << self.level) }
        };
        Self { column: step(self.column, east), row: step(self.row, north), ..self }
    }

    pub(super) fn longitudes(self) -> Range<f64> {
        LONGITUDE.span_of(self.column, self.level)
    }

    pub(super) fn latitudes(self) -> Range<f64> {
        LATITUDE.span_of(self.row, self.level)
    }

    /// The scores of the members inside it.
    pub(super) fn scores(self) -> Range<f64> {
        let shift = 2 * (LEVEL_MAX - self.level);
        (self.code() << shift) as f64..((self.code() + 1) << shift) as f64
    }

    fn code(self) -> u64 {
        spread_bits(self.column) << 1 | spread_bits(self.row)
    }
}

/// Runs of 1, 2, 4, ... 32 ones, with as many zeros between them.
const RUNS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0F0F_0F0F_0F0F_0F0F,
    0x00FF_00FF_00FF_00FF,
    0x0000_FFFF_0000_FFFF,
    0x0000_0000_FFFF_FFFF,
];

/// Moves bit `n` to bit `2n`.
fn spread_bits(value: u32) -> u64 {
    (0..5).rfold(value.into(), |bits: u64, step| (bits | bits << (1 << step)) & RUNS[step])
}

/// Moves bit `2n` to bit `n`, and drops the odd ones.
fn even_bits(value: u64) -> u32 {
    (0..5).fold(value & RUNS[0], |bits, step| (bits | bits >> (1 << step)) & RUNS[step + 1]) as u32
}
