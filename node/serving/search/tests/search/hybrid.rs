//! `FT.HYBRID`

use std::collections::BTreeMap;

use quoris_resp::{Protocol, Reply};
use quoris_search::Kind;

use crate::examples::{run, show};
use crate::store::{Store, words};

const DEFINITION: &str =
    "i SCHEMA t TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";

#[test]
fn options_and_steps() {
    run(
        DEFINITION,
        r#"
        HSET a t "red shoes" g x n 1 v aa
        HSET b t "red red dress" g y n 2 v ab
        HSET c t hat g x n 3 v ad
        HSET d t "red hat without a vector" g y n 4
        HYBRID SEARCH dress VSIM @v $v KNN 2 K 1 COMBINE RRF 2 CONSTANT 1 PARAMS 2 v aa -> [total_results 2 results [[__key a __score 0.5] [__key b __score 0.5]] warnings [] execution_time 0]
        HYBRID SEARCH red VSIM @v $v COMBINE RRF 4 CONSTANT 0 WINDOW 1 PARAMS 2 v ab -> [total_results 1 results [[__key b __score 2]]…
        HYBRID SEARCH @g:{y} VSIM @v $v COMBINE LINEAR 4 ALPHA 9 BETA 1 PARAMS 2 v aa -> [total_results 4 results [[__key a __score 1] [__key b __score 0.5] [__key c __score 0.1] [__key d __score 0]]…
        HYBRID SEARCH red SCORER DISMAX YIELD_SCORE_AS s VSIM @v $v RANGE 2 RADIUS 1 YIELD_SCORE_AS w COMBINE LINEAR 6 ALPHA 1 BETA 2 YIELD_SCORE_AS f PARAMS 2 v aa -> [total_results 3 results [[__key a f 3 s 1 w 1] [__key b f 3 s 2 w 0.5] [__key d f 1 s 1]]…
        HYBRID SEARCH none VSIM @v $v FILTER @g:{x} LOAD 4 @n @__key AS k PARAMS 2 v ad -> [total_results 2 results [[n 3 k c] [n 1 k a]]…
        HYBRID SEARCH none VSIM @v $v FILTER 3 @n>2 POLICY ADHOC COMBINE LINEAR 0 LOAD 1 @__score PARAMS 2 v ad -> [total_results 1 results [[__score 0.7]]…
        HYBRID SEARCH red VSIM @v $v LOAD 1 @g GROUPBY 1 @g REDUCE SUM 1 @n AS sum SORTBY 2 @sum DESC PARAMS 2 v aa -> [total_results 2 results [[g y sum 6] [g x sum 4]]…
        HYBRID SEARCH red VSIM @v $v LOAD 1 @n APPLY @n*2 AS m FILTER "@m > 2 && @__score > 0" SORTBY 2 @m ASC LIMIT 1 1 PARAMS 2 v aa -> [total_results 3 results [[n 3 m 6]]…
        HYBRID SEARCH none VSIM @v $v COMBINE LINEAR 0 LOAD 1 @n APPLY @__score*2 AS __score PARAMS 2 v aa -> [total_results 3 results [[n 1 __score 1.4] …
        HYBRID SEARCH red VSIM @v $v LIMIT 0 0 PARAMS 2 v aa -> [total_results 4 results []…
        HYBRID red VSIM @v $v -> error: SEARCH argument is required
        HYBRID SEARCH red -> error: VSIM argument is required
        HYBRID SEARCH red VSIM @v aa -> error: Invalid vector argument…
        HYBRID SEARCH red VSIM @v $v -> error: No such parameter `v`
        HYBRID SEARCH red VSIM @t $v PARAMS 2 v aa -> error: Expected a VECTOR field, but got `t`
        HYBRID SEARCH red VSIM @v $v PARAMS 2 v a -> error: Error parsing vector similarity query: query vector blob size…
        HYBRID SEARCH red VSIM @v $v KNN 0 PARAMS 2 v aa -> error: Missing required argument K
        HYBRID SEARCH red VSIM @v $v KNN 4 K 1 RADIUS 1 PARAMS 2 v aa -> error: Error parsing vector similarity parameters…
        HYBRID SEARCH red VSIM @v $v COMBINE RRF 2 ALPHA 1 PARAMS 2 v aa -> error: Unknown argument `ALPHA` in COMBINE
        HYBRID SEARCH red VSIM @v $v COMBINE RRF 2 WINDOW 0 PARAMS 2 v aa -> error: Bad arguments for WINDOW…
        HYBRID SEARCH "*=>[KNN 1 @v $v]" VSIM @v $v PARAMS 2 v aa -> error: Vector expressions are not allowed…
        HYBRID SEARCH red VSIM @v $v FILTER "@v:[VECTOR_RANGE 1 $v]" PARAMS 2 v aa -> error: Vector expressions are not allowed…
        HYBRID SEARCH red YIELD_SCORE_AS s VSIM @v $v YIELD_SCORE_AS s PARAMS 2 v aa -> error: Property `s` specified more than once
        "#,
    );
}

/// The elements of the reply to a search without content, after its count.
fn keys(store: &Store, arguments: &str) -> Vec<String> {
    let Reply::Array(items) = store.reply(Kind::Search, &words(arguments), Protocol::Resp2) else {
        panic!("{arguments}")
    };
    items[1..].iter().map(show).collect()
}

#[test]
fn reciprocal_ranks_are_those_of_two_searches() {
    let (mut store, mut rng) = (Store::new(&words(DEFINITION)), fastrand::Rng::with_seed(1));
    for key in 0..600 {
        let text: Vec<_> = (0..rng.usize(1..8)).map(|_| format!("w{}", rng.u8(..12))).collect();
        let vector = [rng.lowercase(), rng.lowercase()].map(String::from).concat();
        store.write(&words(&format!(
            "HSET k{key} t '{}' n {} v {vector}",
            text.join(" "),
            rng.u8(..10)
        )));
    }
    for _ in 0..100 {
        let (text, filter) =
            (format!("w{}|w{}", rng.u8(..14), rng.u8(..14)), format!("@n>{}", rng.u8(..10)));
        let (window, count) = (rng.usize(1..40), rng.usize(1..40));
        let parameters = format!("PARAMS 2 v {}{} DIALECT 2", rng.lowercase(), rng.lowercase());
        let nearest = format!("'({filter})=>[KNN {count} @v $v AS d]' SORTBY d");
        let mut scores = BTreeMap::<_, f64>::new();
        for query in [&text, &nearest] {
            let found = keys(&store, &format!("i {query} NOCONTENT LIMIT 0 {window} {parameters}"));
            (1..).zip(found).for_each(|(rank, key)| {
                *scores.entry(key).or_default() += 1.0 / f64::from(60 + rank)
            });
        }
        let mut expected: Vec<_> = scores.into_iter().collect();
        expected.sort_by(|left, right| right.1.total_cmp(&left.1));
        let rows: Vec<_> = expected.iter().map(|(key, _)| format!("[__key {key}]")).collect();
        let hybrid = format!(
            "i SEARCH {text} VSIM @v $v KNN 2 K {count} FILTER {filter} COMBINE RRF 2 WINDOW {window} \
             LOAD 1 @__key LIMIT 0 100 {parameters}"
        );
        let reply = show(&store.reply(Kind::Hybrid, &words(&hybrid), Protocol::Resp2));
        let start = format!("[total_results {} results [{}] ", rows.len(), rows.join(" "));
        assert!(reply.starts_with(&start), "{hybrid}\n{reply}\n{start}");
    }
}
