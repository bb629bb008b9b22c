//! The limit on lone shards.

use carousel_commands::{OUT_OF_MEMORY, Order};
use carousel_protocol::resp::Version;
use carousel_protocol::{Database, key_slot};

use super::*;
use crate::Shard;
use crate::command::OwnedCommand;
use crate::testing::{lone_shard, write_log};

const LIMIT: usize = 2 << 20;

struct Server {
    shard: Shard,
    now: Now,
}

impl Server {
    fn new(rules: MemoryRules) -> Self {
        let mut shard = lone_shard();
        let now = Now { mono_ns: 0, unix_ms: 1_700_000_000_000, unix_us_part: 0 };
        shard.upkeep().set_memory(now, rules);
        Self { shard, now }
    }

    fn run(&mut self, args: &[&[u8]]) -> Result<Vec<u8>, String> {
        let command = OwnedCommand::command(Database::MAIN, args);
        let request = command.request(key_slot(args[command.spec.keys.first as usize]), Version::Resp2);
        let mut out = Vec::new();
        let result = self.shard.execute(self.now, request, &mut out, |_| Ok(()));
        write_log(&mut self.shard);
        result.map(|_| out).map_err(|refusal| refusal.into_text().into_owned())
    }

    fn has(&mut self, key: &str) -> bool {
        let at = self.shard.tables.key_at(key_slot(key.as_bytes()), Database::MAIN, key.as_bytes());
        self.shard.tables.peek(at, key.as_bytes(), 0).is_some()
    }
}

fn rules(scope: Scope, order: Order, tracking: Tracking) -> MemoryRules {
    let eviction = EvictionRules { scope, order, samples: 5 };
    MemoryRules { limit_bytes: Some(LIMIT), eviction, tracking, ..MemoryRules::default() }
}

const LFU: Tracking = Tracking::Frequency { log_factor: 10, decay_minutes: 1 };

/// Writes 16,000 keys, about four times what fits, while the first 200 are read all the time; returns how many of
/// those are left, and how many of all.
fn fill(rules: MemoryRules) -> (usize, usize) {
    let mut server = Server::new(rules);
    let overshoot = 64 << 10;
    for i in 0..16_000 {
        let (key, value) = (format!("key:{i}"), [b'v'; 200]);
        let expiry = format!("{}", 100_000 + i);
        server.run(&[b"SET", key.as_bytes(), &value, b"EX", expiry.as_bytes()]).unwrap();
        let used = server.shard.tables.used_bytes();
        assert!(used <= LIMIT + overshoot, "{used} bytes after {i} keys");
        if i % 100 == 99 {
            // A second: what was used in it was used more recently than what was not.
            server.now.unix_ms += 1000;
            for hot in 0..200 {
                server.run(&[b"GET", format!("key:{hot}").as_bytes()]).unwrap();
            }
        }
    }
    let used = server.shard.tables.used_bytes();
    let slots = server.shard.tables.slots();
    let by_slot: usize = slots.map(|slot| server.shard.tables.used_bytes_of(slot)).sum();
    let empty = Server::new(rules).shard.tables.used_bytes();
    assert_eq!(used - empty, by_slot, "what is counted as it changes is what there is");
    assert!(server.shard.tables.counters().evicted > 8000);
    let hot = (0..200).filter(|hot| server.has(&format!("key:{hot}"))).count();
    (hot, server.shard.tables.keys_total())
}

#[test]
fn every_policy_stays_within_the_limit_and_those_that_count_uses_keep_the_hot_keys() {
    for scope in [Scope::All, Scope::Volatile] {
        let (hot, all) = fill(rules(scope, Order::Use, Tracking::Recency));
        assert!(hot >= 195 && all > 3000, "lru: {hot} of 200 hot ones, {all} in all");
        let (hot, all) = fill(rules(scope, Order::Use, LFU));
        assert!(hot >= 195 && all > 3000, "lfu: {hot} of 200 hot ones, {all} in all");
        let (hot, all) = fill(rules(scope, Order::Random, Tracking::Off));
        assert!(hot < 100 && all > 3000, "random: {hot} of 200 hot ones, {all} in all");
    }
    // The first to expire are the oldest, hot or not.
    let (hot, all) = fill(rules(Scope::Volatile, Order::Expiry, Tracking::Off));
    assert!(hot < 20 && all > 3000, "ttl: {hot} of 200, {all} in all");
}

#[test]
fn keys_that_a_transaction_has_may_go_later() {
    let mut server = Server::new(rules(Scope::All, Order::Use, Tracking::Recency));
    for i in 0..8000 {
        server.run(&[b"SET", format!("key:{i}").as_bytes(), &[b'v'; 200]]).unwrap();
    }
    let id = server.shard.new_transaction();
    let (all, free) = (server.shard.tables.slots(), key_slot(b"free"));
    let held: Vec<_> = all.filter(|slot| *slot != free).collect();
    assert_eq!(server.shard.transactions().try_lock(id, &crate::LockRequest::Slots(held), true), Ok(true));
    // Longer than it is remembered where the keys are.
    for _ in 0..200 {
        server.now.unix_ms += 1;
        server.run(&[b"SET", b"free", &[b'v'; 9000]]).unwrap();
        assert!(!server.shard.memory.is_out_of_memory());
    }
    server.shard.transactions().unlock(id);
    while server.shard.evict(server.now) == Evicted::Some {}
    assert!(server.shard.tables.used_bytes() <= LIMIT);
}

#[test]
fn without_eviction_writes_that_need_memory_are_refused_and_others_are_not() {
    let mut server = Server::new(rules(Scope::Nothing, Order::Random, Tracking::Off));
    let mut refused = None;
    for i in 0..40_000 {
        let key = format!("key:{i}");
        if let Err(text) = server.run(&[b"SET", key.as_bytes(), &[b'v'; 200]]) {
            refused = Some((i, text));
            break;
        }
    }
    let (i, text) = refused.expect("memory is limited");
    assert_eq!(text, OUT_OF_MEMORY);
    assert!(i > 3000);
    assert!(server.run(&[b"GET", b"key:1"]).unwrap().starts_with(b"$200"));
    server.run(&[b"APPEND", b"key:1", b"x"]).unwrap_err();
    for i in 0..100 {
        assert_eq!(server.run(&[b"DEL", format!("key:{i}").as_bytes()]).unwrap(), b":1\r\n");
    }
    server.run(&[b"SET", b"again", b"v"]).unwrap();
}

#[test]
fn keys_without_an_expiry_are_safe_from_volatile_policies() {
    let mut server = Server::new(rules(Scope::Volatile, Order::Use, Tracking::Recency));
    for i in 0..1000 {
        server.run(&[b"SET", format!("kept:{i}").as_bytes(), &[b'v'; 200]]).unwrap();
    }
    let mut outcome = Ok(Vec::new());
    for i in 0..8000 {
        outcome = server.run(&[b"SET", format!("v:{i}").as_bytes(), &[b'v'; 200], b"EX", b"9"]);
    }
    assert!(outcome.is_ok() && (0..1000).all(|i| server.has(&format!("kept:{i}"))));
    for i in 0..40_000 {
        outcome = server.run(&[b"SET", format!("more:{i}").as_bytes(), &[b'v'; 200]]);
        if outcome.is_err() {
            break;
        }
    }
    assert_eq!(outcome.unwrap_err(), OUT_OF_MEMORY, "when nothing volatile is left");
}

#[test]
fn a_lower_limit_is_reached_in_bounded_steps_that_are_recorded() {
    let mut server = Server::new(rules(Scope::All, Order::Random, Tracking::Off));
    for i in 0..3000 {
        server.run(&[b"SET", format!("key:{i}").as_bytes(), &[b'v'; 200]]).unwrap();
    }
    let lower = MemoryRules { limit_bytes: Some(LIMIT * 3 / 4), ..server.shard.memory.rules };
    server.shard.upkeep().set_memory(server.now, lower);
    let mut steps = 0;
    while server.shard.evict(server.now) == Evicted::Some {
        let made = server.shard.turn.made.len();
        assert!((1..=limits::EVICT_KEYS_PER_STEP).contains(&made), "{made} records");
        write_log(&mut server.shard);
        steps += 1;
    }
    assert!(steps > 1 && server.shard.tables.used_bytes() <= LIMIT * 3 / 4, "{steps} steps");
}

#[test]
fn object_tells_what_the_policy_keeps() {
    let mut server = Server::new(rules(Scope::All, Order::Use, Tracking::Recency));
    let ask = |server: &mut Server, name: &str, key: &str| {
        let request = [&b"OBJECT"[..], name.as_bytes(), key.as_bytes()];
        String::from_utf8(server.run(&request).unwrap()).unwrap()
    };
    server.run(&[b"SET", b"k", b"v"]).unwrap();
    server.now.unix_ms += 7000;
    for _ in 0..2 {
        assert_eq!(ask(&mut server, "IDLETIME", "k"), ":7\r\n", "asking is no use");
        server.run(&[b"TYPE", b"k"]).unwrap();
        server.run(&[b"TTL", b"k"]).unwrap();
    }
    server.run(&[b"TOUCH", b"k"]).unwrap();
    assert_eq!(ask(&mut server, "IDLETIME", "k"), ":0\r\n");
    assert!(ask(&mut server, "FREQ", "k").starts_with("-ERR An LFU maxmemory policy is not selected"));
    assert_eq!(ask(&mut server, "REFCOUNT", "k"), ":1\r\n");
    assert_eq!(ask(&mut server, "IDLETIME", "none"), "$-1\r\n");

    server.shard.upkeep().set_memory(server.now, rules(Scope::All, Order::Use, LFU));
    server.run(&[b"RPUSH", b"new", b"a"]).unwrap();
    assert_eq!(ask(&mut server, "FREQ", "k"), ":5\r\n", "what is not known yet is as if new");
    assert_eq!(ask(&mut server, "FREQ", "new"), ":5\r\n");
    (0..200).for_each(|_| drop(server.run(&[b"LLEN", b"new"])));
    let often = ask(&mut server, "FREQ", "new");
    assert!(often[1..].trim().parse::<u8>().unwrap() > 6, "{often}");
    assert!(ask(&mut server, "IDLETIME", "k").starts_with("-ERR An LFU maxmemory policy is selected"));

    let noted = server.shard.tables.used_bytes();
    server.shard.upkeep().set_memory(server.now, rules(Scope::All, Order::Random, Tracking::Off));
    assert!(server.shard.tables.used_bytes() < noted, "what nobody needs is forgotten");
    assert_eq!(ask(&mut server, "IDLETIME", "k"), ":0\r\n", "noted from this question on");
    server.now.unix_ms += 3000;
    // Each tick says the rules again.
    server.shard.upkeep().set_memory(server.now, rules(Scope::All, Order::Random, Tracking::Off));
    assert_eq!(ask(&mut server, "IDLETIME", "k"), ":3\r\n");
}

#[test]
fn a_write_waits_while_an_idle_shard_evicts_and_not_for_ever() {
    let (rules, board) = (
        MemoryRules { limit_bytes: Some(4 * LIMIT), ..rules(Scope::All, Order::Use, Tracking::Recency) },
        MemoryBoard::new(2),
    );
    let [mut idle, mut busy] = [0, 1].map(|id| {
        let mut server = Server::new(rules);
        server.shard.upkeep().share_memory(board.clone(), carousel_protocol::ShardId(id));
        server
    });
    let set = |server: &mut Server, n: usize| {
        server.run(&[b"SET", n.to_string().as_bytes(), &[b'v'; 1000]]).is_ok()
    };
    let pass = |server: &mut Server, ms: u64| {
        server.now = Now {
            mono_ns: server.now.mono_ns + ms * 1_000_000,
            unix_ms: server.now.unix_ms + ms,
            ..server.now
        };
        server.shard.upkeep().set_memory(server.now, rules);
    };
    assert!((0..8000).all(|n| set(&mut idle, n)));
    assert!(set(&mut busy, 0));
    pass(&mut idle, 5000);
    pass(&mut busy, 5000);
    let mut waits = 0;
    for n in 0..4000 {
        if n % 100 == 10 {
            pass(&mut busy, 100);
            pass(&mut idle, 100);
        }
        if !set(&mut busy, n) {
            waits += 1;
            while idle.shard.evict(idle.now) == Evicted::Some {}
            assert!(set(&mut busy, n));
        }
        assert!(board.total().bytes < 4 * LIMIT / 100 * 104);
    }
    assert!(
        waits > 5 && busy.shard.tables.keys_total() > 3990,
        "{waits} waits, {} keys",
        busy.shard.tables.keys_total()
    );

    // The idle shard hangs.
    let n = (4000..5000).find(|n| !set(&mut busy, *n)).unwrap();
    pass(&mut busy, 1000);
    assert!((n..n + 1000).all(|n| set(&mut busy, n)));
    assert!(board.total().bytes < 4 * LIMIT / 100 * 104);
}
