//! Counts what requests cost because their keys are spread, by prefix.
//!
//! Only requests across slots come here. A request on one slot costs nothing.

use std::collections::{BTreeMap, BTreeSet};

use carousel_commands::Now;
use carousel_commands::keyspace::prefixes::{first_part_of, prefix_of};
use carousel_protocol::Database;
use carousel_protocol::prefixes::PrefixCost;
use carousel_shard::command::CommandRef;
use parking_lot::Mutex;

/// The prefixes of one database.
const ROWS_MAX: usize = 128;
/// The prefixes of one request, and the partners of one prefix.
const PREFIXES_MAX: usize = 16;
/// The keys of one command that are looked at.
const KEYS_MAX: usize = 64;
/// Stands for keys without a prefix, and for prefixes that there was no room for.
const OTHER: &str = "";
const NS_PER_S: u64 = 1_000_000_000;

/// What one request has cost. The fields are those of [`PrefixCost`].
#[derive(Clone, Copy, Default)]
pub struct Cost {
    pub requests: u64,
    pub scripts: u64,
    pub copied_bytes: u64,
    pub limit_errors: u64,
}

impl std::ops::AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.scripts += other.scripts;
        self.copied_bytes += other.copied_bytes;
        self.limit_errors += other.limit_errors;
    }
}

/// The prefixes of the spread keys that one request uses.
#[derive(Clone, Default)]
pub struct UsedPrefixes {
    used: Vec<Used>,
    /// The first database with spread keys. It gets the costs of a request that names none of them.
    database: Option<u16>,
}

#[derive(Clone)]
struct Used {
    database: u16,
    prefix: String,
}

impl UsedPrefixes {
    /// Adds those of a command's keys.
    pub fn add_command(&mut self, CommandRef { spec, argv, database }: CommandRef<'_>) {
        self.add_keys(database, spec.key_indices(argv).take(KEYS_MAX).map(|index| argv.get(index)));
    }

    fn add_keys<'a>(&mut self, database: Database, keys: impl Iterator<Item = &'a [u8]>) {
        if database.home().is_some() {
            return;
        }
        let number = database.get();
        self.database.get_or_insert(number);
        let rule = database.rules().map(|rules| rules.wide());
        for key in keys {
            // Most keys of a command have the same prefix, and this is cheaper than finding it again.
            let covers = |used: &Used| {
                used.database == number && used.prefix != OTHER && key.starts_with(used.prefix.as_bytes())
            };
            if !self.used.iter().any(covers) && rule.is_none_or(|rule| rule.spreads(key)) {
                self.add(number, prefix_of(key));
            }
        }
    }

    /// Adds all of another set.
    pub fn add_all(&mut self, other: &Self) {
        for Used { database, prefix } in &other.used {
            self.add(*database, prefix);
        }
    }

    fn add(&mut self, database: u16, prefix: &str) {
        let is_known =
            |prefix: &str| self.used.iter().any(|used| used.database == database && used.prefix == prefix);
        let prefix = match self.used.len() {
            _ if is_known(prefix) => return,
            count if count < PREFIXES_MAX / 2 => prefix,
            count if count < PREFIXES_MAX || is_known(first_part_of(prefix)) => first_part_of(prefix),
            _ => OTHER,
        };
        if !is_known(prefix) {
            self.used.push(Used { database, prefix: prefix.into() });
        }
    }
}

/// The costs of this node's clients.
#[derive(Default)]
pub struct CostsByPrefix {
    databases: Mutex<BTreeMap<u16, Table>>,
}

/// The prefixes of one database.
#[derive(Default)]
struct Table {
    rows: BTreeMap<String, Row>,
    /// Each request counts once here.
    total: Cost,
}

struct Row {
    /// Its `database` and its `counted_s` are set when it is read.
    cost: PrefixCost,
    since_ns: u64,
}

impl CostsByPrefix {
    /// Counts a request in full for each of its prefixes.
    pub fn add(&self, prefixes: &UsedPrefixes, cost: Cost, now: Now) {
        let mut databases = self.databases.lock();
        if let Some(database) = prefixes.database.filter(|_| prefixes.used.is_empty()) {
            databases.entry(database).or_default().row(OTHER, now.mono_ns).add(cost);
        }
        let used = BTreeSet::from_iter(prefixes.used.iter().map(|used| used.database));
        for database in used.iter().copied().chain(prefixes.database.filter(|_| used.is_empty())) {
            databases.entry(database).or_default().total += cost;
        }
        let has_script = cost.scripts > 0;
        for Used { database, prefix } in &prefixes.used {
            let table = databases.entry(*database).or_default();
            let row = table.row(prefix, now.mono_ns);
            row.add(cost);
            if has_script {
                let partners = prefixes.used.iter().filter(|other| other.database == *database);
                row.add_partners(partners.map(|other| other.prefix.as_str()));
            }
            if table.rows.len() > ROWS_MAX {
                table.shrink();
            }
        }
    }

    /// The costs of each database.
    pub fn totals(&self) -> BTreeMap<u16, Cost> {
        self.databases.lock().iter().map(|(database, table)| (*database, table.total)).collect()
    }

    /// The costs of all prefixes, in the order of their databases and names.
    pub fn read(&self, now: Now) -> Vec<PrefixCost> {
        let mut all = Vec::new();
        for (database, table) in self.databases.lock().iter() {
            for row in table.rows.values() {
                let mut cost = row.cost.clone();
                cost.database = *database;
                cost.counted_s = now.mono_ns.saturating_sub(row.since_ns) / NS_PER_S;
                all.push(cost);
            }
        }
        all
    }
}

impl Table {
    fn row(&mut self, prefix: &str, since_ns: u64) -> &mut Row {
        if !self.rows.contains_key(prefix) {
            let mut cost = PrefixCost::default();
            cost.prefix = prefix.into();
            self.rows.insert(prefix.into(), Row { cost, since_ns });
        }
        self.rows.get_mut(prefix).expect("the row exists")
    }

    /// Makes room for new prefixes, and loses no count.
    #[cold]
    fn shrink(&mut self) {
        self.fold_cheapest(first_part_of);
        if self.rows.len() > ROWS_MAX * 3 / 4 {
            self.fold_cheapest(|_| OTHER);
        }
    }

    /// Keeps the costliest rows, and adds each of the others to the row of a `shorter` prefix.
    fn fold_cheapest(&mut self, shorter: fn(&str) -> &str) {
        let mut rows = Vec::from_iter(std::mem::take(&mut self.rows));
        rows.sort_by_key(|(_, row)| std::cmp::Reverse(row.cost.weight()));
        let cheapest = rows.split_off(ROWS_MAX / 2);
        self.rows.extend(rows);
        for (prefix, Row { cost, since_ns }) in cheapest {
            let row = self.row(shorter(&prefix), since_ns);
            row.since_ns = row.since_ns.min(since_ns);
            row.cost.merge(cost);
            row.bound_partners();
        }
    }
}

impl Row {
    fn add(&mut self, cost: Cost) {
        self.cost.requests += cost.requests;
        self.cost.scripts += cost.scripts;
        self.cost.copied_bytes += cost.copied_bytes;
        self.cost.limit_errors += cost.limit_errors;
    }

    fn add_partners<'a>(&mut self, prefixes: impl Iterator<Item = &'a str>) {
        let PrefixCost { prefix: own, used_with, .. } = &mut self.cost;
        for prefix in prefixes {
            if prefix != own && !used_with.contains(prefix) {
                used_with.insert(prefix.into());
            }
        }
        self.bound_partners();
    }

    /// Replaces too many partners by shorter prefixes that cover them.
    fn bound_partners(&mut self) {
        let partners = &mut self.cost.used_with;
        if partners.len() > PREFIXES_MAX {
            *partners = partners.iter().map(|prefix| first_part_of(prefix).into()).collect();
        }
        if partners.len() > PREFIXES_MAX {
            *partners = BTreeSet::from([OTHER.into()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use carousel_protocol::SlotId;
    use carousel_protocol::prefixes::{Rule, Rules};

    use super::*;

    const NOW: Now = Now { unix_ms: 0, mono_ns: 0, unix_us_part: 0 };
    const SCRIPT: Cost = Cost { requests: 1, scripts: 1, copied_bytes: 10, limit_errors: 0 };

    fn count(costs: &CostsByPrefix, database: Database, keys: &[&str]) {
        let mut prefixes = UsedPrefixes::default();
        prefixes.add_keys(database, keys.iter().map(|key| key.as_bytes()));
        costs.add(&prefixes, SCRIPT, NOW);
    }

    /// A name without digits, which would end a prefix.
    fn word(number: usize) -> String {
        number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'a')).collect()
    }

    #[test]
    fn a_request_counts_once_for_each_spread_prefix() {
        let home = SlotId::new(7).unwrap();
        let rules = Rules::of(&Rule::Except(vec!["kept:".into()]));
        let costs = CostsByPrefix::default();
        count(&costs, Database::MAIN.with_rules(home, 0, rules), &["a:1", "kept:1", "a:2", "b:1"]);
        count(&costs, Database::MAIN.with_home(Some(home)), &["a:1"]);
        let rows = costs.read(NOW);
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| (&*row.prefix, row.requests))),
            [("a:", 1), ("b:", 1)]
        );
        assert_eq!(rows[0].used_with, BTreeSet::from(["b:".into()]));
        assert_eq!(costs.totals()[&0].requests, 1);
    }

    #[test]
    fn many_prefixes_hide_no_later_one_and_lose_no_count() {
        let costs = CostsByPrefix::default();
        for number in 0..2000 {
            count(&costs, Database::MAIN, &[&format!("{}:cart", word(number))]);
            if number >= 1000 && number % 10 == 0 {
                count(&costs, Database::MAIN, &["queue:1"]);
            }
        }
        let rows = costs.read(NOW);
        assert!(rows.len() <= ROWS_MAX);
        assert_eq!(rows.iter().map(|row| row.requests).sum::<u64>(), 2100);
        assert_eq!(rows.iter().find(|row| row.prefix == "queue:").unwrap().requests, 100);
    }

    #[test]
    fn many_partners_are_replaced_by_prefixes_that_cover_them() {
        let costs = CostsByPrefix::default();
        let keys: Vec<_> = (0..100).map(|number| format!("job:{}:data", word(number))).collect();
        for key in &keys {
            count(&costs, Database::MAIN, &["waiting", key]);
        }
        let rows = costs.read(NOW);
        let partners = &rows.iter().find(|row| row.prefix == "waiting").unwrap().used_with;
        assert!(partners.len() <= PREFIXES_MAX && !partners.contains(OTHER));
        assert!(keys.iter().all(|key| partners.iter().any(|prefix| key.starts_with(prefix))));
    }
}
