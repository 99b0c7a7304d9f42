//! `EXPLAINSCORE`

use crate::examples::run;

#[test]
fn explanations_name_each_part_and_divisor() {
    run(
        "i SCORE_FIELD rank SCHEMA t TEXT WEIGHT 2 u TEXT g TAG",
        r#"
        HSET a t "red kite" u kite g toy rank 0.5
        HSET b t wind
        "kite @g:{toy|none}" VERBATIM NOCONTENT WITHSCORES EXPLAINSCORE SCORER DISMAX -> [1 a [4 [Final DISMAX : words 4.00 [kite: (3.00 = Weight 1.00 * Frequency 3.00) toy: (1.00 = Weight 1.00 * Frequency 1.00)]]]]
        "red=>{$weight:3}" VERBATIM NOCONTENT EXPLAINSCORE WITHSCORES SCORER TFIDF -> [1 a [1 [Final TFIDF : words 6.00 * document score 0.50 / norm 3 / slop 1 [red: (6.00 = Weight 3.00 * TF 2.00 * IDF 1.00)]]]]
        wind NOCONTENT WITHSCORES EXPLAINSCORE -> [1 b [1.0837…
        red NOCONTENT WITHSCORES EXPLAINSCORE SCORER DOCSCORE -> [1 a [0.5 Document's score is 0.50]]
        none WITHSCORES EXPLAINSCORE -> [0]
        red EXPLAINSCORE -> error: EXPLAINSCORE must be accompanied with WITHSCORES
        "#,
    );
}
