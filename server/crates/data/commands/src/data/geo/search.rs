//! GEOSEARCH, GEOSEARCHSTORE and the GEORADIUS commands.

use carousel_protocol::command_table::{CommandId, CommandSpec};
use carousel_protocol::resp::{Argv, ReplyWriter};
use carousel_store::{Item, SortedSetRef};

use super::area::Area;
use super::grid::Point;
use super::query::{Details, Order, Query};
use super::{reply_distance, reply_point};
use crate::data::exec::{Exec, Outcome, view};
use crate::data::sorted_set::store;
use crate::effect::ItemsBuf;
use crate::error::CommandError;

/// A member inside the area.
struct Found<'t> {
    member: Item<'t>,
    score: f64,
    /// From the centre, in the unit of the request.
    distance: f64,
}

/// Runs any of the six search commands.
pub(super) fn search(spec: &CommandSpec, exec: &mut Exec<'_>, argv: Argv<'_>) -> Outcome {
    let (at, key) = exec.key_of_any_slot(argv, if spec.id == CommandId::GeoSearchStore { 2 } else { 1 });
    let hasher = *exec.tables.hasher();
    let set = view::<SortedSetRef<'_>>(exec.tables.read(at, key, exec.now.unix_ms, exec.effects))?;
    let query = Query::parse(spec.id, argv, &|member| {
        let unknown = CommandError::Argument("could not decode requested zset member");
        set.map(|set| set.score(&hasher, member).map(Point::of_score).ok_or(unknown)).transpose()
    })?;
    let found = set.map_or_else(Vec::new, |set| find(set, &query));
    let Some(destination) = query.destination else {
        exec.reply.array(found.len());
        found.iter().for_each(|found| reply_member(&mut exec.reply, found, query.details));
        return Ok(());
    };
    let mut pairs = ItemsBuf::new();
    let count = found.len();
    for found in found {
        pairs.push_score(if query.stores_distance { found.distance } else { found.score });
        pairs.push(found.member.as_bytes());
    }
    store(exec, exec.at(destination), destination, &pairs)?;
    exec.reply.integer(count as i64);
    Ok(())
}

fn find<'t>(set: SortedSetRef<'t>, query: &Query<'_>) -> Vec<Found<'t>> {
    let (centre, (shape, unit_m)) =
        query.centre.zip(query.shape).expect("a query on an existing key has an area");
    let area = Area { centre, shape };
    let count = query.count.unwrap_or(usize::MAX);
    let candidates = area.cells().into_iter().flat_map(|cell| {
        let scores = cell.scores();
        let first = set.partition_point_by_score(|score| score < scores.start);
        set.iter_from(first).take_while(move |(score, _)| *score < scores.end)
    });
    let inside = candidates.filter_map(|(score, member)| {
        let distance = area.distance_m(Point::of_score(score))? / unit_m;
        Some(Found { member, score, distance })
    });
    let mut found: Vec<_> = inside.take(if query.takes_any { count } else { usize::MAX }).collect();
    match query.order {
        None => {}
        Some(Order::NearestFirst) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(Order::FarthestFirst) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
    }
    found.truncate(count);
    found
}

fn reply_member(reply: &mut ReplyWriter<'_>, found: &Found<'_>, details: Details) {
    if details.count() > 0 {
        reply.array(1 + details.count());
    }
    reply.bulk(found.member.as_bytes());
    if details.distance {
        reply_distance(reply, found.distance);
    }
    if details.score {
        reply.integer(found.score as i64);
    }
    if details.coordinates {
        reply_point(reply, Point::of_score(found.score));
    }
}
