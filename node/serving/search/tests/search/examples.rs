//! Documented behavior, as scripts.

use std::time::Duration;

use quoris_resp::{Protocol, Reply};
use quoris_search::{Context, Definition, Error, Interrupted, Kind, Request};
use quoris_types::{SlotSet, version};

use crate::store::{Store, words};

pub fn show(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.clone(),
        Reply::Error(text) => format!("error: {text}"),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Integer(value) => value.to_string(),
        Reply::Double(value) => value.to_string(),
        Reply::Array(items) | Reply::Set(items) => {
            format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" "))
        }
        Reply::Map(pairs) => {
            let pairs = pairs.iter().map(|(name, value)| format!("{}={}", show(name), show(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    }
}

/// Runs a script. A line is a write, or the arguments of a search, ` -> ` and its reply, of which `…`
/// stands for the rest. A line that starts with `?` is a query in dialect 2 without content. One that
/// starts with `HYBRID` or `SPELLCHECK` is that command.
pub fn run(definition: &str, script: &str) -> Store {
    run_on(Store::new(&words(definition)), script)
}

pub fn run_on(mut store: Store, script: &str) -> Store {
    let mut wrong = Vec::new();
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let Some((request, expected)) = line.split_once(" -> ") else {
            store.write(&words(line));
            continue;
        };
        let (kind, arguments) = match request.split_once(' ') {
            Some(("?", query)) => {
                (Kind::Search, ["i", query, "NOCONTENT", "DIALECT", "2"].map(Vec::from).to_vec())
            }
            Some(("HYBRID", rest)) => (Kind::Hybrid, words(&format!("i {rest}"))),
            Some(("SPELLCHECK", rest)) => (Kind::Spellcheck, words(&format!("i {rest}"))),
            _ => (Kind::Search, words(&format!("i {request}"))),
        };
        let reply = show(&store.reply(kind, &arguments, Protocol::Resp2));
        if !expected.strip_suffix('…').map_or(reply == expected, |start| reply.starts_with(start))
        {
            wrong.push(format!("{line}, but got {reply}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    store
}

#[test]
fn text_queries() {
    run(
        "i SCHEMA t TEXT INDEXEMPTY u TEXT NOSTEM INDEXMISSING",
        r#"
        HSET a t "Red apples, and a pear" u running
        HSET b t "pear red ÉCLAIR well\\-known"
        HSET c t "" u apple
        ? apple -> [2 c a]
        apple VERBATIM NOCONTENT -> [1 c]
        apple INFIELDS 1 t NOCONTENT -> [1 a]
        ? @u:run -> [0]
        ? éclair well\-known -> [1 b]
        ? "apples pear" -> [1 a]
        ? "pear running" -> [0]
        ? (red pear)=>{$slop: 0} -> [1 b]
        ? (red pear)=>{$slop: 1; $inorder: true;} -> [1 a]
        "pear red" INORDER NOCONTENT -> [1 b]
        ? *ples | *clai* -> [2 a b]
        ? w'?clair' -> [1 b]
        ? 'pear apples' -> [0]
        "@t:'pear appl*'" NOCONTENT -> [1 a]
        ? %pearl% -%%runing%% -> [1 b]
        ? pear ~running -> [2 a b]
        ? the -> [0]
        ? @t:"" -> [1 c]
        ? @u:"" -> error: Use `INDEXEMPTY`…
        ? ismissing(@u) -> [1 b]
        ? ismissing(@t) -> error: 'ismissing' requires…
        ? -red pear -> [0]
        "-red pear" NOCONTENT -> [1 c]
        ? @t:pear running -> [1 a]
        "@t:pear running" NOCONTENT -> [0]
        ? @t|u:(éclair|running) -> [2 a b]
        "running | éclair @u:apple" NOCONTENT -> [0]
        ? running | éclair @u:apple -> [1 a]
        ? @none:x -> error: Unknown field at offset 1 near none
        @none:x -> [0]
        ? (( -> error: Syntax error at offset 2…
        ? $x -> error: No such parameter `x`
        pear FORMAT EXPAND -> error: FORMAT is not supported
        "#,
    );
}

#[test]
fn punctuation_and_spaces_of_any_script_separate_words() {
    run(
        "i SCHEMA t TEXT prix€ TEXT g TAG",
        "
        HSET a t “walnut” g weiß
        HSET b t oak—maple\u{a0}l’avion g weiss
        HSET c t \u{feff}Birch®\u{200b}pizza🍕，豆腐。❤\u{fe0f} g ΟΔΟΣ
        HSET d t 'Straße ΟΔΟΣ cafe\u{301} Eis\u{ad}tee l\\’eau' prix€ oak
        ? walnut -> [1 a]
        ? «walnut» -> [1 a]
        ? maple avion -> [1 b]
        ? \"oak—maple l’avion\" -> [1 b]
        ? l’avi* -> [1 b]
        ? %l’avian% -> [1 b]
        ? -oak—maple -walnut -birch -> [1 d]
        ? birch pizza 🍕 豆腐 ❤ -> [1 c]
        ? @t:Birch® -> [1 c]
        ? STRASSE οδος cafe\u{301} eistee -> [1 d]
        ? STRAẞ* -> [1 d]
        ? cafe -> [0]
        ? l\\’eau -> [1 d]
        ? eau -> [0]
        ? @prix€:oak -> [1 d]
        ? @g:{WEIẞ} -> [1 a]
        ? @g:{οδος} -> [1 c]
        ",
    );
}

#[test]
fn a_hyphen_within_a_word_does_not_negate() {
    run(
        "i SCHEMA t TEXT u TEXT",
        r"
        HSET a t ABC-123
        HSET b t ABC-456
        HSET c t ABC u 123
        ? ABC-123 -> [2 a c]
        ABC-123 NOCONTENT -> [2 a c]
        ? @t:ABC-123 -> [1 a]
        ? @t:ABC-12* -> [1 a]
        ? @t:*BC-123 -> [1 a]
        ? -ABC-123 -> [1 b]
        ? ABC -123 -> [1 b]
        ? ABC-(123) -> [1 b]
        ? ABC-456|@u:123 -> [2 b c]
        ",
    );
}

#[test]
fn parameters_match_with_and_without_escapes() {
    let search = |query: &str, value: &str, reply: &str| {
        format!("'{query}' PARAMS 2 p '{value}' DIALECT 2 NOCONTENT SORTBY t -> {reply}\n")
    };
    let script = [
        "HSET a g a-b@c.com t '1 a-b@c.com'\n".into(),
        "HSET b g 'a\\-b\\@c\\.com' t '2 a\\-b\\@c\\.com'\n".into(),
        "HSET c g alice t '3 l’avion'\n".into(),
        search("@g:{$p}", "a-b@c.com", "[1 a]"),
        search("@g:{$p}", r"a\-b\@c\.com", "[2 a b]"),
        search("@g:{$p*}", r"a\-b", "[2 a b]"),
        search("@g:{$p}", r"ali\ce", "[0]"),
        search("@t:$p", "a-b@c.com", "[2 a b]"),
        search("@t:$p", r"a\-b\@c\.com", "[1 b]"),
        search("$p", "l’avion", "[1 c]"),
        search("$p*", "l’av", "[1 c]"),
        search("%$p%", "l’avian", "[1 c]"),
        search("$p", "avion | com", "[0]"),
        search("$p", "*", "[0]"),
    ];
    run("i SCHEMA g TAG t TEXT", &script.concat());
}

#[test]
fn only_tags_with_a_separator_are_trimmed() {
    run(
        "i ON JSON SCHEMA $.g AS g TAG $.g AS s TAG SEPARATOR ,",
        r#"
        JSON.SET a $ '{"g":"New York "}'
        JSON.SET b $ '{"g":"New York"}'
        ? @g:{"New York "} -> [1 a]
        ? @g:{New\ York\ } -> [1 a]
        ? @g:{New York} -> [1 b]
        ? @s:{New York} -> [2 a b]
        "#,
    );
}

#[test]
fn a_tag_scores_as_a_term() {
    run(
        "i SCHEMA g TAG t TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2",
        r"
        HSET a g x,x v a
        HSET b g x,y v c
        HSET c g z v b
        HSET d g xx t word
        ? @g:{x|y} -> [2 b a]
        ? @g:{x} ~@g:{y} -> [2 b a]
        ? @g:{x}|@g:{z} -> [3 c a b]
        ? (@g:{x}=>{$weight:5})|@g:{z} -> [3 a b c]
        @g:{x|y|y} WITHSCORES NOCONTENT SCORER TFIDF -> [2 b 3 a 1]
        @g:{x*} WITHSCORES NOCONTENT SCORER TFIDF -> [3 a 1 b 1 d 1]
        '@g:{xx} word' WITHSCORES NOCONTENT SCORER TFIDF -> [1 d 4]
        '@g:{x} -@g:{y}' WITHSCORES NOCONTENT SCORER TFIDF -> [1 a 1]
        '(@g:{x} @g:{z})|@g:{y}' WITHSCORES NOCONTENT SCORER TFIDF -> [1 b 2]
        @g:{z} WITHSCORES NOCONTENT -> [1 c 2.03749…
        '@g:{x|y|z}=>[KNN 3 @v $q]' PARAMS 2 q a NOCONTENT DIALECT 2 -> [3 a c b]
        ",
    );
}

#[test]
fn languages_without_a_stemmer_of_their_own() {
    run(
        "i LANGUAGE tagalog LANGUAGE_FIELD l SCHEMA t TEXT",
        r"
        HSET tl t 'mga libros'
        HSET ms t makanan l malay
        ? libros -> [1 tl]
        ? libro -> [0]
        makan LANGUAGE malay NOCONTENT -> [1 ms]
        ",
    );
}

#[test]
fn languages() {
    run(
        "i LANGUAGE_FIELD l STOPWORDS 1 die SCHEMA t TEXT",
        r#"
        HSET de t "Die Kinder" l german
        HSET en t "the Kinder"
        kindern LANGUAGE german NOCONTENT -> [1 de]
        ? kindern -> [0]
        ? die kinder -> [2 de en]
        ? the -> [1 en]
        "#,
    );
}

/// The scores are those that the tests of redis-py expect.
#[test]
fn scorers() {
    run(
        "i SCORE_FIELD s PAYLOAD_FIELD p SCHEMA t TEXT",
        r#"
        HSET a t "The quick brown fox jumps over the lazy dog" p ab
        HSET b t "Quick alice was beginning to get very tired of sitting by her quick sister on the bank, and of having nothing to do."
        quick WITHSCORES NOCONTENT -> [2 b 0.229…
        quick WITHSCORES NOCONTENT SCORER BM25 -> [2 b 0.22471909420069797 …
        quick WITHSCORES NOCONTENT SCORER TFIDF -> [2 a 1 b 1]
        quick WITHSCORES NOCONTENT SCORER TFIDF.DOCNORM -> [2 a 0.14285714285714285 …
        quick WITHSCORES NOCONTENT SCORER DISMAX -> [2 b 2 a 1]
        quick=>{$weight:3} WITHSCORES NOCONTENT SCORER DISMAX -> [2 b 6 a 3]
        quick WITHSCORES NOCONTENT SCORER BM25STD.NORM -> [2 b 1 a 0.92…
        quick WITHSCORES NOCONTENT SCORER BM25STD.TANH -> [2 b 0.057…
        * WITHSCORES WITHPAYLOADS NOCONTENT SCORER HAMMING PAYLOAD ac -> [2 a 0.5 ab b 0 Null]
        HSET a s 0.5
        quick WITHSCORES NOCONTENT SCORER DOCSCORE -> [2 b 1 a 0.5]
        ? * -> [2 b a]
        "#,
    );
}

#[test]
fn tags_numbers_and_places() {
    run(
        "i SCHEMA g TAG c TAG SEPARATOR ; CASESENSITIVE n NUMERIC p GEO t TEXT SORTABLE NOINDEX",
        r#"
        HSET a g "New York, a-b" c "X,y;z" n 1 p 2.35,48.85 t b
        HSET b g "newark" n 2.5 p "13.4 52.5" t C
        HSET c g "$x" n -0
        HSET bad g newark n many
        ? @g:{ new york } -> [1 a]
        ? @g:{NEW* | \$x} -> [3 c a b]
        ? @g:{"a-b"} @c:{X\,y} -> [1 a]
        ? @c:{Z} -> [0]
        ? @g:{} -> error: Syntax error…
        ? @n:[(1 +inf] | @n:[0] -> [2 b c]
        ? @n!=1 @n<2.5 -> [1 c]
        ? @n:[2 1] -> [0]
        ? @g:[1 2] -> error: Expected a NUMERIC field…
        "@n:[-$a ($a]" PARAMS 2 a 1 DIALECT 2 NOCONTENT -> [1 c]
        ? @p:[2.3 48.8 20 km] -> [1 a]
        * GEOFILTER p 2.3 48.8 600 mi FILTER n (1 inf NOCONTENT -> [1 b]
        ? @t:b -> [0]
        * SORTBY t DESC WITHSORTKEYS RETURN 3 n AS m -> [3 b $c [m 2.5] a $b [m 1] c Null [m -0]]
        * SORTBY n LIMIT 1 1 RETURN 1 n -> [3 a [n 1]]
        * LIMIT 0 0 -> [3]
        * INKEYS 3 b bad none NOCONTENT -> [1 b]
        * SORTBY none -> error: Property `none` not loaded nor in schema
        * LIMIT 0 1000001 -> error: LIMIT exceeds maximum of 1000000
        HSET bad n 7
        ? @g:{newark} -> [2 b bad]
        "#,
    );
}

#[test]
fn json_documents() {
    run(
        "i ON JSON SCHEMA $.t AS t TEXT $..g AS g TAG $.n AS n NUMERIC $.v[*] AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
        r#"
        JSON.SET a $ '{"t":["red fox","lazy dog"],"g":"x,y","o":{"g":true},"n":[1,9],"v":[[5],[1]]}'
        JSON.SET b $ '{"t":null,"n":2.0,"v":[[2]]}'
        JSON.SET bad $ '{"n":"1"}'
        HSET hash n 1
        ? * -> [2 a b]
        ? fox lazy -> [1 a]
        ? "fox lazy" -> [0]
        ? @g:{x\,y} @g:{true} @n:[9 9] -> [1 a]
        "@n:[2 2]" -> [1 b [$ {"t":null,"n":2.0,"v":[[2]]}]]
        * RETURN 5 g n $.o AS o -> [2 a [g x,y n [1,9] o {"g":true}] b [n 2]]
        * RETURN 1 g DIALECT 3 -> [2 a [g ["x,y",true]] b []]
        "*=>[KNN 5 @v $q]" PARAMS 2 q "\x00\x00\x00\x00" RETURN 1 __v_score DIALECT 2 -> [2 a [__v_score 1] b [__v_score 4]]
        "@v:[VECTOR_RANGE 1 $q]=>{$YIELD_DISTANCE_AS: d}" PARAMS 2 q "\x00\x00\x00\x00" RETURN 1 d DIALECT 2 -> [1 a [d 1]]
        "*=>[KNN 5 @v $q]" PARAMS 2 q x -> error: Syntax error at offset 0 near ; a vector query needs DIALECT 2
        "*=>[KNN 5 @v $q]" PARAMS 2 q x DIALECT 2 -> error: Error parsing vector similarity query: query vector blob size (1) …
        "#,
    );
}

#[test]
fn every_element_type_and_metric() {
    // The query is (3, 4) in elements 0 and 17, so that a SIMD block and the remainder both count.
    let types: [(&str, [&[u8]; 2]); 6] = [
        ("FLOAT32", [&3_f32.to_le_bytes(), &4_f32.to_le_bytes()]),
        ("FLOAT64", [&3_f64.to_le_bytes(), &4_f64.to_le_bytes()]),
        ("FLOAT16", [&[0, 0x42], &[0, 0x44]]),
        ("BFLOAT16", [&[0x40, 0x40], &[0x80, 0x40]]),
        ("INT8", [&[3], &[4]]),
        ("UINT8", [&[3], &[4]]),
    ];
    for (name, [first, last]) in types {
        let vector = [first, &vec![0; 16 * first.len()], last].concat();
        let vector: String = vector.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        let (element, expected) = if name == "UINT8" {
            (12, [82.0, -55.0, 9.0 / 65.0])
        } else {
            (-12, [226.0, 17.0, 81.0 / 65.0])
        };
        for (metric, expected) in ["L2", "IP", "COSINE"].into_iter().zip(expected) {
            let store = run(
                &format!(
                    "i ON JSON SCHEMA $ AS v VECTOR FLAT 6 TYPE {name} DIM 18 DISTANCE_METRIC {metric}"
                ),
                &format!("JSON.SET a $ [{element},{}5]", "0,".repeat(16)),
            );
            let search =
                format!(r#"i "*=>[KNN 1 @v $q AS d]" PARAMS 2 q "{vector}" RETURN 1 d DIALECT 2"#);
            let reply = show(&store.reply(Kind::Search, &words(&search), Protocol::Resp2));
            let distance: f64 =
                reply.strip_prefix("[1 a [d ").unwrap().trim_end_matches(']').parse().unwrap();
            assert!((distance - expected).abs() < 1e-6, "{name} {metric}: {distance}");
        }
    }
}

#[test]
fn keys_and_fields_expire_without_being_reported() {
    let script = "HSET a n 1\nPEXPIREAT a 3000\nHSET b n bad m 1\nHPEXPIREAT b 2000 FIELDS 1 n\nHPEXPIREAT b 4000 FIELDS 1 m";
    let mut store = run("i SCHEMA n NUMERIC", script);
    let cases =
        [(2000, "b", "[2 a [n 1] b [m 1]]"), (3000, "ab", "[1 b [m 1]]"), (4000, "ab", "[0]")];
    for (now_ms, expired, reply) in cases {
        assert_eq!(store.index.next_expiry_ms(), Some(now_ms));
        store.now_ms = now_ms;
        store.update([]);
        assert_eq!(show(&store.reply(Kind::Search, &words("i *"), Protocol::Resp2)), reply);
        let has_expired = |key: &u8| store.index.any_expired(now_ms, |it| it == [*key]);
        assert_eq!(
            b"ab".iter().copied().filter(has_expired).collect::<Vec<_>>(),
            expired.as_bytes()
        );
    }
    assert_eq!(store.index.next_expiry_ms(), None);
    ["DEL a", "DEL b"].into_iter().for_each(|command| store.write(&words(command)));
    assert_eq!(store.index.known_keys(), []);
}

#[test]
fn other_replies() {
    let store = run(
        "i PREFIX 1 d SCHEMA g TAG SORTABLE n NUMERIC",
        "HSET d1 g B,a\nHSET d2 g b\nHSET d3 n x",
    );
    let reply = |kind, line, protocol| show(&store.reply(kind, &words(line), protocol));
    assert_eq!(reply(Kind::TagValues, "i g", Protocol::Resp2), "[a b]");
    assert_eq!(reply(Kind::Keys, "i", Protocol::Resp2), "[d1 d2]");
    assert_eq!(
        reply(Kind::Search, "i @g:{a} WITHSCORES SCORER TFIDF", Protocol::Resp3),
        "{attributes=[] total_results=1 format=STRING results=[{id=d1 score=1 extra_attributes={g=B,a} values=[]}] warning=[]}"
    );
    let info = reply(Kind::Info, "i", Protocol::Resp2);
    for expected in [
        "index_definition [key_type HASH prefixes [d] default_score 1]",
        "[identifier g attribute g type TAG SEPARATOR , SORTABLE]",
        "num_docs 2 ",
        "[indexing failures 1 last indexing error Invalid numeric value: 'x' last indexing error key d3]",
    ] {
        assert!(info.contains(expected), "{info}");
    }
    assert!(reply(Kind::Info, "i", Protocol::Resp3).contains("SEPARATOR=, flags=[SORTABLE]}"));
}

#[test]
fn a_request_stops_at_its_limits() {
    let script: String = (0..3000).map(|key| format!("HSET k{key} t word{key}\n")).collect();
    let store = run("i SCHEMA t TEXT", &script);
    let execute = |line, checkpoint_result: Result<(), Interrupted>, max_result_bytes| {
        let request = Request::parse(store.index.definition(), Kind::Search, &words(line))?;
        let context = Context {
            slots: &SlotSet::all(),
            statistics: None,
            may_group: false,
            checkpoint: &mut |_| checkpoint_result,
            max_result_bytes,
        };
        store.index.execute(&request, context).map(drop)
    };
    assert_eq!(execute("i word*", Ok(()), 10_000), Ok(()));
    assert_eq!(execute("i word*", Err(Interrupted), 10_000), Err(Error::Interrupted));
    assert_eq!(execute("i word* LIMIT 0 1000", Ok(()), 10_000), Err(Error::TooLarge));
    let nested = format!("i {}", "-(".repeat(100_000));
    assert!(execute(&nested, Ok(()), 0).unwrap_err().to_string().contains("nested too deeply"));
}

#[test]
fn definitions() {
    let parse = |line| Definition::parse(&words(line)).map_err(|error| error.to_string());
    for (line, error) in [
        ("i", "No schema found"),
        ("i SCHEMA", "Fields arguments are missing"),
        ("i SCHEMA a TEXT a TAG", "Duplicate field in schema - a"),
        ("i SCHEMA a BLOB", "Invalid field type for field `a`"),
        ("i INDEXALL SCHEMA a TAG", "Bad arguments for INDEXALL"),
        ("i TEMPORARY SCHEMA a TAG", "Bad arguments for TEMPORARY"),
        ("i TEMPORARY 0 SCHEMA a TAG", "outside acceptable bounds"),
        ("i TEMPORARY 4294967296 SCHEMA a TAG", "outside acceptable bounds"),
        ("i SCHEMA a TEXT PHONETIC", "PHONETIC requires an argument"),
        ("i SCHEMA a TEXT PHONETIC dm:de", "Matcher Format"),
        ("i SCHEMA a TAG PHONETIC dm:en", "Invalid field type for field `PHONETIC`"),
        ("i SCHEMA a GEOSHAPE FLAT SPHERICAL", "Field `SPHERICAL` does not have a type"),
        ("i ON JSON SCHEMA $[ TAG", "Invalid JSONPath '$['"),
        ("i SCHEMA v VECTOR FLAT 2 DIM 0", "outside acceptable bounds"),
        ("i SCHEMA v VECTOR FLAT 2 DIM 2", "without specifying TYPE"),
    ] {
        assert!(parse(line).unwrap_err().contains(error), "{line}");
    }
    let definition = parse("i PREFIX 2 a: b: SCHEMA t TEXT").unwrap();
    let tuned = parse("i ASYNC SKIPINITIALSCAN INDEXALL ENABLE PREFIX 2 a: b: SCHEMA t TEXT");
    assert_eq!(tuned.as_ref(), Ok(&definition));
    assert!(parse("i LANGUAGE Tagalog SCHEMA t TEXT").unwrap().min_version() > version::SEARCH);
    assert_eq!(definition.min_version(), version::SEARCH);
    assert!(definition.covers(b"b:1") && !definition.covers(b"c:1"));
    assert!(definition.altered(&words("i SCHEMA ADD SORTABLE TAG")).is_err());
    let altered = definition.altered(&words("i SKIPINITIALSCAN SCHEMA ADD g AS h TAG")).unwrap();
    assert_eq!(Ok(altered), parse("i PREFIX 2 a: b: SCHEMA t TEXT g AS h TAG"));
    assert_eq!(definition.idle_limit(), None);
    let temporary = parse("i TEMPORARY 90 SCHEMA t TEXT").unwrap();
    let temporary = temporary.altered(&words("i SCHEMA ADD g TAG")).unwrap();
    assert_eq!(temporary.idle_limit(), Some(Duration::from_secs(90)));
    assert_eq!(temporary.min_version(), version::EXTENDED_SEARCH);
}

#[test]
fn new_options_do_not_take_the_names_of_fields() {
    let parse = |schema: &str| Definition::parse(&words(&format!("i SCHEMA {schema}")));
    let stored = |schema: &str| {
        let definition = parse(schema).unwrap();
        assert_eq!(Definition::parse(&definition.to_arguments()).as_ref(), Ok(&definition));
        let text = String::from_utf8(definition.to_arguments().join(&b' ')).unwrap();
        (text.split_once("SCHEMA ").unwrap().1.to_owned(), definition.min_version())
    };
    // These are as 0.1.0-rc.3 has stored them.
    for name in ["IGNOREACCENTS", "ignoreaccents", "GEOSHAPE", "FLAT", "TEMPORARY"] {
        for rest in [
            "TAG SEPARATOR ,",
            "AS text TEXT WEIGHT 1",
            "NUMERIC GEO GEO",
            "TEXT WEIGHT 2 text TEXT WEIGHT 1",
            "VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2",
        ] {
            let schema = format!("t TEXT WEIGHT 1 {name} {rest}");
            assert_eq!(stored(&schema), (schema.clone(), version::SEARCH));
            let error = parse(&format!("{schema} last")).unwrap_err();
            assert_eq!(error.to_string(), "Field `last` does not have a type");
        }
    }
    for (schema, expected) in [
        ("t TEXT NOSTEM IGNOREACCENTS", "t TEXT IGNOREACCENTS WEIGHT 1 NOSTEM"),
        ("t TEXT IGNOREACCENTS text TEXT", "t TEXT IGNOREACCENTS WEIGHT 1 text TEXT WEIGHT 1"),
        ("t TEXT NOSTEM PHONETIC dm:fr", "t TEXT WEIGHT 1 PHONETIC dm:fr NOSTEM"),
        (
            "s GEOSHAPE INDEXMISSING flat TAG",
            "s GEOSHAPE SPHERICAL INDEXMISSING flat TAG SEPARATOR ,",
        ),
        ("t TEXT IGNOREACCENTS as GEO", "t TEXT IGNOREACCENTS WEIGHT 1 as GEO"),
    ] {
        assert_eq!(stored(schema), (expected.to_owned(), version::EXTENDED_SEARCH));
    }
}
