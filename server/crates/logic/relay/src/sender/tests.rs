//! The order in which requests start. The simulator has the faults.

use carousel_protocol::Database;
use carousel_protocol::prefixes::{Rule, Rules};
use carousel_shard::command::{Caller, OwnedCommand};

use super::*;
use crate::wire::{Requests, Status, put_result};

struct Client {
    sender: Sender,
    database: Database,
    routes: Rc<Routes>,
    time: Time,
    is_gone: bool,
    calls: Vec<(CallId, usize)>,
    tasks: Vec<RequestId>,
}

impl Client {
    fn new(lines: &[&str]) -> Self {
        Self::in_database(Database::MAIN, lines)
    }

    fn in_database(database: Database, lines: &[&str]) -> Self {
        let time = Time { mono_ns: 0, counted_ns: 0, timeout_ns: 5 * PAUSE_NS_MAX };
        let mut client = Self {
            sender: Sender::new(1),
            database,
            routes: Rc::new(Routes::alone(1)),
            time,
            is_gone: false,
            calls: Vec::new(),
            tasks: Vec::new(),
        };
        lines.iter().for_each(|line| client.add(line));
        client
    }

    fn add(&mut self, line: &str) {
        let command =
            OwnedCommand::command(self.database, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        let (reach, slot) = match command.slots()[..] {
            [] => (Reach::Message, SlotId::new(0).unwrap()),
            [slot] => (Reach::Slot(slot), slot),
            ref slots => (Reach::Slots(slots.into()), slots[0]),
        };
        let traits = Traits { needs_client: line.starts_with("BLPOP"), ..Traits::of(command.spec) };
        self.sender.add(
            reach,
            traits,
            Caller::internal(self.database, Version::Resp2).request(command.spec, slot, command.argv()),
            None,
        );
    }

    /// Executes a request on one slot directly. A write makes a record.
    fn execute(&mut self, line: &str) {
        let command =
            OwnedCommand::command(self.database, &Vec::from_iter(line.split(' ').map(str::as_bytes)));
        let slot = command.slots()[0];
        let traits = Traits::of(command.spec);
        assert!(self.sender.allows_direct(slot, &self.routes));
        let request = command.request(slot, Version::Resp2);
        let mut direct = self.sender.add_direct(traits, request, None, &self.routes, 0);
        let stamp = &mut direct.stamp;
        stamp.ticket = Some(self.sender.take_tickets(0, &self.routes));
        if traits.writes {
            stamp.receipt.clear();
            stamp.is_recorded = true;
        }
        self.sender.on_direct_reply(direct, Some(request), b"+OK\r\n");
    }

    /// The requests that start now, or after a pause.
    fn started(&mut self) -> Vec<String> {
        let mut actions = Vec::new();
        let mut lines = Vec::new();
        while let Some(pause_ns) =
            self.sender.advance(self.time, &self.routes, &|| self.is_gone, &mut actions)
        {
            self.time.mono_ns += pause_ns;
            self.time.counted_ns += pause_ns;
        }
        for action in actions {
            let requests = match action {
                Action::Send { call, batch, .. } => {
                    let requests = Requests::decode(batch.requests);
                    self.calls.push((call, requests.count()));
                    requests
                }
                Action::Run { id, request } => {
                    self.tasks.push(id);
                    Requests::decode(request)
                }
                other => panic!("{other:?}"),
            };
            lines.extend((0..requests.count()).map(|at| {
                String::from_utf8(Vec::from_iter(requests.get(at).argv.iter()).join(&b' ')).unwrap()
            }));
        }
        lines
    }

    /// Gives this result to all that have started, and returns those that start next.
    fn respond(&mut self, status: Status) -> Vec<String> {
        for (call, count) in self.calls.drain(..) {
            let mut results = Vec::new();
            (0..count).for_each(|_| put_result(&mut results, status, b"TRYAGAIN"));
            self.sender.on_results(self.time, call, results);
        }
        self.tasks.drain(..).for_each(|id| self.sender.on_finished(id, b"+OK\r\n".into()));
        self.started()
    }
}

fn stages(lines: &[&str]) -> Vec<String> {
    stages_of(Client::new(lines))
}

fn stages_of(mut client: Client) -> Vec<String> {
    let stages = std::iter::successors(Some(client.started()), |_| Some(client.respond(Status::Answered)));
    stages.take_while(|lines| !lines.is_empty()).map(|lines| lines.join("; ")).collect()
}

#[test]
fn a_push_waits_for_earlier_writes_to_other_slots_only() {
    assert_eq!(
        stages(&["SET a 1", "RPUSH q a", "SET b 1", "RPUSH q b", "LLEN q"]),
        ["SET a 1; SET b 1", "RPUSH q a; RPUSH q b; LLEN q"]
    );
    assert_eq!(stages(&["SET {q}a 1", "GET b", "RPUSH q a"]).len(), 1);
    assert_eq!(stages(&["RPUSH a 1", "EXPIRE a 9", "RPUSH b 1", "SET c 1"]).len(), 1);
}

#[test]
fn the_home_and_the_spread_keys_of_a_database_take_turns() {
    let rules = Rules::of(&Rule::Only(["page".into()].into_iter().collect()));
    let home = SlotId::new(7).unwrap();
    let database = Database::MAIN.with_rules(home, 0, rules);
    let lines = ["GET a", "SET b 1", "GET page1", "SET page2 1", "GET a", "MGET a page3", "GET page4"];
    assert_eq!(
        stages_of(Client::in_database(database, &lines)),
        ["GET a; SET b 1", "GET page1; SET page2 1", "GET a", "MGET a page3", "GET page4"]
    );
    let mut client = Client::in_database(database, &["SET page1 1"]);
    assert!(client.sender.may_overtake(SlotId::new(8).unwrap(), database));
    assert!(!client.sender.may_overtake(home, database));
}

#[test]
fn a_long_request_has_a_batch_to_itself_and_keeps_its_place() {
    let long = format!("SET a {}", "x".repeat(carousel_shard::limits::SHARED_BYTES_MIN));
    let lines = ["GET a", "GET b", &long, "GET c", "GET d"];
    let mut client = Client::new(&lines);
    assert!(client.started() == lines);
    assert_eq!(Vec::from_iter(client.calls.iter().map(|(_, count)| *count)), [2, 1, 2]);
}

#[test]
fn requests_on_several_slots_wait_only_for_those_that_share_one() {
    assert_eq!(
        stages(&["SET a 1", "MGET a b", "MGET c d", "GET b", "GET e"]),
        ["MGET c d; SET a 1; GET e", "MGET a b", "GET b"]
    );
}

#[test]
fn a_message_waits_for_the_execution_of_earlier_requests_but_not_for_their_commit() {
    let mut client = Client::new(&["SET a 1", "PUBLISH c a", "SET b 1", "PUBLISH c b"]);
    assert_eq!(client.started(), ["SET a 1", "SET b 1"]);
    client.sender.on_executed(client.calls[0].0);
    assert_eq!(client.started(), ["PUBLISH c a", "PUBLISH c b"]);
}

#[test]
fn refused_requests_are_sent_again_in_order_until_their_time_is_over() {
    let mut client = Client::new(&["INCR a"]);
    client.started();
    client.add("GET a");
    assert_eq!(client.started(), ["GET a"], "it does not wait for the response");
    while client.time.counted_ns < client.time.timeout_ns {
        assert_eq!(client.respond(Status::Refused), ["INCR a", "GET a"]);
    }
    assert!(client.respond(Status::Refused).is_empty());
    assert_eq!(
        client.sender.first_answer().map(|it| (it.fate, it.reply)),
        Some((Fate::NotExecuted, &b"-TRYAGAIN\r\n"[..]))
    );
}

#[test]
fn a_pop_is_not_sent_again_for_a_client_that_has_left() {
    let mut client = Client::new(&["SET q 1", "BLPOP q 0"]);
    client.is_gone = true;
    assert_eq!(client.started().len(), 2);
    assert_eq!(client.respond(Status::Refused), ["SET q 1"]);
}

#[test]
fn the_time_behind_earlier_requests_does_not_count() {
    let mut client = Client::new(&["SET a 1", "RPUSH q a"]);
    client.started();
    client.time.counted_ns += 2 * client.time.timeout_ns;
    assert_eq!(client.respond(Status::Answered), ["RPUSH q a"]);
    assert_eq!(client.respond(Status::Refused), ["RPUSH q a"]);
}

#[test]
fn nothing_starts_for_a_client_that_was_killed() {
    let mut client = Client::new(&["SET a 1", "RPUSH q a"]);
    client.started();
    client.sender.cancel();
    assert!(client.respond(Status::Deferred).is_empty());
    assert_eq!(client.sender.first_answer().map(|it| it.fate), Some(Fate::NotExecuted));
}

#[test]
fn a_request_starts_behind_a_direct_write_and_its_reply_counts_only_after_that_commit() {
    let mut client = Client::new(&[]);
    client.execute("SET a 1");
    ["GET a", "PUBLISH c a", "RPUSH q a"].into_iter().for_each(|line| client.add(line));
    assert!(!client.sender.allows_direct(carousel_protocol::key_slot(b"a"), &client.routes));
    assert_eq!(client.started(), ["GET a"]);
    client.sender.on_executed(client.calls[0].0);
    assert_eq!(client.respond(Status::Answered), ["PUBLISH c a"], "the push waits for the commit");
    client.sender.on_direct_commit(|| client.time);
    assert_eq!(client.sender.first_answer().map(|it| it.fate), Some(Fate::Replied));
    assert_eq!(client.started(), ["RPUSH q a"]);
}

#[test]
fn a_relayed_write_starts_behind_a_direct_read_and_gets_its_reply_for_the_receipt() {
    let mut client = Client::new(&[]);
    let slot = carousel_protocol::key_slot(b"a");
    client.execute("GET a");
    client.add("INCR a");
    assert_eq!(client.started(), ["INCR a"]);
    let target = client.routes.target(slot).unwrap();
    assert_eq!(client.sender.take_unrecorded(target).map(|(slot, _)| slot), Some(slot));
    assert!(client.sender.take_unrecorded(target).is_none());
}

#[test]
fn nothing_is_sent_by_new_routes_while_a_direct_request_is_open() {
    let mut client = Client::new(&[]);
    client.execute("SET a 1");
    client.routes = Rc::new(Routes::alone(1));
    client.add("INCR a");
    assert!(client.started().is_empty());
    client.sender.on_direct_commit(|| client.time);
    assert_eq!(client.started(), ["INCR a"]);
}

#[test]
fn after_a_lost_commit_later_reads_are_repeated_and_a_write_without_a_receipt_is_not() {
    let mut client = Client::new(&[]);
    ["SET {a}1 1", "GET {a}2"].into_iter().for_each(|line| client.execute(line));
    client.sender.on_direct_loss(client.time, 0);
    assert_eq!(client.started(), ["GET {a}2"]);
    assert_eq!(client.sender.first_answer().map(|it| it.fate), Some(Fate::Unknown));
}

#[test]
fn while_replicas_hold_read_leases_a_message_waits_for_the_commit_of_earlier_writes() {
    for (earlier, has_lease_holders, waits) in
        [("SET a 1", true, true), ("SET a 1", false, false), ("GET a", true, false)]
    {
        let mut client = Client::new(&[]);
        client.sender.has_lease_holders = has_lease_holders;
        client.execute(earlier);
        client.add("PUBLISH news a");
        assert_eq!(client.started().is_empty(), waits, "{earlier}");
        client.sender.on_direct_commit(|| client.time);
        assert_eq!(client.started().is_empty(), !waits, "{earlier}");
    }
}
