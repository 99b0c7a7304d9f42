//! `GEOSHAPE` fields.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use fastrand::Rng;
use quoris_resp::Protocol;
use quoris_search::{Context, Error, Interrupted, Kind, Request, UpdateError, UpdateLimits};
use quoris_types::SlotSet;

use crate::examples::{run, run_on, show};
use crate::shards::changes;
use crate::store::{Store, words};

fn search(store: &Store, query: &str, shape: &str) -> String {
    let line = format!("i '{query}' PARAMS 2 w '{shape}' NOCONTENT LIMIT 0 1000 DIALECT 2");
    show(&store.reply(Kind::Search, &words(&line), Protocol::Resp2))
}

#[test]
fn relations_include_boundaries_except_for_a_point_within_a_polygon() {
    for system in ["FLAT", "SPHERICAL"] {
        let store = run(
            &format!("i SCHEMA s GEOSHAPE {system} INDEXMISSING g TAG"),
            "
            HSET box s 'POLYGON((2 2,4 2,4 4,2 4,2 2))'
            HSET edge s 'POINT(4 3)' g a
            HSET frame s 'POLYGON ((0 0, 0 9, 9 9, 9 0), (2 2, 4 2, 4 4, 2 4))'
            HSET middle s 'POINT (3 3e0)' g a
            HSET none g a
            ? ismissing(@s) -> [1 none]
            ? @s:[WITHIN $w] -> error: No such parameter `w`
            ? @s:[NEAR 1] -> error: Expected WITHIN, CONTAINS…
            ? @s:[WITHIN POINT(1 1)] -> error: Syntax error…
            '@s:[WITHIN $w]' PARAMS 2 w 'POINT(1 1)' -> error: A query on shapes needs DIALECT 2…
            ",
        );
        let square = "POLYGON((2 2,2 4,4 4,4 2,2 2))";
        for (query, shape, expected) in [
            ("@s:[WITHIN $w]", square, "[2 box middle]"),
            ("@s:[contains $w]", square, "[1 box]"),
            ("@s:[INTERSECTS $w]", square, "[4 box edge frame middle]"),
            ("@s:[DISJOINT $w]", "POINT(3 3)", "[2 edge frame]"),
            ("@s:[CONTAINS $w]", "POINT(3 3)", "[1 box]"),
            ("@s:[CONTAINS $w]", "point (3 3)", "[1 box]"),
            ("@s:[CONTAINS $w]", "POINT(4 3)", "[0]"),
            ("@s:[CONTAINS $w]", "POLYGON((4 2.5,6 3,4 3.5))", "[1 frame]"),
            ("@s:[CONTAINS $w]", "POLYGON((1 1,5 1,5 5,1 5))", "[0]"),
            ("-@s:[WITHIN $w] @g:{a}", square, "[2 edge none]"),
            ("@g:[WITHIN $w]", square, "error: Expected a GEOSHAPE field at offset 0 near g"),
        ] {
            assert_eq!(search(&store, query, shape), expected, "{system} {query} {shape}");
        }
        let info = show(&store.reply(Kind::Info, &words("i"), Protocol::Resp2));
        assert!(info.contains(&format!("GEOSHAPE coord_system {system} INDEXMISSING]")), "{info}");
        let arguments = words("i '@s:[WITHIN $w]' PARAMS 2 w 'POINT(1  2)' DIALECT 2");
        let request = Request::parse(store.index.definition(), Kind::Search, &arguments).unwrap();
        assert_eq!(request.explain(store.index.definition()), "GEOSHAPE{WITHIN POINT(1 2)}\n");
    }
}

#[test]
fn spherical_edges_follow_great_circles() {
    let store = run(
        "i SCHEMA s GEOSHAPE",
        "
        HSET date s 'POLYGON((170 -10,-170 -10,-170 10,170 10))'
        HSET east s 'POINT(180 20)'
        HSET north s 'POLYGON((-60 50,60 50,60 70,-60 70))'
        HSET south s 'POLYGON((0 -80,120 -80,-120 -80))'
        ",
    );
    for (shape, expected) in [
        ("POINT(179 0)", "[1 date]"),
        ("POINT(0 0)", "[0]"),
        ("POINT(-180 20)", "[1 east]"),
        ("POINT(0 55)", "[0]"),
        ("POINT(0 75)", "[1 north]"),
        ("POINT(33 -90)", "[1 south]"),
        ("POINT(0 90)", "[0]"),
        ("POLYGON((-20 1,20 1,20 -1,-20 -1))", "[0]"),
        ("POLYGON((160 1,-160 1,-160 -1,160 -1))", "[1 date]"),
    ] {
        assert_eq!(search(&store, "@s:[INTERSECTS $w]", shape), expected, "{shape}");
    }
}

#[test]
fn an_invalid_shape_fails_its_key_or_its_query() {
    let long = format!("POLYGON((0 0{}))", ",1 1".repeat(10_000));
    let nested = format!("POLYGON{}{}", "(".repeat(100_000), ")".repeat(100_000));
    for (system, shape, reason) in [
        ("FLAT", "", "unknown geometry type"),
        ("FLAT", "LINESTRING(1 1,2 2)", "unknown geometry type"),
        ("FLAT", "POINT(1)", "Expected two coordinates"),
        ("FLAT", "POINT(1 2 3)", "Expected two coordinates"),
        ("FLAT", "POINT(nan 1)", "Expected two coordinates"),
        ("FLAT", "POINT(1 2) x", "Expected parentheses"),
        ("FLAT", "POINT(inf 1)", "must not exceed 1e100"),
        ("FLAT", "POLYGON()", "too few points"),
        ("FLAT", "POLYGON((1 1,5 5,1 1))", "too few points"),
        ("FLAT", "POLYGON((0 0,9 0,0 9)(1 1,2 1,1 2))", "Expected ','"),
        ("FLAT", "POLYGON((1 1,2 2,3 3))", "self-intersections"),
        ("FLAT", "POLYGON((1 1,5 5,5 1,1 5))", "self-intersections"),
        ("FLAT", "POLYGON((0 0,4 0,2 2,4 4,0 4,2 2))", "self-intersections"),
        ("FLAT", "POLYGON((0 0,9 0,0 9),(0 1,1 0,2 2))", "disconnected interior"),
        ("FLAT", "POLYGON((0 0,9 0,0 9),(8 8,9 8,8 9))", "outside or nested"),
        ("FLAT", "POLYGON((0 0,20 0,0 20),(1 1,9 1,1 9),(2 2,3 2,2 3))", "outside or nested"),
        ("FLAT", &long, "more than 10000 vertices"),
        ("FLAT", &nested, "Expected"),
        ("SPHERICAL", "POINT(181 0)", "out of range"),
        ("SPHERICAL", "POINT(0 -91)", "out of range"),
        ("SPHERICAL", "POLYGON((0 0,120 0,-120 0))", "hemisphere"),
        ("SPHERICAL", "POLYGON((0 0,180 0,90 45))", "hemisphere"),
    ] {
        let store = run(&format!("i SCHEMA s GEOSHAPE {system}"), &format!("HSET a s '{shape}'"));
        assert_eq!((store.index.document_count(), store.failure_count()), (0, 1), "{shape}");
        let reply = search(&store, "@s:[WITHIN $w]", shape);
        assert!(reply.starts_with("error: Error querying geoshape index: "), "{reply}");
        assert!(reply.contains(reason), "{shape}: {reply}");
    }
}

#[test]
fn a_json_field_has_one_shape() {
    let store = run(
        "i ON JSON SCHEMA $..s AS s GEOSHAPE FLAT $.s AS hidden GEOSHAPE NOINDEX",
        r#"
        JSON.SET a $ '{"s":"POINT(3 3)"}'
        JSON.SET b $ '{"s":null}'
        JSON.SET c $ '{"s":["POINT(3 3)"]}'
        JSON.SET d $ '{"s":"POINT(3 3)","o":{"s":"POINT(4 4)"}}'
        JSON.SET e $ '{"s":3}'
        ? * -> [2 a b]
        "#,
    );
    assert_eq!(search(&store, "@s:[INTERSECTS $w]", "POINT(3 3)"), "[1 a]");
    assert_eq!(search(&store, "@s:[DISJOINT $w]", "POINT(9 9)"), "[1 a]");
    assert_eq!(search(&store, "@hidden:[DISJOINT $w]", "POINT(9 9)"), "[0]");
}

#[test]
fn work_depends_on_the_shapes_nearby_and_can_be_interrupted() {
    let mut store = Store::new(&words("i SCHEMA s GEOSHAPE FLAT"));
    let keys: Vec<_> = (0..2500).map(|key| format!("k{key}")).collect();
    for (at, key) in keys.iter().enumerate() {
        store.write_unindexed(&words(&format!("HSET {key} s 'POINT({} {})'", at / 50, at % 50)));
    }
    store.update(keys.iter().map(String::as_bytes));
    let budget = |ns| if ns < 500_000 { Ok(()) } else { Err(Interrupted) };
    let execute = |query: &str, shape: &str| {
        let arguments = words(&format!("i '{query}' PARAMS 2 w '{shape}' NOCONTENT DIALECT 2"));
        let request = Request::parse(store.index.definition(), Kind::Search, &arguments)?;
        let context = Context {
            slots: &SlotSet::all(),
            statistics: None,
            may_group: false,
            checkpoint: &mut { budget },
            max_result_bytes: 1 << 20,
        };
        store.index.execute(&request, context).map(drop)
    };
    assert_eq!(execute("@s:[DISJOINT $w]", "POLYGON((5 5,8 5,5 8))"), Ok(()));
    assert_eq!(execute("@s:[WITHIN $w]", "POLYGON((0 0,99 0,0 99))"), Err(Error::Interrupted));
    // The boxes of all its teeth overlap.
    let teeth: String = (1..500).map(|x| format!(",{x} -2000,{} -1000", x + 1000)).collect();
    let comb = format!("POLYGON((3000 -3000,0 -3000{teeth},500 -2000))");
    assert_eq!(execute("@s:[WITHIN $w]", &comb), Err(Error::Interrupted));
    let error = execute(&"@s:[WITHIN $w] ".repeat(10), &comb).unwrap_err();
    assert!(error.to_string().contains("more than 10000 vertices"), "{error}");
    store.write_unindexed(&words(&format!("HSET comb s '{comb}'")));
    let update = changes(&store.engine, 0, [&b"comb"[..]], store.now_ms);
    let updated = store.index.updated(&update, UpdateLimits::default(), &mut { budget });
    assert_eq!(updated.err(), Some(UpdateError::Interrupted));
    run_on(store, "HSET comb other 1\n? * -> [2501 …");
}

/// A shape whose edges follow a grid, with the points of a grid twice as fine that it covers.
struct Model {
    text: String,
    covered: BTreeSet<(i32, i32)>,
}

impl Model {
    /// A point, or a row of columns that can have a hole. `place` maps the grid to coordinates.
    fn random(rng: &mut Rng, place: fn(i32, i32) -> String) -> Model {
        let (left, bottom) = (rng.i32(-8..6), rng.i32(-8..6));
        if rng.u8(..4) == 0 {
            let text = format!("POINT({})", place(left, bottom));
            return Model { text, covered: [(2 * left, 2 * bottom)].into() };
        }
        let (size, least) = (rng.choice([1, 2, 4, 12]).unwrap(), rng.choice([1, 1, 3, 9]).unwrap());
        let tops: Vec<_> = (0..size).map(|_| bottom + least + rng.i32(0..3)).collect();
        let (mut outline, mut cells) =
            (vec![(left + size, bottom), (left, bottom)], BTreeSet::new());
        for (x, top) in (left..).zip(tops) {
            outline.extend([(x, top), (x + 1, top)]);
            cells.extend((bottom..top).map(|y| (x, y)));
        }
        let mut rings = vec![outline];
        if size > 2 && least > 2 && rng.bool() {
            let (x, y) = (left + rng.i32(1..size - 1), bottom + rng.i32(1..least - 1));
            rings.push(vec![(x, y), (x + 1, y), (x + 1, y + 1), (x, y + 1)]);
            cells.remove(&(x, y));
        }
        let mut text = String::new();
        for mut ring in rings {
            if rng.bool() {
                ring.reverse();
            }
            let vertices: Vec<_> = ring.iter().map(|(x, y)| place(*x, *y)).collect();
            write!(text, ",({})", vertices.join(",")).unwrap();
        }
        let points = |(x, y): (i32, i32)| (0..9).map(move |at| (2 * x + at / 3, 2 * y + at % 3));
        let covered = cells.into_iter().flat_map(points).collect();
        Model { text: format!("POLYGON({})", &text[1..]), covered }
    }

    fn is_within(&self, outer: &Model) -> bool {
        match self.covered.first() {
            Some((x, y)) if self.covered.len() == 1 => {
                (0..9).all(|at| outer.covered.contains(&(x - 1 + at / 3, y - 1 + at % 3)))
            }
            _ => self.covered.is_subset(&outer.covered),
        }
    }
}

#[test]
fn random_shapes_match_a_model_through_updates_merges_and_restarts() {
    let straight: fn(i32, i32) -> String = |x, y| format!("{x} {y}");
    let slanted: fn(i32, i32) -> String = |x, y| format!("{}e-1 {}e-1", 3 * x + y, 7 * y - x + 900);
    // The central projection turns lines into great circles. This grid is across the antimeridian.
    let projected: fn(i32, i32) -> String = |x, y| {
        let (east, north) = (f64::from(x) / 8.0, f64::from(y) / 8.0);
        let latitude = north.atan2(east.hypot(1.0));
        format!("{} {}", (-east).atan2(-1.0).to_degrees(), latitude.to_degrees())
    };
    for (system, place) in [("FLAT", straight), ("FLAT", slanted), ("SPHERICAL", projected)] {
        let (rng, mut models) = (&mut Rng::with_seed(1), BTreeMap::new());
        let mut store = Store::new(&words(&format!("i SCHEMA s GEOSHAPE {system}")));
        let mut cache = store.cache();
        for round in 0..120 {
            let outcomes = store.run_tasks();
            for _ in 0..rng.usize(1..8) {
                let (key, model) = (format!("k{}", rng.u8(..100)), Model::random(rng, place));
                if rng.u8(..5) == 0 {
                    store.write(&words(&format!("DEL {key}")));
                    models.remove(&key);
                } else {
                    store.write(&words(&format!("HSET {key} s '{}'", model.text)));
                    models.insert(key, model);
                }
            }
            store.install(outcomes);
            if round % 20 == 15 {
                cache = store.cache();
            } else if round % 20 == 19 {
                store.restart(&cache, models.keys().map(String::as_bytes));
            }
            let query = Model::random(rng, place);
            for relation in ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"] {
                let matches = models.iter().filter(|(_, model)| match relation {
                    "WITHIN" => model.is_within(&query),
                    "CONTAINS" => query.is_within(model),
                    _ => model.covered.is_disjoint(&query.covered) == (relation == "DISJOINT"),
                });
                let keys: Vec<_> = matches.map(|(key, _)| format!(" {key}")).collect();
                assert_eq!(
                    search(&store, &format!("@s:[{relation} $w]"), &query.text),
                    format!("[{}{}]", keys.len(), keys.concat()),
                    "{system} {relation} {}",
                    query.text
                );
            }
        }
    }
}

#[test]
fn polygon_whose_edges_are_all_close_is_refused() {
    let store = run("i SCHEMA s GEOSHAPE FLAT", "HSET a s 'POINT(1 -0.5)'");
    let comb = |length: usize| {
        let teeth = (0..4000).map(|x| format!("{x} 0,{} {length},", x + length));
        format!("POLYGON(({}4000 0,4000 -1,0 -1))", teeth.collect::<String>())
    };
    assert_eq!(search(&store, "@s:[WITHIN $w]", &comb(1)), "[1 a]");
    let error = search(&store, "absent @s:[WITHIN $w]", &comb(100_000));
    assert!(error.contains("too complex"), "{error}");
}
