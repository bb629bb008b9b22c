//! The replies to commands on a few documents, and the errors.

use super::*;
use crate::Definition;
use crate::text::Language;

fn shop() -> Shard {
    let shard = Shard::new(
        "SCHEMA title TEXT WEIGHT 2 body TEXT INDEXEMPTY text NUMERIC SORTABLE vector TAG tags TAG INDEXMISSING code TAG CASESENSITIVE SORTABLE \
         weight NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE",
    );
    for (key, title, body, tags, code, weight, v) in [
        ("a", "Running shoes", "They run in the rain", "sport, Out door", "x-1", "2", [1.0_f32, 0.0]),
        ("b", "Rain coat", "A coat for runners", "out door", "X-1", "10", [0.0, 3.0]),
        ("c", "Desk lamp", "", "", "é", "-1.5", [-2.0, 0.0]),
        ("d", "Broken", "", "", "", "1", [f32::NAN, 0.0]),
    ] {
        let texts = [("title", title), ("body", body), ("tags", tags), ("code", code), ("weight", weight)];
        let texts = texts
            .into_iter()
            .filter(|field| *field != ("tags", ""))
            .map(|(name, text)| (name, text.as_bytes()));
        let v = v.map(f32::to_le_bytes).concat();
        shard.put(key, &texts.chain([("v", &v[..])]).collect::<Vec<_>>(), None);
    }
    shard
}

/// Each line has the query, ` ; `, the options, ` -> ` and the reply or a part of the error.
fn check(command: &str, more: &str, script: &str) {
    let shard = shop();
    let vector = [1_f32, 0.0].map(f32::to_le_bytes).concat();
    for (line, expected) in script.lines().map(|line| line.trim().split_once(" -> ").unwrap()) {
        let (query, options) = line.split_once(" ; ").unwrap_or((line, more));

        let mut arguments =
            vec![query.as_bytes(), b"PARAMS", b"6", b"v", &vector, b"two", b"2", b"word", b"COAT"];
        arguments.extend(options.split(' ').map(str::as_bytes));
        match shard.run(command, &arguments) {
            Ok(reply) => assert_eq!(text(&reply), expected, "{line}"),
            Err(error) => assert!(
                !expected.starts_with('(') && error.clone().into_text().contains(expected),
                "{line}: {error:?}"
            ),
        }
    }
}

#[test]
fn queries_find_the_right_documents() {
    check(
        "FT.SEARCH",
        "NOCONTENT",
        r#"* -> (3 a b c)
        runs -> (1 a)
        runs ; NOCONTENT VERBATIM -> (0)
        rain -> (2 b a)
        rain ; NOCONTENT INFIELDS 1 body -> (1 a)
        @title:(rain | desk) -lamp -> (1 b)
        rain coat | lamp -> (2 b c)
        rain-coat? -> (1 b)
        "run in the rain" -> (1 a)
        "rain run" -> (0)
        'rain coat' | it's 'em -> (1 b)
        rain=coat -> (1 b)
        @code:{$c} ; NOCONTENT PARAMS 2 c x\-1 -> (1 a)
        %$word% w'$word' -> (1 b)
        lamp ; NOCONTENT WITHSORTKEYS -> (1 c nil)
        lamp ; RETURN 1 code WITHSORTKEYS SORTBY weight DESC -> (1 c #-1.5 (code é))
        * ; NOCONTENT WITHSORTKEYS SORTBY tags -> (3 b $out door a $sport, out door c nil)
        runs ; RETURN 2 title body HIGHLIGHT -> (1 a (title <b>Running</b> shoes body They <b>run</b> in the rain))
        @body:runs ; RETURN 1 title HIGHLIGHT -> (1 a (title Running shoes))
        coat ; RETURN 2 title body SUMMARIZE FIELDS 1 body LEN 2 HIGHLIGHT FIELDS 1 title TAGS [ ] -> (1 b (title Rain [coat] body A coat for... ))
        run rain ; RETURN 1 body SUMMARIZE LEN 0 SEPARATOR / -> (1 a (body run/rain/))
        run rain ; RETURN 1 body SUMMARIZE LEN 0 FRAGS 1 SEPARATOR / -> (1 a (body run/))
        shoes ; RETURN 1 body SUMMARIZE LEN 1 -> (1 a (body They run... ))
        the -> (0)
        the $word -> (1 b)
        run* -> (2 a b)
        *amp|*oe* -> (2 c a)
        rain ~shoes -> (2 a b)
        (shoes)=>{$weight: 9} | coat -> (2 a b)
        @body:"" -> (1 c)
        @tags:{out\ door} @tags:{ SPORT | x } -> (1 a)
        @code:{X\-1|"é"} -> (2 b c)
        @code:{x*} -> (1 a)
        ismissing(@tags) -> (1 c)
        @weight:[(2 +inf] | @weight:[-inf -$two] -> (1 b)
        @weight!=2 @weight<10 -> (1 c)
        * ; NOCONTENT FILTER weight (-1.5 10 INKEYS 2 b c -> (1 b)
        * ; SORTBY weight DESC LIMIT 1 5 RETURN 3 weight AS w -> (3 a (w 2) c (w -1.5))
        * ; NOCONTENT SORTBY title -> (3 c b a)
        * ; NOCONTENT SORTBY code -> (3 b a c)
        * ; LIMIT 0 0 -> (3)
        -@code:{x\-1}=>[KNN 5 @v $v AS d] ; RETURN 1 d -> (2 b (d 1) c (d 2))
        *=>[KNN $two @v $v] ; NOCONTENT SORTBY weight DESC -> (2 b a)
        @v:[VECTOR_RANGE 1 $v]=>{$YIELD_DISTANCE_AS: d} ; RETURN 1 d SORTBY d -> (2 a (d 0) b (d 1))"#,
    );
}

#[test]
fn a_bad_query_gets_an_error_that_says_where_or_what() {
    let deep = format!("{}a -> 128 levels", "(".repeat(100_000));
    check("FT.SEARCH", "NOCONTENT", &deep);
    check("FT.SEARCH", "DIALECT 1", &deep);
    check("FT.SEARCH", "NOCONTENT", &format!("%{0}% -> 256 bytes\nw'{0}' -> 256 bytes", "x".repeat(257)));
    check("FT.SEARCH", "INORDER", &format!("{} -> 4096 words", "x ".repeat(5000)));
    check(
        "FT.SEARCH",
        "NOCONTENT",
        r#"(rain coat -> offset 10: expected ')'
        rain @colour:{red} -> offset 6: Unknown field 'colour'
        @weight:[1 x] -> offset 11: expected a number
        @tags:{} -> offset 7: expected a tag
        @tags:[1 2] -> offset 6: expected '{'
        "rain -> the closing quote
        $none -> No such parameter 'none'
        %%rain% -> expected '%'
        %%%%rain%%%% -> one to three
        w'rain -> the closing quote
        ismissing(@code) -> needs INDEXMISSING
        rain=>{$phonetic: true} -> query attribute 'phonetic'
        rain=>{$inorder: 2} -> true or false
        *=>[KNN 1 @v $two] -> the vector has 1 bytes instead of 8
        *=>[KNN 1 @title $v] -> not a VECTOR
        * ; WITHPAYLOADS -> option of FT.SEARCH 'WITHPAYLOADS'
        * ; HIGHLIGHT FIELDS 1 code -> 'code' of the type TEXT
        * ; SUMMARIZE SUMMARIZE -> only once
        * ; GEOFILTER weight 0 0 1 m -> 'weight' of the type GEO
        * ; SLOP -2 -> SLOP must be
        * ; DIALECT 5 -> DIALECT '5'
        * ; SORTBY v -> Property 'v'
        * ; RETURN 2 title -> the count of RETURN
        * ; LIMIT 999999 2 -> the count of LIMIT"#,
    );
}

#[test]
fn aggregations_compute_rows_and_groups() {
    check(
        "FT.AGGREGATE",
        "",
        r#"* ; LOAD 1 __key -> (3 (__key a) (__key b) (__key c))
        * ; APPLY -@weight^2+1e+1%4 AS x FILTER @x>-50&&!exists(@tags) -> (1 (weight -1.5 x -0.25))
        * ; APPLY format('%s%%',upper(substr(@title,-4,2))) AS x SORTBY 2 @x DESC MAX 2 -> (3 (title Desk lamp x LA%) (title Running shoes x HO%))
        * ; APPLY split(lower(@tags)) AS t GROUPBY 1 @t REDUCE COUNT 0 AS n REDUCE TOLIST 1 @code AS all -> (3 (t out door n 2 all (X-1 x-1)) (t sport n 1 all (x-1)) (t nil n 1 all (é)))
        rain ; GROUPBY 0 REDUCE AVG 1 weight REDUCE STDDEV 1 weight AS s APPLY floor(@s*100) AS s -> (1 (__generated_aliasavgweight 6 s 565))
        * ; GROUPBY 0 REDUCE QUANTILE 2 @weight 0.5 AS m REDUCE FIRST_VALUE 4 @code BY @weight DESC AS f REDUCE MIN 1 @weight AS l -> (1 (m 2 f X-1 l -1.5))
        *=>[KNN 2 @v $v AS d] ; GROUPBY 0 REDUCE SUM 1 @d AS s REDUCE COUNT_DISTINCT 1 @code AS c -> (1 (s 1 c 2))
        * ; LOAD 1 @code LIMIT 1 1 -> (3 (code X-1))
        * ; GROUPBY 1 @code FILTER @weight>1 -> Property 'weight'
        lamp ; LOAD 1 code DIALECT 4 -> (1 (code é))
        lamp ; APPLY 0.1+0.2 AS x APPLY 5*2^60 AS y APPLY 1/0 AS z -> (1 (x 0.3 y 5764607523034234880 z inf))
        lamp ; APPLY geodistance('0,0',0,1) AS x -> (1 (x 111226.3))
        * ; APPLY 1+*2 AS x -> offset 2 of an expression
        * ; APPLY timefmt(1) AS x -> function 'timefmt'
        * ; GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @code 1 -> reducer 'RANDOM_SAMPLE'"#,
    );
    let doubling = " APPLY format('%s%s',@title,@title) AS title".repeat(40);
    check("FT.AGGREGATE", "", &format!("lamp ;{doubling} -> LIMIT"));
    let reducers: String = (0..100).map(|name| format!(" REDUCE TOLIST 1 @title AS {name}")).collect();
    let line = format!(
        "lamp ;{} GROUPBY 0{reducers} -> the rows of a query may take",
        &doubling[..doubling.len() / 40 * 19]
    );
    check("FT.AGGREGATE", "", &line);
}

#[test]
fn a_definition_is_refused_by_the_name_of_what_is_wrong() {
    for (definition, expected) in [
        ("TEMPORARY 5 SCHEMA a TEXT", "'TEMPORARY'"),
        ("ON HASH", "no SCHEMA"),
        ("SCHEMA a GEOSHAPE", "'GEOSHAPE'"),
        ("FILTER @__score>1 SCHEMA a TAG", "'__score'"),
        ("ON JSON FILTER @b SCHEMA $.a AS a TAG", "'b'"),
        ("SCHEMA a TEXT PHONETIC dm:en", "'PHONETIC'"),
        ("SCHEMA a NUMERIC NOSTEM", "'NOSTEM'"),
        ("SCHEMA a TEXT b AS a TAG", "Duplicate field"),
        ("ON JSON SCHEMA $[ AS a TAG", "offset 2"),
        ("SCHEMA v VECTOR FLAT 4 TYPE FLOAT16 DIM 2", "'FLOAT16'"),
        ("SCHEMA v VECTOR HNSW 4 TYPE FLOAT32 DIM 2", "DISTANCE_METRIC"),
    ] {
        let stored = StoredIndex::new(0, "index".into(), definition.split(' ').map(String::from).collect());
        let error = Definition::parse(&stored).err().expect(definition).into_text();
        assert!(error.contains(expected), "{definition}: {error}");
    }
}

#[test]
fn no_mix_of_tokens_and_no_word_panics() {
    let tokens: Vec<_> = r#"( ) | - ~ * @title: @tags: @weight: @v: { } [ ] " ' \ $v $two => KNN VECTOR_RANGE 1 inf é rain $weight: @weight split( , ^ ! % w' ? = 東京 ， $slop:"#
        .split(' ')
        .chain([" "; 3])
        .collect();
    let shard = shop();
    let random = Random(Cell::new(0));
    let definition = &shard.catalog.definitions()[0];
    for _ in 0..20_000 {
        let line: String = (0..=random.below(9)).map(|_| tokens[random.below(tokens.len())]).collect();
        let line = line.as_bytes();
        let dialect = [b'1' + random.below(2) as u8];
        let arguments: [&[u8]; 10] =
            [line, b"PARAMS", b"4", b"v", &[0; 8], b"two", b"2", b"DIALECT", &dialect, b"INORDER"];
        _ = Request::parse(definition, lookup(b"FT.SEARCH").unwrap().id, &arguments);
        _ = Request::parse(definition, lookup(b"FT.AGGREGATE").unwrap().id, &[b"*", b"FILTER", line]);
    }
    let alphabets =
        ["aeiouysnrtlgéäßıi'", "αεηιουάίσντκμρ", "аеиоуыяйнтсвлё", "ابتنهيوالمةىكف", "கஙசடணதநபமயரலவனாிு்ை"];
    for letters in alphabets.map(|letters| letters.chars().collect::<Vec<_>>()) {
        for _ in 0..1000 {
            let word: String = (0..=random.below(9)).map(|_| letters[random.below(letters.len())]).collect();
            Language::ALL.iter().for_each(|language| _ = language.stem(word.as_bytes()));
        }
    }
}

#[test]
fn dialect_one_has_its_own_precedence_and_no_single_quotes() {
    check(
        "FT.SEARCH",
        "NOCONTENT DIALECT 1",
        r#"(@title:'coats rain') -> (1 b)
        (@title:'*am*') -> (1 c)
        (-@title:'shoe') -> (2 b c)
        @title:shoes rain -> (0)
        @title:shoes rain ; NOCONTENT DIALECT 1 DIALECT 2 -> (1 a)
        -rain coat -> (2 a c)
        -coat -lamp -> (1 a)
        desk lamp | "rain" shoes -> (1 a)
        rain @weight:[-9 0] | @weight:[9 99] -> (1 b)
        ismissing(@tags) -> (1 c)
        * -> (3 a b c)
        rain | -> expected a word"#,
    );
}

#[test]
fn a_request_knows_whether_dialect_one_reads_it_differently() {
    let shard = shop();
    for (lines, expected) in [
        (&["-rain coat", "@title:rain coat", "@title:'coat'", "x | y @weight:[1 2]"][..], true),
        (
            &[
                "x y @weight:[1 2]",
                "x -y",
                "x y | z",
                "@title:(x y) @tags:{x|y}",
                "-x y;DIALECT;2",
                "x;RETURN;1;SLOP",
                "x;DIALECT;3",
            ],
            false,
        ),
        (
            &[
                "x=y",
                "%x%",
                "@tags:{w'x'}",
                "x=>{$slop:1}",
                "x;INORDER",
                "x;WITHSORTKEYS",
                "x;HIGHLIGHT",
                "x;DIALECT;1",
                "x;DIALECT;4",
            ],
            false,
        ),
    ] {
        for line in lines {
            let words: Vec<_> = line.split(';').map(str::as_bytes).collect();
            let request =
                Request::parse(&shard.catalog.definitions()[0], lookup(b"FT.SEARCH").unwrap().id, &words)
                    .unwrap();
            assert_eq!(request.differs_in_dialect_one(&words), expected, "{line}");
        }
    }
}

#[test]
fn a_sorted_aggregation_has_ten_rows_unless_it_asks_for_more() {
    let shard = Shard::new("SCHEMA n NUMERIC");
    (0..25).map(|n| n.to_string()).for_each(|n| shard.put(&n, &[("n", n.as_bytes())], None));
    for (more, rows) in
        [("", 10), ("MAX 12", 12), ("LIMIT 5 99", 20), ("WITHCURSOR", 25), ("GROUPBY 1 n", 25)]
    {
        let line = format!("* SORTBY 1 n {more}");
        let reply =
            shard.run("FT.AGGREGATE", &line.split_whitespace().map(str::as_bytes).collect::<Vec<_>>());
        assert_eq!(text(&reply.unwrap()).matches("(n").count(), rows, "{line}");
    }
}

#[test]
fn groups_of_sortable_attributes_keep_their_case_and_read_no_key() {
    let grouped = |sortable| {
        let shard = Shard::new(&format!("SCHEMA colour TAG{sortable} price NUMERIC"));
        for (number, colour) in ["Red", "red", "Red", "GRÜN", " a, B", ""].into_iter().enumerate() {
            shard.put(&number.to_string(), &[("colour", colour.as_bytes()), ("price", b"1.50")], None);
        }
        shard.put("plain", &[("price", b"2")], None);
        let words = "* APPLY @price*2 AS price GROUPBY 1 @colour REDUCE SUM 1 @price AS sum";
        let words: Vec<_> = words.split(' ').map(str::as_bytes).collect();
        shard.run("FT.AGGREGATE", &words).unwrap();
        shard.reads.set(0);
        (text(&shard.run("FT.AGGREGATE", &words).unwrap()), shard.reads.get())
    };
    let (loaded, reads) = grouped("");
    assert!(
        reads == 7 && loaded.contains("(colour GRÜN sum 3) (colour Red sum 6) (colour red sum 3)"),
        "{loaded}"
    );
    assert_eq!(grouped(" SORTABLE"), (loaded, 0));
}
