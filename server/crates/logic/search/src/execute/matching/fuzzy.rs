//! Finds the terms that are similar to a word, with a Levenshtein automaton.
//!
//! The terms are sorted. When the automaton rejects a prefix, it names the next prefix that it may accept, and the terms in
//! between are skipped. The automaton is nondeterministic and runs on bit masks, so a query builds no table.

use crate::error::Result;
use crate::index::Terms;
use crate::limits::EXPANSIONS_MAX;
use crate::pace::Pace;

const EDITS_MAX: usize = 3;
/// After `n` characters of a term, only the word's positions from `n - EDITS_MAX` to `n + EDITS_MAX` can be reached.
const WINDOW: usize = 2 * EDITS_MAX + 1;
/// A search in the tree of terms takes about as long as so many steps to the next term.
const STEPS_PER_SEEK: usize = 16;

/// The terms that differ from the word by at most so many inserted, deleted or replaced characters.
pub(super) async fn similar_terms(
    terms: &Terms,
    word: &[u8],
    edits: usize,
    pace: &Pace<'_>,
) -> Result<Vec<u32>> {
    let mut found = Vec::new();
    let Ok(word) = str::from_utf8(word) else { return Ok(found) };
    let automaton = Automaton::new(word, edits);
    // The empty term is no word.
    let mut least = vec![0];
    let mut rest = terms.starting_at(&least);
    while found.len() <= EXPANSIONS_MAX {
        let near = rest.by_ref().take(STEPS_PER_SEEK).find(|(term, _)| term.iter().ge(&least));
        let Some((term, id)) = near.or_else(|| {
            rest = terms.starting_at(&least);
            rest.next()
        }) else {
            break;
        };
        least.clear();
        match str::from_utf8(term).map_or(Verdict::Rejected, |term| automaton.run(term)) {
            Verdict::Accepted => {
                found.push(id);
                least.extend(term.iter().chain(&[0]));
            }
            Verdict::Rejected => least.extend(term.iter().chain(&[0])),
            Verdict::Stuck { after_bytes, next } => {
                least.extend_from_slice(&term[..after_bytes]);
                match next {
                    Some(next) => least.extend(next.encode_utf8(&mut [0; 4]).bytes()),
                    // No character has this byte.
                    None => least.push(0xFF),
                }
            }
        }
        pace.spend(200 + term.len() / 4).await?;
    }
    Ok(found)
}

enum Verdict {
    Accepted,
    /// A longer term that begins with this one may be accepted.
    Rejected,
    /// The character after this prefix cannot follow it. `next` is the least greater one that can.
    Stuck {
        after_bytes: usize,
        next: Option<char>,
    },
}

struct Automaton {
    /// The word's characters from index `EDITS_MAX` on, so that the window after `n` characters begins at index `n`.
    padded: Vec<Option<char>>,
    word_len: usize,
    edits: usize,
}

impl Automaton {
    fn new(word: &str, edits: usize) -> Self {
        assert!(edits <= EDITS_MAX, "the parser limits the edits");
        let padded = [None; EDITS_MAX].into_iter().chain(word.chars().map(Some)).chain([None; WINDOW]);
        Self { padded: padded.collect(), word_len: word.chars().count(), edits }
    }

    fn run(&self, term: &str) -> Verdict {
        // By number of edits: a bit for each position of the window that so many edits reach.
        let mut reached: [u32; EDITS_MAX + 1] =
            std::array::from_fn(|edits| ((2 << edits) - 1) << EDITS_MAX & self.within_word(0));
        let mut count = 0;
        for (after_bytes, char) in term.char_indices() {
            let window = &self.padded[count..count + WINDOW];
            let equal = window.iter().rev().fold(0, |bits, own| bits << 1 | u32::from(*own == Some(char)));
            count += 1;
            let before = reached;
            reached[0] &= equal;
            for edits in 1..=EDITS_MAX {
                let replaced = before[edits - 1];
                let inserted = before[edits - 1] >> 1;
                let deleted = reached[edits - 1] << 1;
                reached[edits] =
                    (before[edits] & equal | replaced | inserted | deleted) & self.within_word(count);
            }
            if reached[self.edits] == 0 {
                // No edit was left, so only the word's own characters could follow.
                let positions = (0..WINDOW).filter(|bit| before[self.edits] >> bit & 1 == 1);
                let next = positions.filter_map(|bit| window[bit]).filter(|own| *own > char).min();
                return Verdict::Stuck { after_bytes, next };
            }
        }
        let end = (self.word_len + EDITS_MAX - count).min(WINDOW);
        if reached[self.edits] >> end & 1 == 1 { Verdict::Accepted } else { Verdict::Rejected }
    }

    /// The positions of the window after so many characters that are not beyond the word's end.
    fn within_word(&self, count: usize) -> u32 {
        (1 << (self.word_len + EDITS_MAX + 1 - count).min(WINDOW)) - 1
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;
    use crate::tests::{Random, Shard};

    fn word(random: &Random, alphabet: &[char], len: usize) -> String {
        (0..len).map(|_| alphabet[random.below(alphabet.len())]).collect()
    }

    #[test]
    fn it_finds_the_terms_within_the_edit_distance() {
        let random = Random(1.into());
        let shard = Shard::new("SCHEMA t TEXT");
        let draw = || word(&random, &['\0', 'a', 'b', 'é', '語', char::MAX], random.below(9));
        let mut terms = Terms::default();
        terms.add(0, b"a\xFF");
        (0..1500).for_each(|doc| _ = terms.add(doc, draw().as_bytes()));
        for edits in (1..=EDITS_MAX).cycle().take(150) {
            let word = draw();
            let is_similar = |term: &str| !term.is_empty() && strsim::levenshtein(&word, term) <= edits;
            let expected =
                terms.starting_at(b"").filter(|(term, _)| str::from_utf8(term).is_ok_and(is_similar));
            let found = block_on(similar_terms(&terms, word.as_bytes(), edits, &Pace::new(&shard, 3000)));
            assert_eq!(found, Ok(expected.map(|(_, id)| id).collect()), "{word:?} within {edits}");
        }
    }

    #[test]
    fn it_skips_most_terms() {
        let random = Random(2.into());
        let shard = Shard::new("SCHEMA t TEXT");
        let mut terms = Terms::default();
        let letters = Vec::from_iter('a'..='z');
        (0..20_000).for_each(|doc| _ = terms.add(doc, word(&random, &letters, 7).as_bytes()));
        let id = terms.add(0, b"lantern");
        let pace = Pace::new(&shard, 3000);
        assert_eq!(block_on(similar_terms(&terms, b"lanturn", 1, &pace)), Ok(vec![id]));
        assert!(pace.spent_ns() / 200 < 1000, "{} terms were visited", pace.spent_ns() / 200);
    }
}
