//! The arguments of GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS commands.

use carousel_protocol::command_table::CommandId;
use carousel_protocol::resp::Argv;

use super::area::Shape;
use super::grid::Point;
use super::{parse_point, parse_unit_m};
use crate::data::exec::integer;
use crate::data::sorted_set::parse_score;
use crate::error::CommandError;

#[derive(Default)]
pub(super) struct Query<'a> {
    /// `None` only where the centre is a member and the key does not exist.
    pub(super) centre: Option<Point>,
    /// The shape, and the length in metres of the unit that it was given in. May be `None` in the same case.
    pub(super) shape: Option<(Shape, f64)>,
    pub(super) order: Option<Order>,
    pub(super) count: Option<usize>,
    /// `ANY`: stop at `count` members, whether or not they are the nearest.
    pub(super) takes_any: bool,
    pub(super) details: Details,
    pub(super) destination: Option<&'a [u8]>,
    /// `STOREDIST`
    pub(super) stores_distance: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

/// What the reply shows beside each member's name.
#[derive(Clone, Copy, Default)]
pub(super) struct Details {
    pub(super) distance: bool,
    pub(super) score: bool,
    pub(super) coordinates: bool,
}

impl Details {
    pub(super) fn count(self) -> usize {
        usize::from(self.distance) + usize::from(self.score) + usize::from(self.coordinates)
    }
}

/// Gives a member's position: `None` if the key does not exist, an error if only the member does not.
pub(super) type Locate<'l> = &'l dyn Fn(&[u8]) -> Result<Option<Point>, CommandError>;

impl<'a> Query<'a> {
    pub(super) fn parse(
        command: CommandId,
        argv: Argv<'a>,
        locate: Locate<'_>,
    ) -> Result<Self, CommandError> {
        let mut query = Self::default();
        match command {
            CommandId::GeoSearch => query.parse_search(argv, 2, locate)?,
            CommandId::GeoSearchStore => {
                query.destination = Some(argv.get(1));
                query.parse_search(argv, 3, locate)?;
            }
            CommandId::GeoRadius | CommandId::GeoRadiusRo => {
                query.centre = Some(parse_point(argv.get(2), argv.get(3))?);
                query.shape = Some(parse_circle(argv.get(4), argv.get(5))?);
                query.parse_radius_options(command, argv, 6)?;
            }
            CommandId::GeoRadiusByMember | CommandId::GeoRadiusByMemberRo => {
                query.centre = locate(argv.get(2))?;
                query.shape = query.centre.map(|_| parse_circle(argv.get(3), argv.get(4))).transpose()?;
                query.parse_radius_options(command, argv, 5)?;
            }
            other => unreachable!("{other:?} is no search"),
        }
        if query.takes_any && query.count.is_none() {
            return Err(CommandError::Argument("the ANY argument requires COUNT argument"));
        }
        if query.count.is_some() && !query.takes_any {
            query.order.get_or_insert(Order::NearestFirst);
        }
        Ok(query)
    }

    fn parse_radius_options(
        &mut self,
        command: CommandId,
        argv: Argv<'a>,
        mut at: usize,
    ) -> Result<(), CommandError> {
        let may_store = matches!(command, CommandId::GeoRadius | CommandId::GeoRadiusByMember);
        while at < argv.len() {
            let is = |name: &str| argv.get(at).eq_ignore_ascii_case(name.as_bytes());
            if may_store && (is("STORE") || is("STOREDIST")) && at + 1 < argv.len() {
                self.destination = Some(argv.get(at + 1));
                self.stores_distance = is("STOREDIST");
                at += 2;
            } else {
                at += self.parse_common_option(argv, at)?;
            }
        }
        self.refuse_stored_details("STORE option in GEORADIUS")
    }

    fn parse_search(
        &mut self,
        argv: Argv<'a>,
        mut at: usize,
        locate: Locate<'_>,
    ) -> Result<(), CommandError> {
        // An option may be repeated, but not mixed with its alternative.
        let mut from_member = false;
        let mut from_point = false;
        let mut by_radius = false;
        let mut by_box = false;
        while at < argv.len() {
            let is = |name: &str, values: usize| {
                argv.get(at).eq_ignore_ascii_case(name.as_bytes()) && at + values < argv.len()
            };
            let value = |nth: usize| argv.get(at + nth);
            at += if is("FROMMEMBER", 1) && !from_point {
                self.centre = locate(value(1))?;
                from_member = true;
                2
            } else if is("FROMLONLAT", 2) && !from_member {
                self.centre = Some(parse_point(value(1), value(2))?);
                from_point = true;
                3
            } else if is("BYRADIUS", 2) && !by_box {
                self.shape = Some(parse_circle(value(1), value(2))?);
                by_radius = true;
                3
            } else if is("BYBOX", 3) && !by_radius {
                self.shape = Some(parse_box(value(1), value(2), value(3))?);
                by_box = true;
                4
            } else if is("STOREDIST", 0) && self.destination.is_some() {
                self.stores_distance = true;
                1
            } else {
                self.parse_common_option(argv, at)?
            };
        }
        self.refuse_stored_details("GEOSEARCHSTORE")?;
        let lacks = |options| CommandError::GeoSearchLacks {
            options,
            command: String::from_utf8_lossy(argv.get(0)).into_owned(),
        };
        if !from_member && !from_point {
            return Err(lacks("FROMMEMBER or FROMLONLAT"));
        }
        if self.shape.is_none() {
            return Err(lacks("BYRADIUS and BYBOX"));
        }
        Ok(())
    }

    /// Reads an option that all searches have; returns how many arguments it took.
    fn parse_common_option(&mut self, argv: Argv<'a>, at: usize) -> Result<usize, CommandError> {
        let is = |name: &str| argv.get(at).eq_ignore_ascii_case(name.as_bytes());
        match () {
            () if is("WITHDIST") => self.details.distance = true,
            () if is("WITHHASH") => self.details.score = true,
            () if is("WITHCOORD") => self.details.coordinates = true,
            () if is("ANY") => self.takes_any = true,
            () if is("ASC") => self.order = Some(Order::NearestFirst),
            () if is("DESC") => self.order = Some(Order::FarthestFirst),
            () if is("COUNT") && at + 1 < argv.len() => {
                let count = usize::try_from(integer(argv.get(at + 1))?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or(CommandError::Argument("COUNT must be > 0"))?);
                return Ok(2);
            }
            () => return Err(CommandError::Syntax),
        }
        Ok(1)
    }

    fn refuse_stored_details(&self, storing: &'static str) -> Result<(), CommandError> {
        if self.destination.is_some() && self.details.count() > 0 {
            return Err(CommandError::GeoStoreWithDetails { storing });
        }
        Ok(())
    }
}

fn parse_circle(radius: &[u8], unit: &[u8]) -> Result<(Shape, f64), CommandError> {
    let radius = parse_score(radius).ok_or(CommandError::Argument("need numeric radius"))?;
    if radius < 0.0 {
        return Err(CommandError::Argument("radius cannot be negative"));
    }
    let unit_m = parse_unit_m(unit)?;
    Ok((Shape::Circle { radius_m: radius * unit_m }, unit_m))
}

fn parse_box(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Shape, f64), CommandError> {
    let width = parse_score(width).ok_or(CommandError::Argument("need numeric width"))?;
    let height = parse_score(height).ok_or(CommandError::Argument("need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(CommandError::Argument("height or width cannot be negative"));
    }
    let unit_m = parse_unit_m(unit)?;
    Ok((Shape::Box { half_width_m: width * unit_m / 2.0, half_height_m: height * unit_m / 2.0 }, unit_m))
}
