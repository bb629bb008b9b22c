//! Each kind of query against brute force, on seeded documents.

use std::collections::BTreeSet;

use super::*;

const ROUNDS: usize = 100;

/// Documents with the one field `f`. Each key has been overwritten once.
struct Corpus {
    shard: Shard,
    values: Vec<String>,
}

impl Corpus {
    fn new(definition: &str, value: impl Fn() -> String) -> Self {
        let mut corpus = Self { shard: Shard::new(definition), values: Vec::new() };
        for _ in 0..2 {
            corpus.values = (0..100).map(|_| value()).collect();
            for (key, value) in corpus.values.iter().enumerate() {
                corpus.shard.put(&key.to_string(), &[("f", value.as_bytes())], None);
            }
            corpus.search("*", "");
        }
        corpus
    }

    fn search(&self, query: &str, options: &str) -> Vec<String> {
        let words = [query, "LIMIT", "0", "999"].into_iter().chain(options.split_whitespace());
        match self.shard.run("FT.SEARCH", &words.map(str::as_bytes).collect::<Vec<_>>()) {
            Ok(Reply::Array(items)) => items[1..].iter().map(text).collect(),
            other => panic!("{query} {options}: {other:?}"),
        }
    }

    fn check(&self, query: &str, options: &str, model: impl Fn(&str) -> bool) {
        let expected =
            (0..self.values.len()).filter(|key| model(&self.values[*key])).map(|key| key.to_string());
        let found = BTreeSet::from_iter(self.search(query, &format!("{options} NOCONTENT")));
        assert_eq!(found, expected.collect(), "{query} {options}");
    }
}

impl Random {
    /// From one to `count_max` of the letters.
    fn letters(&self, letters: &str, count_max: usize, separator: &str) -> String {
        let letters: Vec<_> = letters.chars().map(String::from).collect();
        Vec::from_iter((0..=self.below(count_max)).map(|_| &*letters[self.below(letters.len())]))
            .join(separator)
    }
}

fn chars(text: &str) -> Vec<char> {
    text.chars().collect()
}

#[test]
fn fuzzy_and_wildcard_terms_agree_with_recursion() {
    fn is_near(a: &[char], b: &[char], edits: usize) -> bool {
        match (a, b) {
            ([], rest) | (rest, []) => rest.len() <= edits,
            ([x, c @ ..], [y, d @ ..]) if x == y => is_near(c, d, edits),
            ([_, c @ ..], [_, d @ ..]) => {
                edits > 0 && [(a, d), (c, b), (c, d)].iter().any(|(a, b)| is_near(a, b, edits - 1))
            }
        }
    }
    fn fits(pattern: &[char], word: &[char]) -> bool {
        match (pattern, word) {
            (['*', rest @ ..], _) => (0..=word.len()).any(|at| fits(rest, &word[at..])),
            ([x, pattern @ ..], [y, word @ ..]) => (*x == '?' || x == y) && fits(pattern, word),
            _ => pattern == word,
        }
    }
    let random = Random(Cell::new(1));
    let corpus = Corpus::new("SCHEMA f TEXT f AS tag TAG", || random.letters("xyé", 7, ""));
    for _ in 0..ROUNDS {
        let word = random.letters("xyé", 7, "");
        let marks = random.letters("%", 3, "");
        let pattern = random.letters("xyé?**", 6, "");
        corpus.check(&format!("{marks}{word}{marks}"), "", |own| {
            is_near(&chars(&word), &chars(own), marks.len())
        });
        for query in [format!("w'{}'", pattern.to_uppercase()), format!("@tag:{{w'{pattern}'}}")] {
            corpus.check(&query, "", |own| fits(&chars(&pattern), &chars(own)));
        }
    }
}

#[test]
fn slop_and_order_agree_with_trying_every_window() {
    let random = Random(Cell::new(2));
    let corpus = Corpus::new("SCHEMA f TEXT", || random.letters("bcdefa", 12, " "));
    for _ in 0..ROUNDS {
        let groups: Vec<_> = (0..2 + random.below(3)).map(|_| random.letters("bcdef", 2, "|")).collect();
        let query = format!("({})", groups.join(") ("));
        let slop = random.below(4);
        let is_ordered = random.below(2) == 0;
        let model = |text: &str| {
            let words: Vec<_> = text.split(' ').filter(|word| *word != "a").collect();
            (0..words.len()).any(|start| {
                let mut window = words[start..].iter().take(groups.len() + slop);
                groups.iter().all(|group| match is_ordered {
                    true => window.any(|word| group.contains(word)),
                    false => window.clone().any(|word| group.contains(word)),
                })
            })
        };
        corpus.check(&query, &format!("SLOP {slop} {}", if is_ordered { "INORDER" } else { "" }), model);
        corpus.check(&format!("({query})=>{{$slop: {slop}; $inorder: {is_ordered}}}"), "SLOP 0", model);
    }
}

#[test]
fn dialect_one_agrees_with_its_precedence() {
    let random = Random(Cell::new(3));
    let corpus = Corpus::new("SCHEMA f TEXT", || random.letters("bcdef", 6, " "));
    let has =
        |text: &str, union: &str| union.split('|').any(|run| run.split(' ').all(|word| text.contains(word)));
    for _ in 0..ROUNDS {
        let [x, y, z] = [(); 3].map(|()| [(); 2].map(|()| random.letters("bcdef", 3, " ")).join("|"));
        corpus.check(&format!("{x} -{y} @f:'{z}'"), "DIALECT 1", |own| {
            has(own, &x) && !(has(own, &y) && has(own, &z))
        });
        corpus.check(&format!("-{x} -{y} ~{z}"), "DIALECT 1", |own| !has(own, &x) && !has(own, &y));
    }
}

#[test]
fn circles_agree_with_chords_also_at_the_poles_and_the_date_line() {
    let random = Random(Cell::new(4));
    let point = || format!("{},{}", 10 * random.below(37) as i32 - 180, 10 * random.below(19) as i32 - 90);
    let in_space = |text: &str| {
        let (x, y) = text.split_once(',').unwrap();
        let [x, y] = [x, y].map(|angle| angle.parse::<f64>().unwrap().to_radians());
        [y.cos() * x.cos(), y.cos() * x.sin(), y.sin()]
    };
    let corpus = Corpus::new("SCHEMA f GEO", point);
    corpus.shard.put("wrong", &[("f", b"0,91")], None);
    for _ in 0..ROUNDS {
        let centre = point();
        let km = 1 + random.below(150).pow(2);
        let model = |own: &str| {
            let square: f64 = in_space(own).iter().zip(in_space(&centre)).map(|(a, b)| (a - b).powi(2)).sum();
            2.0 * 6_372.797_56 * (square.sqrt() / 2.0).min(1.0).asin() <= km as f64
        };
        corpus.check(&format!("@f:[{} {km} km]", centre.replace(',', " ")), "", model);
        corpus.check("*", &format!("GEOFILTER f {} {km}000 M", centre.replace(',', " ")), model);
    }
}

#[test]
fn keys_enter_and_leave_a_filtered_index() {
    let random = Random(Cell::new(5));
    for schema in ["f NUMERIC", "other TAG"] {
        let corpus = Corpus::new(&format!("FILTER @f>30&&@__key!='out' SCHEMA {schema}"), || {
            random.below(60).to_string()
        });
        corpus.shard.put("out", &[("f", b"50")], None);
        corpus.check("*", "", |own| own.parse::<u8>().unwrap() > 30);
    }
}

#[test]
fn highlights_summaries_and_sort_keys_agree_with_the_texts() {
    let random = Random(Cell::new(6));
    let corpus = Corpus::new("SCHEMA f TEXT", || random.letters("bcÉ東", 9, ", ") + "!");
    let check = |options: &str, model: &dyn Fn(&str) -> String| {
        let rows = corpus.search("é | -b", options);
        assert!(rows.len() > 100);
        rows.chunks(2)
            .for_each(|row| assert_eq!(row[1], model(&corpus.values[row[0].parse::<usize>().unwrap()])));
    };
    check("HIGHLIGHT", &|own| format!("(f {})", own.replace('É', "<b>É</b>")));
    check("NOCONTENT SORTBY f WITHSORTKEYS", &|own| format!("${}", own.to_lowercase()));
    check("SUMMARIZE LEN 0", &|own| match own.matches('É').count() {
        0 => format!("(f {}... )", chars(own)[0]),
        count => format!("(f {})", "É... ".repeat(count.min(3))),
    });
}

#[test]
fn a_shard_lists_the_tags_of_the_asked_slots_only() {
    let random = Random(Cell::new(7));
    let Corpus { shard, values } = Corpus::new("SCHEMA f TAG", || random.letters("xYz,", 8, ""));
    let definition = &shard.catalog.definitions()[0];
    let slots: SlotMask = SlotId::all().take(6000).collect();
    let task = crate::tags_task(definition, b"f").unwrap();
    let pace = Pace::new(&shard, 3000);
    let (part, _) =
        block_on(shard.indexes.execute((definition.fingerprint, &slots), (task, None), &shard, &pace))
            .unwrap();
    let asked =
        values.iter().enumerate().filter(|(key, _)| slots.contains(key_slot(key.to_string().as_bytes())));
    let tags = asked.flat_map(|(_, value)| value.split(',')).filter(|tag| !tag.is_empty());
    let expected: BTreeSet<_> = tags.map(|tag| tag.to_lowercase().into_bytes()).collect();
    assert_eq!(Vec::from_iter(part.keys()), Vec::from_iter(expected));
}
