//! Points and circles on the Earth.
//!
//! A point is indexed as one number: the row of its cell in a grid, and then the column. So a band of latitudes is a range of
//! numbers, and a query measures the distance only to the points in its band.

use std::ops::RangeInclusive;

use crate::error::{Error, Result};
use crate::words::{factor, number, upper};

/// The radius that `GEODIST` uses.
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// The rows of the grid, and its columns. A cell is at most 0.6 m wide, and a double holds its number exactly.
const CELLS: f64 = (1 << 26) as f64;

/// In degrees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    longitude: f64,
    latitude: f64,
}

#[derive(Debug)]
pub(crate) struct Circle {
    centre: Point,
    radius_m: f64,
}

impl Point {
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0).then_some(Self { longitude, latitude })
    }

    /// Reads `longitude,latitude`. A space may stand for the comma.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok()?.trim();
        let (longitude, latitude) = text.split_once(',').or_else(|| text.split_once(' '))?;
        Self::new(number(longitude.as_bytes())?, number(latitude.as_bytes())?)
    }

    pub(crate) fn cell(self) -> f64 {
        let step = |share: f64| ((share + 0.5) * CELLS).floor().clamp(0.0, CELLS - 1.0);
        step(self.latitude / 180.0) * CELLS + step(self.longitude / 360.0)
    }

    fn centre_of(cell: f64) -> Self {
        let row = (cell / CELLS).floor();
        let share = |step: f64| (step + 0.5) / CELLS - 0.5;
        Self { longitude: 360.0 * share(cell - row * CELLS), latitude: 180.0 * share(row) }
    }

    pub(crate) fn distance_m(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let narrowing = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude - other.latitude)
            + narrowing * haversine(self.longitude - other.longitude);
        2.0 * EARTH_RADIUS_M * sum.sqrt().min(1.0).asin()
    }
}

impl Circle {
    pub(crate) fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Self> {
        let centre = number(longitude).zip(number(latitude)).and_then(|(x, y)| Point::new(x, y));
        let centre = centre.ok_or_else(|| {
            Error::invalid("a longitude must be from -180 to 180, and a latitude from -90 to 90")
        })?;
        let unit_m = match &*upper(unit) {
            "M" => 1.0,
            "KM" => 1000.0,
            "MI" => 1609.34,
            "FT" => 0.3048,
            _ => return Err(Error::unsupported("unit of distance", unit)),
        };
        // The centre is rounded as the points are, so that any radius finds a point at the centre.
        Ok(Self { centre: Point::centre_of(centre.cell()), radius_m: factor("the radius", radius)? * unit_m })
    }

    /// The cells at the circle's latitudes.
    pub(crate) fn band(&self) -> RangeInclusive<f64> {
        let reach = (self.radius_m / EARTH_RADIUS_M).to_degrees();
        let corner =
            |sign: f64| Point { longitude: sign * 180.0, latitude: self.centre.latitude + sign * reach };
        corner(-1.0).cell()..=corner(1.0).cell()
    }

    pub(crate) fn contains(&self, cell: f64) -> bool {
        self.centre.distance_m(Point::centre_of(cell)) <= self.radius_m
    }
}
