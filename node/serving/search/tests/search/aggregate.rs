//! `FT.AGGREGATE`, its cursors, and the `FILTER` of an index.

use quoris_resp::{Protocol, Reply, Writer};
use quoris_search::{
    Aggregation, Checkpoint, Context, CursorAccess, Cursors, Definition, Error, Interrupted, Kind,
    Request, merge_aggregation,
};
use quoris_types::SlotSet;

use crate::examples::show;
use crate::store::{Store, words};

fn store(definition: &str, writes: &[&str]) -> Store {
    let mut store = Store::new(&words(definition));
    writes.iter().for_each(|write| store.write(&words(write)));
    store
}

fn fruit() -> Store {
    store(
        "i SCHEMA t TEXT color TAG SORTABLE n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2",
        &[
            "HSET d t 'red apples' color Red n 10 v d shops x,y",
            "HSET c t cherry color red n 3 v c shops y",
            "HSET b t 'apple banana' color yellow n 8.50 v b shops z",
            "HSET a t lemon v a",
        ],
    )
}

/// Also checks that three shards give the same reply as one.
fn check(store: &Store, cases: &[(&str, &str)]) {
    for (arguments, expected) in cases {
        let reply =
            store.reply(Kind::Aggregate, &words(&format!("i {arguments}")), Protocol::Resp2);
        assert_eq!(show(&reply).trim_start_matches("error: "), *expected, "{arguments}");
    }
}

fn aggregate(
    store: &Store,
    arguments: &str,
    checkpoint: Checkpoint<'_>,
) -> Result<Aggregation, Error> {
    let request = Request::parse(store.index.definition(), Kind::Aggregate, &words(arguments))?;
    let context = Context {
        slots: &SlotSet::all(),
        statistics: None,
        may_group: false,
        checkpoint: &mut |_| Ok(()),
        max_result_bytes: 100_000,
    };
    merge_aggregation(&request, vec![store.index.execute(&request, context)?], checkpoint, 1 << 20)
}

#[test]
fn groups_see_all_values_of_a_json_path_from_dialect_3_on() {
    let store = store(
        "i ON JSON SCHEMA $.g[*] AS g TAG $.g AS array TAG $.n[*] AS n NUMERIC",
        &[
            r#"JSON.SET a $ '{"g":["red","blue"],"n":[1,2]}'"#,
            r#"JSON.SET b $ '{"g":["blue",null],"n":[4]}'"#,
        ],
    );
    check(
        &store,
        &[
            ("* GROUPBY 1 @g REDUCE COUNT 0 AS c DIALECT 2", "[2 [g red c 1] [g blue c 1]]"),
            ("* GROUPBY 1 @g REDUCE COUNT 0 AS c DIALECT 3", "[2 [g red c 1] [g blue c 2]]"),
            ("* LOAD 1 @array GROUPBY 1 @array DIALECT 3", "[2 [array red] [array blue]]"),
            ("'@n:[1 1]' GROUPBY 0 REDUCE TOLIST 1 @g AS l DIALECT 3", "[1 [l [blue red]]]"),
            (
                "* GROUPBY 0 REDUCE SUM 1 @n AS s REDUCE FIRST_VALUE 1 @n AS f DIALECT 3",
                "[1 [s 7 f 1]]",
            ),
            (r#"* FILTER '@g == "red"' GROUPBY 1 @g DIALECT 3"#, "[2 [g red] [g blue]]"),
        ],
    );
}

#[test]
fn steps_transform_rows_in_the_order_of_their_keys() {
    check(
        &fruit(),
        &[
            ("*", "[4 [] [] [] []]"),
            (
                "* LOAD 4 @__key n AS m",
                "[4 [__key a] [__key b m 8.50] [__key c m 3] [__key d m 10]]",
            ),
            ("lemon LOAD * APPLY upper(@t) AS t", "[1 [t LEMON v a]]"),
            ("* SORTBY 2 @n DESC", "[4 [n 10] [n 8.5] [n 3] []]"),
            ("* LOAD 1 n SORTBY 1 @n MAX 2", "[4 [n 3] [n 8.50]]"),
            ("* SORTBY 4 @color DESC @n ASC LIMIT 1 2", "[4 [color red n 3] [color red n 10]]"),
            ("* LIMIT 0 1 SORTBY 1 @n", "[4 [n 3]]"),
            ("* LIMIT 0 0", "[4]"),
            (
                "* FILTER 'exists(@n) && @n > $min' APPLY @n*2 AS n PARAMS 2 min 5",
                "[2 [n 17] [n 20]]",
            ),
            ("* LOAD 1 __key LIMIT 1 3 FILTER \"@__key != 'c'\"", "[3 [__key b] [__key d]]"),
            ("apple VERBATIM APPLY matched_terms() AS m", "[1 [m [apple]]]"),
            ("'banana|lemon' APPLY matched_terms() AS m", "[2 [m [lemon]] [m [banana]]]"),
            ("apple ADDSCORES SCORER DISMAX VERBATIM", "[1 [__score 1]]"),
            (
                "'cherry|banana' ADDSCORES SCORER BM25STD.NORM FILTER @__score==1 LOAD 1 __key",
                "[1 [__score 1 __key c]]",
            ),
            (
                "'*=>[KNN 2 @v $q AS d]' PARAMS 2 q e DIALECT 2 FILTER @d>1 LOAD 1 __key",
                "[1 [d 4 __key c]]",
            ),
        ],
    );
}

#[test]
fn reducers_summarize_groups() {
    check(
        &fruit(),
        &[
            (
                "* GROUPBY 1 @color REDUCE COUNT 0 AS c",
                "[3 [color Null c 1] [color yellow c 1] [color red c 2]]",
            ),
            ("* GROUPBY 0 REDUCE SUM 1 @n", "[1 [__generated_aliassumn 21.5]]"),
            (
                "* GROUPBY 0 REDUCE MIN 1 @n AS a REDUCE MAX 1 @n AS b APPLY @b-@a AS c",
                "[1 [a 3 b 10 c 7]]",
            ),
            (
                "@color:{red} GROUPBY 0 REDUCE AVG 1 n AS a REDUCE STDDEV 1 n AS s",
                "[1 [a 6.5 s 4.94974746831]]",
            ),
            (
                "* GROUPBY 0 REDUCE QUANTILE 2 @n 0.5 AS q REDUCE QUANTILE 2 @n 0 AS z",
                "[1 [q 8.5 z 3]]",
            ),
            (
                "* GROUPBY 0 REDUCE TOLIST 1 @color AS l REDUCE COUNT_DISTINCT 1 @color AS c",
                "[1 [l [red yellow] c 2]]",
            ),
            (
                "* GROUPBY 0 REDUCE FIRST_VALUE 1 @t AS f REDUCE FIRST_VALUE 4 @t BY @n DESC AS l",
                "[1 [f lemon l red apples]]",
            ),
            ("* GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @n 5 AS s", "[1 [s [10 8.5 3]]]"),
            (
                "-lemon LOAD 1 shops APPLY split(@shops) AS s GROUPBY 1 @s REDUCE COUNT 0 AS c GROUPBY 1 @c REDUCE TOLIST 1 @s AS l",
                "[2 [c 1 l [x z]] [c 2 l [y]]]",
            ),
            ("none GROUPBY 0 REDUCE COUNT 0", "[0]"),
        ],
    );
}

#[test]
fn invalid_steps_fail() {
    check(
        &fruit(),
        &[
            ("* APPLY @shops AS x", "Property `shops` not loaded nor in pipeline"),
            ("* GROUPBY 1 @color SORTBY 1 @n", "Property `n` not loaded nor in schema"),
            ("* GROUPBY 2 @n @n", "Property `n` specified more than once"),
            ("* GROUPBY 0 LOAD 1 n", "LOAD cannot be applied after projectors or reducers"),
            ("* GROUPBY 0 REDUCE MODE 1 @n", "No such reducer: MODE"),
            ("* GROUPBY 0 REDUCE COUNT 1 @n", "Unknown argument `@n` for COUNT"),
            ("* GROUPBY 0 REDUCE QUANTILE 2 @n 2", "Percentage must be between 0.0 and 1.0"),
            ("* REDUCE COUNT 0", "REDUCE must follow GROUPBY"),
            ("* LIMIT 5 0", "The `offset` of the LIMIT must be 0 when `num` is 0"),
        ],
    );
}

#[test]
fn json_numbers_are_numbers() {
    let store = store(
        "i ON JSON SCHEMA $.n AS n NUMERIC",
        &[r#"JSON.SET a $ '{"n":1,"p":10,"s":"10"}'"#, r#"JSON.SET b $ '{"n":2,"p":9,"s":"9"}'"#],
    );
    check(
        &store,
        &[
            ("* LOAD 3 $.p AS p SORTBY 1 @p", "[2 [p 9] [p 10]]"),
            ("* LOAD 3 $.s AS s SORTBY 1 @s", "[2 [s 10] [s 9]]"),
            ("* LOAD 1 n FILTER @n>1 DIALECT 3", "[1 [n [2]]]"),
            ("* LOAD * LIMIT 0 1", r#"[2 [$ {"n":1,"p":10,"s":"10"}]]"#),
        ],
    );
    assert_eq!(
        show(&store.reply(Kind::Aggregate, &words("i * SORTBY 1 @n MAX 1"), Protocol::Resp3)),
        "{attributes=[] total_results=2 format=STRING \
         results=[{extra_attributes={n=1} values=[]}] warning=[]}"
    );
}

#[test]
fn memory_and_time_are_bounded() {
    let mut store = store("i SCHEMA n NUMERIC", &[]);
    for n in 0..500 {
        store.write(&words(&format!("HSET {n} n {n} text {}", "x,".repeat(500))));
    }
    let run = |steps: &str| aggregate(&store, &format!("i * {steps}"), &mut |_| Ok(())).err();
    assert_eq!(run("LOAD 1 text"), Some(Error::TooLarge));
    // Shards drop the rows and the properties that cannot reach the reply.
    assert_eq!(run("LOAD 1 text SORTBY 1 @n"), None);
    assert_eq!(run("LOAD 1 text FILTER @n<10"), None);
    assert_eq!(run("LOAD 1 text GROUPBY 0 REDUCE COUNT 0"), None);

    let doubling = "APPLY \"format('%s%s', @text, @text)\" AS text ".repeat(60);
    let product = "APPLY split(@text) AS a APPLY @a AS b APPLY @a AS c GROUPBY 3 @a @b @c";
    for steps in [&doubling, product] {
        assert_eq!(run(&format!("LOAD 1 text LIMIT 0 1 {steps}")), Some(Error::TooLarge));
    }
    let interrupted = aggregate(&store, "i * GROUPBY 1 @n", &mut |_| Err(Interrupted));
    assert_eq!(interrupted.err(), Some(Error::Interrupted));
}

#[test]
fn cursors_belong_to_their_user_and_expire() {
    let (store, mut cursors) = (fruit(), Cursors::new(1));
    let access = CursorAccess { user: b"u", index: b"i", now_ms: 0 };
    let reply = |command: &mut dyn FnMut(&mut Writer<'_>) -> Result<(), Error>| {
        let mut out = Vec::new();
        command(&mut Writer::new(&mut out, Protocol::Resp2)).map_err(|error| error.to_string())?;
        let Reply::Array(items) = Reply::parse(&out).unwrap().unwrap().0 else { panic!() };
        Ok::<_, String>((show(&items[0]), show(&items[1])))
    };
    let open = |cursors: &mut Cursors| {
        let arguments = "i * LOAD 1 __key WITHCURSOR COUNT 1 MAXIDLE 100";
        reply(&mut |out| {
            cursors.reply(aggregate(&store, arguments, &mut |_| Ok(()))?, access, 1 << 20, out)
        })
    };
    let (rows, id) = open(&mut cursors).unwrap();
    assert_eq!(rows, "[4 [__key a]]");
    let read = |cursors: &mut Cursors, access| {
        reply(&mut |out| cursors.read(&[id.as_bytes(), b"COUNT", b"2"], access, out))
    };
    let strangers = [
        CursorAccess { user: b"other", ..access },
        CursorAccess { index: b"other", ..access },
        CursorAccess { now_ms: 100, ..access },
    ];
    for stranger in strangers {
        assert_eq!(read(&mut cursors, stranger), Err("Cursor not found".into()));
    }
    let bytes = cursors.memory_bytes();
    let second = read(&mut cursors, CursorAccess { now_ms: 99, ..access });
    assert_eq!(second, Ok(("[4 [__key b] [__key c]]".into(), id.clone())));
    assert!(cursors.memory_bytes() < bytes);
    let last = read(&mut cursors, CursorAccess { now_ms: 198, ..access });
    assert_eq!(last, Ok(("[4 [__key d]]".into(), "0".into())));
    assert_eq!(cursors.count(), 0);

    let ids: Vec<_> = (0..128).map(|_| open(&mut cursors).unwrap().1).collect();
    assert_eq!(open(&mut cursors), Err("Too many cursors allocated for index".into()));
    assert_eq!(cursors.delete(ids[0].as_bytes(), access), Ok(()));
    assert!(cursors.delete(ids[0].as_bytes(), access).is_err());
    assert_eq!((cursors.expire(99), cursors.expire(100), cursors.memory_bytes()), (0, 127, 0));
}

#[test]
fn an_index_has_only_the_documents_that_its_filter_accepts() {
    let mut store = store(
        "i FILTER \"@age > 16 && startswith(@__key, 'u')\" SCHEMA name TEXT",
        &["HSET u1 age 17", "HSET u2 age 9", "HSET u3 name x", "HSET x age 20"],
    );
    check(&store, &[("* LOAD 1 __key", "[1 [__key u1]]")]);
    store.write(&words("HSET u1 age 16"));
    store.write(&words("HSET u2 age 100"));
    check(&store, &[("* LOAD 1 __key", "[1 [__key u2]]")]);
    let copy = Definition::parse(&store.index.definition().to_arguments()).unwrap();
    assert!(copy.to_arguments().contains(&b"FILTER".to_vec()));
    assert!(Definition::parse(&words("i FILTER @a> SCHEMA a TAG")).is_err());
}

#[test]
fn document_that_exceeds_the_limits_of_the_filter_is_a_failure() {
    let filter = format!("\"strlen(format('{}', {})) > 0\"", "%s".repeat(99), ["@t"; 99].join(","));
    let large = format!("HSET large t {}", "x".repeat(1 << 20));
    let store = store(&format!("i FILTER {filter} SCHEMA n NUMERIC"), &["HSET small t x", &large]);
    assert_eq!((store.index.document_count(), store.failure_count()), (1, 1));
}
