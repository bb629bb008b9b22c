//! A stream that all clients use as a queue, through one consumer group.
//!
//! Ids only grow, whichever node gives them and whatever its clock shows. The group delivers no entry twice. In the end
//! every entry that somebody was told of is there, and it is pending exactly as the replies have said.

use std::collections::{BTreeMap, BTreeSet};

use carousel_protocol::resp::Reply;
use carousel_protocol::{Database, SlotId};
use carousel_store::{Stream, StreamId};

use super::random::Rng;

/// A request on a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueueOp {
    /// XGROUP CREATE.
    Create,
    /// XADD of the job of that number. Its id must be above the other, which was known when it began.
    Add(u64, StreamId),
    /// XREADGROUP by that consumer.
    Take(u8),
    /// XACK.
    Ack(StreamId),
    /// XREVRANGE of the last entry, whose id must not be below this one.
    Last(StreamId),
}

/// See the module.
pub struct Queue {
    /// Its slot.
    pub slot: SlotId,
    /// Its database.
    pub database: Database,
    /// Its key.
    pub key: Vec<u8>,
    /// The slot has officially lost data, and the queue is not used any more.
    pub retired: bool,
    has_group: bool,
    jobs_begun: u64,
    /// The job of each id that somebody was told of.
    jobs: BTreeMap<StreamId, u64>,
    delivered: BTreeSet<StreamId>,
    /// Delivered, and no XACK has begun.
    pending: BTreeSet<StreamId>,
    acknowledged: BTreeSet<StreamId>,
}

impl Queue {
    /// A queue whose key does not exist.
    pub fn new(slot: SlotId, database: Database, key: Vec<u8>) -> Self {
        Self {
            slot,
            database,
            key,
            retired: false,
            has_group: false,
            jobs_begun: 0,
            jobs: BTreeMap::new(),
            delivered: BTreeSet::new(),
            pending: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
        }
    }

    /// Chooses a request that begins now.
    pub fn begin(&mut self, rng: &mut Rng) -> QueueOp {
        let newest = self.jobs.last_key_value().map_or(StreamId::ZERO, |(id, _)| *id);
        match rng.below(10) {
            0..5 if !self.has_group => QueueOp::Create,
            0..3 => QueueOp::Take(rng.below(3) as u8),
            3 if !self.pending.is_empty() => QueueOp::Ack(self.pending.pop_first().expect("not empty")),
            4 => QueueOp::Last(newest),
            _ => {
                self.jobs_begun += 1;
                QueueOp::Add(self.jobs_begun, newest)
            }
        }
    }

    /// The arguments of a request.
    pub fn request(&self, op: QueueOp) -> Vec<Vec<u8>> {
        let line = match op {
            QueueOp::Create => "XGROUP CREATE KEY g 0 MKSTREAM".into(),
            // So long that a few entries fill a step of a transfer.
            QueueOp::Add(job, _) => format!("XADD KEY * job {job:0>300}"),
            QueueOp::Take(consumer) => format!("XREADGROUP GROUP g c{consumer} COUNT 2 STREAMS KEY >"),
            QueueOp::Ack(id) => format!("XACK KEY g {id}"),
            QueueOp::Last(_) => "XREVRANGE KEY + - COUNT 1".into(),
        };
        line.split(' ').map(|word| if word == "KEY" { self.key.clone() } else { word.into() }).collect()
    }

    /// A request was answered.
    pub fn answered(&mut self, op: QueueOp, reply: &Reply) -> Result<(), String> {
        let is_possible = match (op, reply) {
            (QueueOp::Create, _) => {
                self.has_group = true;
                true
            }
            (QueueOp::Add(job, newest), id) => id_of(id) > newest && self.learn(id_of(id), job),
            (QueueOp::Take(_), Reply::Null) => true,
            (QueueOp::Take(_), Reply::Array(streams)) => items(&items(&streams[0])[1]).iter().all(|entry| {
                let (id, job) = entry_of(entry);
                self.learn(id, job) && self.delivered.insert(id) && self.pending.insert(id)
            }),
            (QueueOp::Ack(id), Reply::Integer(1)) => self.acknowledged.insert(id),
            (QueueOp::Last(newest), Reply::Array(entries)) => match entries.first().map(entry_of) {
                Some((id, job)) => id >= newest && self.learn(id, job),
                None => newest == StreamId::ZERO,
            },
            _ => false,
        };
        if is_possible { Ok(()) } else { Err(format!("slot {}: {op:?} was answered {reply:?}", self.slot)) }
    }

    /// Compares with what a primary holds at rest.
    pub fn compare(&self, stream: Option<&Stream>) -> Result<(), String> {
        let job_at = |id| Some(number(stream?.entries().get(id)?.items().nth(1)?.as_bytes()));
        let group = stream.and_then(|stream| stream.groups().get(b"g"));
        let is_pending = |id: &&StreamId| group.is_some_and(|group| group.pending(**id).is_some());
        let read_through = group.map_or(StreamId::ZERO, |group| group.cursor.last_id);
        let faults = [
            ("is lost", self.jobs.iter().find(|(id, job)| job_at(**id) != Some(**job)).map(|(id, _)| id)),
            ("is no longer pending", self.pending.iter().find(|id| !is_pending(id))),
            ("is pending again", self.acknowledged.iter().find(is_pending)),
            ("would be delivered again", self.delivered.last().filter(|id| **id > read_through)),
        ];
        match faults.into_iter().find_map(|(what, id)| Some((what, id?))) {
            Some((what, id)) => Err(format!("slot {}: entry {id} {what} in the end", self.slot)),
            None => Ok(()),
        }
    }

    /// Notes the job of an id; false if the id was another job's.
    fn learn(&mut self, id: StreamId, job: u64) -> bool {
        *self.jobs.entry(id).or_insert(job) == job
    }
}

fn items(reply: &Reply) -> &[Reply] {
    let Reply::Array(items) = reply else { panic!("{reply:?} is no array") };
    items
}

fn text(reply: &Reply) -> &[u8] {
    let Reply::Bulk(text) = reply else { panic!("{reply:?} is no string") };
    text
}

fn number(text: &[u8]) -> u64 {
    String::from_utf8_lossy(text).parse().expect("a number")
}

fn id_of(reply: &Reply) -> StreamId {
    let mut parts = text(reply).split(|byte| *byte == b'-').map(number);
    StreamId { ms: parts.next().expect("a time"), seq: parts.next().expect("a sequence number") }
}

/// The id and the job of an entry.
fn entry_of(entry: &Reply) -> (StreamId, u64) {
    (id_of(&items(entry)[0]), number(text(&items(&items(entry)[1])[1])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_that_goes_back_a_second_delivery_and_a_lost_entry_are_noticed() {
        let mut queue = Queue::new(SlotId::new(0).unwrap(), Database::MAIN, b"q".to_vec());
        let bulk = |text: &str| Reply::Bulk(text.into());
        let id = StreamId { ms: 5, seq: 0 };
        queue.answered(QueueOp::Add(1, StreamId::ZERO), &bulk("5-0")).unwrap();
        queue.answered(QueueOp::Add(2, id), &bulk("4-0")).unwrap_err();
        queue.answered(QueueOp::Add(3, StreamId::ZERO), &bulk("5-0")).unwrap_err();
        let entry = Reply::Array(vec![bulk("5-0"), Reply::Array(vec![bulk("job"), bulk("001")])]);
        let taken = Reply::Array(vec![Reply::Array(vec![bulk("q"), Reply::Array(vec![entry])])]);
        queue.answered(QueueOp::Take(0), &taken).unwrap();
        queue.answered(QueueOp::Take(1), &taken).unwrap_err();
        assert_eq!(queue.compare(None), Err("slot 0: entry 5-0 is lost in the end".into()));
    }
}
