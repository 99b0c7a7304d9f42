//! Scripts without spaces, accents, sounds, synonyms, spelling, and the explanation of queries.

use quoris_search::{Definition, Kind, Request};

use crate::examples::{run, run_on};
use crate::store::{Store, words};

#[test]
fn any_part_of_chinese_japanese_or_korean_text_is_found() {
    run(
        "i LANGUAGE chinese STOPWORDS 1 的 SCHEMA t TEXT",
        r#"
        HSET a t "我喜欢编程 新iPhone手机"
        HSET b t "编写程序，喜欢"
        HSET c t "東京タワーへ行く 서울특별시"
        ? 编程 -> [1 a]
        ? 喜欢编程 -> [1 a]
        ? 欢程 -> [0]
        ? 程 -> [2 b a]
        ? 我喜欢* -> [1 a]
        ? *欢编* -> [1 a]
        ? %喜欢编% -> [1 a]
        ? 编程 的 -> [1 a]
        ? w'我喜欢*' -> [1 a]
        ? w'我?欢' -> error: Chinese, Japanese or Korean text can have wildcards only…
        ? iphone -> [1 a]
        ? 新iphone手 -> [1 a]
        ? 新ipho* -> [1 a]
        ? "编程 新" -> [1 a]
        ? "程序 喜欢" -> [1 b]
        ? "编写 喜欢" -> [0]
        ? 喜欢 -编程 -> [1 b]
        ? タワー 서울 -> [1 c]
        $w PARAMS 2 w "東京 行く" NOCONTENT DIALECT 2 -> [1 c]
        "#,
    );
}

#[test]
fn field_option_ignores_accents() {
    run(
        "i SCHEMA t TEXT IGNOREACCENTS u TEXT",
        "
        HSET a t 'Vélo thé Łódź cafe\u{301}'
        HSET b u vélo
        HSET c u velo
        ? velo -> [2 c a]
        ? vélo -> [2 a b]
        ? @t:vèl* -> [1 a]
        ? @t:w'v?lö' -> [1 a]
        ? @t:%vëla% -> [1 a]
        ? \"vélo thé lodz café\" -> [1 a]
        ? @u:vêlo -> [0]
        ? thé* -> [1 a]
        SPELLCHECK 'łódź łódź lodz vel vel' -> [[TERM vel [[0.6666666666666666 velo]]]]
        ",
    );
    run("i LANGUAGE french SCHEMA t TEXT IGNOREACCENTS", "HSET a t fermées\n? fermé -> [1 a]");
}

#[test]
fn phonetic_fields_find_words_that_sound_alike() {
    let mut store = run(
        "i SCHEMA t TEXT PHONETIC dm:en u TEXT",
        r#"
        HSET a t "john smith" u jean
        HSET b t "jon smyth 123"
        HSET c t "lee françois li" u "john smith"
        HSET d t "garçon jo Ёж 東京"
        ? jon -> [2 b a]
        ? jon smith -> [2 …
        ? @u:jon -> [0]
        ? "jon smith" -> [0]
        ? jon* -> [1 b]
        ? garson -> [1 d]
        ? lea -> [1 c]
        ? joe -> [0]
        ? 124 | ёш -> [0]
        jon VERBATIM NOCONTENT -> [1 b]
        ? jon=>{$phonetic: true} -> [2 b a]
        ? jon=>{$phonetic: false} -> [1 b]
        ? (joan | smithe)=>{$phonetic: false} @t:lee -> [1 c]
        ? @t:(joan smyth)=>{$phonetic: false} -> [0]
        ? joan smyth=>{$phonetic: false} -> [1 b]
        ? @u:jon=>{$phonetic: true} -> error: field does not support phonetics
        ? jon=>{$phonetic: maybe} -> error: Invalid value (maybe) for `phonetic`
        joan INKEYS 1 a HIGHLIGHT TAGS [ ] -> [1 a [t [john] smith u jean]]
        DEL b
        "#,
    );
    store.settle();
    store.restart(&store.cache(), [&b"a"[..], b"c", b"d"]);
    run_on(store, "? smyth -> [1 a]");
}

#[test]
fn explanation_shows_the_double_metaphone_code() {
    let definition = Definition::parse(&words("i SCHEMA t TEXT PHONETIC dm:es")).unwrap();
    let codes = "accident:AKST bacchus:PKS bellocchio:PLX breaux:PR caesar:SSR campbell:KMPL \
        chemistry:KMST chianti:KNT church:XRX czerny:SRN danger:TNJR dumb:TM edge:AJ edgar:ATKR \
        filipowicz:FLPT focaccia:FKX ghost:KST gnome:NM hugh:H island:ALNT jose:HS josé:JS \
        knight:NT laugh:LF mchugh:MK michael:MKL nation:NXN niño:NN orchestra:ARKS rogier:RJ \
        schenker:XNKR school:SKL sign:SN smith:SM0 sugar:XKR tagliaro:TKLR thomas:TMS whale:AL \
        wright:RT xavier:SF zhao:J";
    for (word, code) in codes.split_whitespace().filter_map(|pair| pair.split_once(':')) {
        let request = Request::parse(&definition, Kind::Search, &["i", word]).unwrap();
        let explanation = request.explain(&definition);
        assert!(explanation.contains(&format!("\n  <{code}(expanded)\n")), "{explanation}");
    }
}

#[test]
fn synonyms_find_each_other_within_a_group() {
    let mut definition = Definition::parse(&words("i SCHEMA t TEXT IGNOREACCENTS u TEXT")).unwrap();
    let pairs = [
        ("sofa", "1"),
        ("couch", "1"),
        ("settee", "1"),
        ("love seat", "1"),
        ("settee", "2"),
        ("bench", "2"),
        ("canapé", "1"),
    ];
    definition.synonyms =
        pairs.iter().map(|(word, group)| (word.as_bytes(), group.as_bytes())).collect();
    run_on(
        Store::of(definition),
        r#"
        HSET a t "green sofa"
        HSET b t "old couch"
        HSET c u "oak bench"
        HSET d t "Love seat"
        HSET e t "seat love"
        ? Couch -> [3 b d a]
        ? settee -> [4 d a b c]
        ? canape green -> [1 a]
        ? bench -> [1 c]
        ? @u:settee -> [1 c]
        ? green couch -> [1 a]
        ? "green couch" -> [0]
        ? cou* -> [1 b]
        couch VERBATIM NOCONTENT -> [1 b]
        "green couch" HIGHLIGHT TAGS [ ] EXPANDER SYNONYM -> [1 a [t [green] [sofa]]]
        "#,
    );
}

#[test]
fn spellcheck_proposes_the_words_of_live_documents() {
    run(
        "i SCHEMA t TEXT u TEXT",
        r#"
        HSET a t "garden gate" u warden
        HSET b t "garden crème"
        HSET c t harden u garden
        HSET d t gardens
        SPELLCHECK GARDN -> [[TERM gardn [[0.75 garden]]]]
        SPELLCHECK "gate -arden creme zzz gard*" -> [[TERM arden [[0.75 garden] [0.25 harden] [0.25 warden]]] [TERM creme [[0.25 crème]]] [TERM zzz []]]
        SPELLCHECK @u:arden -> [[TERM arden [[0.25 garden] [0.25 warden]]]]
        SPELLCHECK gx DISTANCE 3 -> [[TERM gx [[0.25 gate]]]]
        SPELLCHECK ns DISTANCE 4 -> [[TERM ns [[0.25 gate]]]]
        SPELLCHECK gardn DISTANCE 5 -> error: bad distance given…
        DEL a
        DEL b
        SPELLCHECK "gate gardn" -> [[TERM gate []] [TERM gardn [[0.5 garden]]]]
        "#,
    );
}

#[test]
fn explanation_shows_each_clause() {
    let definition =
        "i SCHEMA t TEXT u TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 1 DISTANCE_METRIC L2";
    let definition = Definition::parse(&words(definition)).unwrap();
    let query =
        r#"(kites @t:"red sky" -@g:{a|b*} ~(%x1%|w'a?c')=>{$weight:2} @n:[(1 5])=>[KNN 3 @v $v]"#;
    let request = Request::parse(
        &definition,
        Kind::Search,
        &["i", query, "PARAMS", "2", "v", "a", "DIALECT", "2"],
    );
    let expected = "\
VECTOR {
  INTERSECT {
    UNION {
      kites
      +kite(expanded)
      kite(expanded)
    }
    EXACT {
      @t:red
      @t:sky
    }
    NOT{
      TAG:@g {
        a
        PREFIX{b*}
      }
    }
    OPTIONAL{
      UNION {
        FUZZY{x1}
        WILDCARD{a?c}
      } => { $weight: 2; }
    }
    NUMERIC {1.0000000000000002 <= @n <= 5.000000}
  }
} => {K=3 nearest vectors in @v}
";
    assert_eq!(request.unwrap().explain(&definition), expected);
}

#[test]
fn words_with_digits_have_no_sound() {
    run(
        "i SCHEMA t TEXT PHONETIC dm:en",
        "
        HSET a t 'model x100'
        HSET b t 'model x200'
        ? modle x100 -> [1 a]
        ? model -x100 -> [1 b]
        ",
    );
}
