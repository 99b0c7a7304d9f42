//! `HIGHLIGHT` and `SUMMARIZE`

use quoris_resp::{Protocol, Reply};
use quoris_search::Kind;

use crate::examples::run;
use crate::store::{Store, words};

#[test]
fn matched_words_are_marked() {
    run(
        "i SCHEMA t TEXT u AS other TEXT IGNOREACCENTS g TAG",
        r#"
        HSET a t "Red boats, <RED> sails!" u "a red Vélo" g red x red
        HSET b t 我喜欢编程，编程很好
        red HIGHLIGHT -> [1 a [t <b>Red</b> boats, <<b>RED</b>> sails! u a <b>red</b> Vélo g red x red]]
        "boat velo" HIGHLIGHT TAGS [ ] RETURN 4 t other AS o -> [1 a [t Red [boats], <RED> sails! o a red [Vélo]]]
        red HIGHLIGHT FIELDS 1 other TAGS ( ) RETURN 2 t u -> [1 a [t Red boats, <RED> sails! u a (red) Vélo]]
        "sai* %boots% -(red hat)" HIGHLIGHT TAGS [ ] RETURN 1 t DIALECT 2 -> [1 a [t Red [boats], <RED> [sails]!]]
        喜欢编 HIGHLIGHT TAGS [ ] -> [1 b [t 我[喜欢编]程，编程很好]]
        欢 HIGHLIGHT TAGS [ ] -> [1 b [t 我喜[欢]编程，编程很好]]
        @g:{red} HIGHLIGHT RETURN 1 t -> [1 a [t Red boats, <RED> sails!]]
        red HIGHLIGHT NOCONTENT -> [1 a]
        red HIGHLIGHT FIELDS 1 none -> error: No such property `none`
        red HIGHLIGHT TAGS [ -> error: Bad arguments for HIGHLIGHT…
        "#,
    );
    run(
        "i ON JSON SCHEMA $.t AS t TEXT",
        r#"
        JSON.SET a $ '{"t":"red \"boats\""}'
        boat HIGHLIGHT RETURN 1 t -> [1 a [t red "<b>boats</b>"]]
        boat HIGHLIGHT -> error: On a JSON index…
        boat HIGHLIGHT RETURN 1 t DIALECT 3 -> error: On a JSON index…
        "#,
    );
    run(
        "i SCHEMA t AS exact TEXT NOSTEM t TEXT",
        "HSET a t running\nrun HIGHLIGHT -> [1 a [t <b>running</b>]]",
    );
    run("i NOHL SCHEMA t TEXT", "a SUMMARIZE -> error: Cannot use highlight/summarize…");
}

#[test]
fn summary_has_the_fragments_with_the_most_matches() {
    run(
        "i SCHEMA t TEXT u TEXT",
        r#"
        HSET a t "(One red two three) four five six seven red boat eight nine ten eleven twelve red." u "b c d e f"
        red SUMMARIZE LEN 3 RETURN 1 t -> [1 a [t (One red two... seven red boat... eleven twelve red.... ]]
        red|boat SUMMARIZE FRAGS 1 LEN 4 SEPARATOR | HIGHLIGHT TAGS [ ] RETURN 1 t -> [1 a [t seven [red] [boat] eight|]]
        red SUMMARIZE LEN 7 SEPARATOR | RETURN 1 t -> [1 a [t (One red two three) four five six seven red boat eight nine ten eleven twelve red.|]]
        red SUMMARIZE FRAGS 2 LEN 2 RETURN 1 u -> [1 a [u b c d e]]
        red SUMMARIZE FIELDS 1 t FRAGS 0 -> [1 a [t  u b c d e f]]
        red SUMMARIZE LEN x -> error: Bad arguments for SUMMARIZE…
        "#,
    );
}

#[test]
fn text_between_the_tags_is_unchanged() {
    let parts: [&[u8]; 14] = [
        b"red",
        b"Boats",
        b" ",
        b"\n",
        b"\\",
        b"-",
        b"\xff",
        b"\xe4\xb8",
        "编".as_bytes(),
        "程".as_bytes(),
        "é".as_bytes(),
        "\u{301}".as_bytes(),
        "\u{ad}".as_bytes(),
        "🍕".as_bytes(),
    ];
    let (mut store, mut rng) =
        (Store::new(&words("i SCHEMA t TEXT IGNOREACCENTS")), fastrand::Rng::with_seed(2));
    let mut marked = 0;
    for _ in 0..2000 {
        let text: Vec<u8> =
            (0..rng.usize(..30)).flat_map(|_| parts[rng.usize(..parts.len())]).copied().collect();
        store.write(&[b"HSET".into(), b"k".into(), b"t".into(), text.clone()]);
        let summary = format!("SUMMARIZE SEPARATOR | FRAGS {} LEN {}", rng.u8(1..4), rng.u8(..6));
        for option in ["", &summary] {
            let request =
                format!("i ~(red|boat|编程|程|e|🍕) HIGHLIGHT TAGS [ ] {option} DIALECT 2");
            let Reply::Array(reply) = store.reply(Kind::Search, &words(&request), Protocol::Resp2)
            else {
                panic!()
            };
            let Reply::Array(fields) = &reply[2] else { panic!() };
            let Reply::Bulk(mut shown) = fields[1].clone() else { panic!() };
            let tags: Vec<_> = shown.extract_if(.., |byte| b"[]".contains(byte)).collect();
            assert_eq!(tags, b"[]".repeat(tags.len() / 2));
            marked += tags.len() / 2;
            assert!(!option.is_empty() || shown == text, "{}", text.escape_ascii());
            for fragment in shown.split(|byte| *byte == b'|') {
                assert!(memchr::memmem::find(&text, fragment).is_some(), "{}", text.escape_ascii());
            }
        }
    }
    assert!(marked > 2000, "{marked}");
}
