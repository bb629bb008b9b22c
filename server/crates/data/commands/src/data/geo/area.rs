//! The area of a search, and the grid cells in which its members are.
//!
//! A search reads at most nine cells: the one around the centre and its neighbours, at a level where they are about as large
//! as the area. The level and the order of the cells are those of Redis, because unsorted replies and `ANY` show them.

use super::grid::{Cell, EARTH_RADIUS_M, LEVEL_MAX, Point};

/// Sizes are in metres.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Shape {
    Circle { radius_m: f64 },
    Box { half_width_m: f64, half_height_m: f64 },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Area {
    pub(super) centre: Point,
    pub(super) shape: Shape,
}

/// The degrees that an area reaches. They may lie outside the map.
struct Bounds {
    west: f64,
    east: f64,
    south: f64,
    north: f64,
}

impl Area {
    /// The distance from the centre to a point inside; `None` for one outside.
    pub(super) fn distance_m(&self, point: Point) -> Option<f64> {
        match self.shape {
            // This needs no trigonometry. The added metre covers the rounding of the exact formula.
            Shape::Circle { radius_m } if self.centre.north_south_distance_m(point) > radius_m + 1.0 => None,
            Shape::Circle { radius_m } => {
                Some(self.centre.distance_m(point)).filter(|found| *found <= radius_m)
            }
            Shape::Box { half_width_m, half_height_m } => {
                let abreast = Point { latitude: point.latitude, ..self.centre };
                let is_inside = point.north_south_distance_m(self.centre) <= half_height_m
                    && point.distance_m(abreast) <= half_width_m;
                is_inside.then(|| self.centre.distance_m(point))
            }
        }
    }

    /// The cells to read, each once.
    pub(super) fn cells(&self) -> Vec<Cell> {
        /// Steps to the east and north.
        const NEIGHBOURS: [(i32, i32); 9] =
            [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
        let bounds = self.bounds();
        let mut level = self.level();
        let mut middle = Cell::around(self.centre, level);
        let is_too_fine = middle.moved(0, 1).latitudes().end < bounds.north
            || middle.moved(0, -1).latitudes().start > bounds.south
            || middle.moved(1, 0).longitudes().end < bounds.east
            || middle.moved(-1, 0).longitudes().start > bounds.west;
        if is_too_fine && level > 1 {
            level -= 1;
            middle = Cell::around(self.centre, level);
        }
        let longitudes = middle.longitudes();
        let latitudes = middle.latitudes();
        let mut cells = Vec::with_capacity(NEIGHBOURS.len());
        for (east, north) in NEIGHBOURS {
            let is_out_of_reach = north < 0 && latitudes.start < bounds.south
                || north > 0 && latitudes.end > bounds.north
                || east < 0 && longitudes.start < bounds.west
                || east > 0 && longitudes.end > bounds.east;
            let cell = middle.moved(east, north);
            // At level 1 a neighbour is on both sides.
            if (level == 1 || !is_out_of_reach) && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }

    fn bounds(&self) -> Bounds {
        let (half_width_m, half_height_m) = match self.shape {
            Shape::Circle { radius_m } => (radius_m, radius_m),
            Shape::Box { half_width_m, half_height_m } => (half_width_m, half_height_m),
        };
        let Point { longitude, latitude } = self.centre;
        let up = (half_height_m / EARTH_RADIUS_M).to_degrees();
        // The area spans the most degrees of longitude at the edge that is nearest to a pole.
        let widest = latitude.abs() + up;
        let across = if widest < 90.0 {
            (half_width_m / EARTH_RADIUS_M / widest.to_radians().cos()).to_degrees()
        } else {
            f64::INFINITY
        };
        Bounds {
            west: longitude - across,
            east: longitude + across,
            south: latitude - up,
            north: latitude + up,
        }
    }

    /// The level whose cells are a few times as wide as the area's radius.
    fn level(&self) -> u32 {
        const HALF_EQUATOR_M: f64 = 20_037_726.37;
        let radius_m = match self.shape {
            Shape::Circle { radius_m } => radius_m,
            Shape::Box { half_width_m, half_height_m } => half_width_m.hypot(half_height_m),
        };
        let doublings =
            (0..32).take_while(|&times| radius_m * 2f64.powi(times) < HALF_EQUATOR_M).count() as u32;
        // Cells get narrower towards the poles.
        let latitude = self.centre.latitude.abs();
        let coarser = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        doublings.saturating_sub(coarser).clamp(1, LEVEL_MAX)
    }
}
