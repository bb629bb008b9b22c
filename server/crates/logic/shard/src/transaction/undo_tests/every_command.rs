//! Runs random writes of every kind on values of every form, and undoes them.

use std::collections::BTreeSet;

use carousel_commands::{Dice, Now};
use carousel_protocol::command_table::{CommandId, CommandSpec, Flags, Place, all};
use carousel_protocol::resp::{Reply, Version, parse_reply};
use carousel_protocol::{Database, key_slot};
use carousel_store::{Compression, Packing, Scratch};

use crate::Shard;
use crate::command::OwnedCommand;
use crate::testing::{NOW, lone_shard, room};

/// Each line runs this many times, and gives the commands something to change.
const SETUP: [(usize, &str); 25] = [
    (1, "MSET :str $v :str2 $v :long $v"),
    (1, "SETRANGE :long 2000 $v"),
    (1, "PFADD :hll2 other $v"),
    (6, "RPUSH :list $n $v"),
    (2, "RPUSH :list2 $n $v"),
    (8, "HSET :hash $n $v"),
    (1, "HEXPIRE :hash 100 FIELDS 1 $n"),
    (6, "SADD :set $n $n"),
    (4, "SADD :set2 $n $n"),
    (8, "ZADD :zset $i $n"),
    (4, "ZADD :zset2 0 $n"),
    (2, "GEOADD :geo 13.1 38.1 0 13.2 38.1 $n"),
    (12, "XADD :stream * field $v"),
    (1, "XGROUP CREATE :stream group 0"),
    (1, "XREADGROUP GROUP group reader COUNT 8 STREAMS :stream >"),
    (
        1,
        r#"JSON.SET :json $ {"list":[1,2,3,4],"text":"$v","number":7,"base":3,"flag":true,"more":{"text":"$v","number":1}}"#,
    ),
    (1, "BF.RESERVE :bloom 0.01 2000"),
    (1, "CF.INSERT :cuckoo CAPACITY 2000 ITEMS 1"),
    (1, "CMS.INITBYDIM :sketch 200 3"),
    (1, "CMS.INCRBY :sketch first 1"),
    (1, "TOPK.RESERVE :top 3"),
    (1, "TDIGEST.CREATE :digest"),
    (1, "TDIGEST.ADD :digest 1"),
    (1, "CO.OPEN :lock 60000"),
    (1, "CO.LOCK :lock $session 1"),
];
const KEYS: [&str; 12] = [
    ":str", ":long", ":list", ":list2", ":hash", ":set", ":zset", ":stream", ":json", ":bloom", ":tracked",
    ":new",
];

/// All that can be seen of a key.
#[derive(PartialEq, Debug)]
struct Seen {
    database: Database,
    key: String,
    expire_at_ms: Option<u64>,
    content: Vec<Vec<u8>>,
}

struct Run {
    shard: Shard,
    dice: Dice,
    now: Now,
    ids: Vec<String>,
    session: String,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut packing = Packing::default();
        if seed % 2 == 1 {
            packing =
                Packing { hash_fields: 2, set_integers: 2, set_members: 2, sorted_set_members: 2, ..packing };
            packing = packing.with_list_size(2);
        }
        if seed % 4 >= 2 {
            packing.compression = Compression::Always;
            packing.list_compress_depth = 1;
        }
        let mut shard = lone_shard();
        shard.tables.set_packing(packing);
        shard.effects.allow_ranges(true);
        let mut run =
            Self { shard, dice: Dice::new(seed), now: NOW, ids: vec!["1-1".into()], session: "0".into() };
        for (times, line) in SETUP {
            (0..times).for_each(|_| _ = run.execute(line));
        }
        run.execute("PEXPIRE $key 100000");
        run
    }

    fn below(&mut self, count: usize) -> usize {
        self.dice.roll() as usize % count
    }

    fn words(&mut self, word: &str) -> Vec<Vec<u8>> {
        if let Some(command) = word.strip_prefix('@') {
            return items_of(self.execute(&command.replace(',', " ")).1);
        }
        let length = [1, 3, 8, 70, 1500][self.below(5)];
        let value = format!("v{}", self.below(1000)).repeat(length).split_at(length + 1).0.to_owned();
        let id = self.ids.len() - 1 - self.below(self.ids.len().min(12));
        let word = word.replace("$key", KEYS[self.below(KEYS.len())]);
        let word =
            word.replace("$session", &self.session).replace("$id", &self.ids[id]).replace("$v", &value);
        let word = word.replace("$n", &self.below(10).to_string());
        let word = word.replace("$i", &(self.below(10) as i64 - 5).to_string());
        vec![word.strip_prefix(':').map_or(word.clone(), |name| format!("{{t}}{name}")).into()]
    }

    fn execute(&mut self, line: &str) -> (&'static CommandSpec, Reply) {
        let words: Vec<_> = line.split(' ').flat_map(|word| self.words(word)).collect();
        let command = OwnedCommand::command(Database::MAIN, &Vec::from_iter(words.iter().map(Vec::as_slice)));
        if !command.spec.arity_ok(words.len()) {
            return (command.spec, Reply::Null);
        }
        let mut out = Vec::new();
        command.execute(&mut self.shard, self.now, Version::Resp2, &mut out, &room).unwrap();
        let reply = parse_reply(&out).unwrap().unwrap().0;
        match (command.spec.id, reply.as_str()) {
            (_, _) if matches!(reply, Reply::Error(_)) => {}
            (CommandId::XAdd, Some(id)) => self.ids.push(id.into()),
            (CommandId::CoOpen, Some(session)) => self.session = session.into(),
            _ => {}
        }
        (command.spec, reply)
    }

    fn seen(&self) -> Vec<Seen> {
        let mut all = Vec::new();
        for database in [Database::MAIN, Database::new(1).unwrap(), Database::RESERVED] {
            for key in self.shard.tables.table(key_slot(b"t"), database).iter() {
                let mut scratch = Scratch::new();
                let content = key.open(&mut scratch).value().content();
                let expire_at_ms = key.expire_at_ms();
                all.push(Seen { database, key: key.key().escape_ascii().to_string(), expire_at_ms, content });
            }
        }
        all.sort_by(|one, other| (one.database, &one.key).cmp(&(other.database, &other.key)));
        all
    }

    /// Returns the commands that have changed something.
    fn execute_and_undo(&mut self, lines: &[&str]) -> Vec<&'static str> {
        let slot = key_slot(b"t");
        let before = self.seen();
        let keys_before = self.shard.tables.keys_by_database(&|_| true);
        let session = self.session.clone();
        let mut changing = Vec::new();
        self.shard.begin_inline(self.now, &[slot], true).unwrap();
        assert!(self.shard.transactions().begin_undo(slot));
        for line in lines {
            let effects_before = self.shard.effects.pushed();
            let (spec, reply) = self.execute(line);
            // A heartbeat changes only a timer.
            let has_changed = self.shard.effects.pushed() > effects_before || spec.id == CommandId::CoPing;
            changing.extend((has_changed && !matches!(reply, Reply::Error(_))).then_some(spec.name));
        }
        self.shard.transactions().undo_changes();
        assert!(self.shard.effects.is_empty(), "{lines:?}");
        self.shard.end_inline(self.now, (&[slot], false), room);
        self.session = session;

        let after = self.seen();
        let difference = before.iter().zip(&after).find(|(before, after)| before != after);
        assert!(before == after, "{lines:?}: {:.600}", format!("{difference:?}"));
        let tables = &self.shard.tables;
        assert_eq!(tables.keys_by_database(&|_| true), keys_before, "{lines:?}");
        assert_eq!(tables.used_bytes_of_keys(), tables.used_bytes_of(slot), "{lines:?}");
        assert_eq!(tables.full_bytes_of_keys(), tables.full_bytes_of(slot), "{lines:?}");
        changing
    }
}

fn items_of(reply: Reply) -> Vec<Vec<u8>> {
    match reply {
        Reply::Array(items) => items.into_iter().flat_map(items_of).collect(),
        Reply::Integer(number) => vec![number.to_string().into()],
        Reply::Bulk(bytes) => vec![bytes],
        _ => vec![b"none".into()],
    }
}

#[test]
fn every_write_command_is_undone() {
    let lines: Vec<_> = include_str!("commands.txt").lines().filter(|line| !line.starts_with('#')).collect();
    let mut undone = BTreeSet::new();
    for seed in 0..24 {
        let mut run = Run::new(seed);
        for line in &lines {
            undone.extend(run.execute_and_undo(&[line]));
        }
        for _ in 0..60 {
            // Neighbouring lines use the same keys.
            let first = run.below(lines.len());
            let spread = [12, lines.len()][run.below(2)];
            let batch: Vec<_> = (0..8).map(|_| lines[(first + run.below(spread)) % lines.len()]).collect();
            undone.extend(run.execute_and_undo(&batch));
            run.execute(batch[0]);
            run.now.unix_ms += run.below(3) as u64;
        }
    }
    // Scripts cannot call the commands that run elsewhere.
    let runs_on_keys = |spec: &&CommandSpec| !matches!(spec.place, Place::Control | Place::Remote);
    let writes = all().iter().filter(|spec| spec.flags.contains(Flags::WRITE)).filter(runs_on_keys);
    let missing: Vec<_> = writes.map(|spec| spec.name).filter(|name| !undone.contains(name)).collect();
    assert_eq!(missing, [""; 0], "commands.txt needs a line in which each of these changes something");
}
