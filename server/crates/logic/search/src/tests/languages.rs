//! Words and case in several scripts.

use super::*;
use crate::text::{Language, Splitter};

#[test]
fn a_word_is_found_in_any_case_form_and_script() {
    for (language, document, found, missed) in [
        ("german", "Die Straße", "STRASSE straß* w'STRAß?'", "strase"),
        ("french", "«Cafe\u{301}» ﬁn", "CAFÉ fin %cafè%", "cafè"),
        ("greek", "ΟΔΟΣ", "οδος ΟΔΟΣ*", "οσο"),
        ("turkish", "İzmir IŞIK KIRMIZI ılık", "izmir ışık kırmızı kirmizi ILIK", "işik ilik"),
        ("arabic", "كتاب،قلم؟", "كتاب قلم", "بيت"),
        ("english", "नमस्ते। ＡＢＣ good👍", "नमस्ते abc good 👍", "नम"),
        ("chinese", "我在北京大学用Redis，很好", "北京 大学，北京 redis 用red* *京大*", "京北 北大 学red*"),
        ("english", "東京タワーへ行く ฉันกินข้าว", "タワー 東京 ข้าว", "京東"),
    ] {
        let shard = Shard::new(&format!("LANGUAGE {language} SCHEMA t TEXT"));
        shard.put("k", &[("t", document.as_bytes())], None);
        for (queries, expected) in [(found, "(1 k)"), (missed, "(0)")] {
            for query in queries.split(' ') {
                assert_eq!(
                    text(&shard.run("FT.SEARCH", &[query.as_bytes(), b"NOCONTENT"]).unwrap()),
                    expected,
                    "{query}"
                );
            }
        }
    }
}

#[test]
fn ascii_is_split_at_all_punctuation_without_a_backslash() {
    let mut splitter = Splitter::new(r"It's 3.14, a_B x\-\ Y\\ \.z:w \", Language::ENGLISH);
    let mut words = Vec::new();
    while let Some((word, _)) = splitter.next() {
        words.push(String::from_utf8_lossy(word).into_owned());
    }
    assert_eq!(words, ["it", "s", "3", "14", "a_b", r"x- y\", ".z", "w"]);
}
