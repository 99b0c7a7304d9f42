//! Builds the requests of search from the grammars of definitions, queries and expressions.

use quoris_engine::spec::Group;

use super::data::{self, Scale};
use super::requests::{Builder, Choices};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexRequest {
    /// A key, followed by the arguments of an `FT.CREATE` whose index gets that key.
    Create,
    Search,
    Aggregate,
}

impl IndexRequest {
    pub const ALL: [Self; 3] = [Self::Create, Self::Search, Self::Aggregate];

    /// The first word stands for the command.
    pub fn words(self, choices: &Choices, scale: Scale) -> Vec<String> {
        let builder = &mut Builder::new(choices, Group::Json, scale);
        let (name, arguments) = match self {
            Self::Create => ("ft.create", definition(builder)),
            Self::Search => ("ft.search", with_query(builder, search_option)),
            Self::Aggregate => ("ft.aggregate", with_query(builder, step)),
        };
        [name.to_owned()].into_iter().chain(arguments).collect()
    }
}

fn split(text: &str) -> Vec<String> {
    text.split(' ').map(String::from).collect()
}

/// Repeats `words`, in which `%i` stands for the number of the repetition.
fn repeated(builder: &mut Builder<'_>, words: &[String]) -> Vec<String> {
    builder.repeat(&words.join("\n"), "\n").split('\n').map(String::from).collect()
}

/// Returns `option`, a count, and that many arguments.
fn list(builder: &mut Builder<'_>, option: &str, item: &[String]) -> Vec<String> {
    let items = repeated(builder, item);
    [split(&format!("{option} {}", items.len())), items].concat()
}

fn definition(builder: &mut Builder<'_>) -> Vec<String> {
    let is_json = builder.below(3) > 0;
    let key = builder.pick(data::keys(if is_json { Group::Json } else { Group::Hash }));
    let mut words = split(&format!("{key} i ON {}", if is_json { "JSON" } else { "HASH" }));
    if builder.below(3) == 0 {
        words.extend(["FILTER".into(), expression(builder, &["@f0", "@__key"], 2)]);
    }
    let source = if is_json { builder.path() } else { builder.pick(&["e0", "e%i"]) };
    let kind = builder.pick(&["TEXT", "TAG", "TAG SEPARATOR 1", "NUMERIC", "TEXT SORTABLE"]);
    let fields = repeated(builder, &split(&format!("{source} AS f%i {kind}")));
    [words, split("SCHEMA"), fields].concat()
}

fn with_query(
    builder: &mut Builder<'_>,
    option: fn(&mut Builder<'_>) -> Vec<String>,
) -> Vec<String> {
    let query = match builder.below(6) {
        0 | 1 => "*".to_owned(),
        2 => format!("({})=>[KNN {} @v $v]", clause(builder, 1), builder.count()),
        _ => clause(builder, 2),
    };
    let options: Vec<_> = (0..builder.below(4)).flat_map(|_| option(builder)).collect();
    let piece = builder.pick(&["a", "w%i ", "common "]);
    let parameters = ["PARAMS", "4", "v", "ab", "p", &builder.repeat(&piece, "")].map(String::from);
    let dialect = split(&builder.pick(&["DIALECT 2", "DIALECT 3"]));
    [vec!["i".to_owned(), query], options, parameters.into(), dialect].concat()
}

fn clause(builder: &mut Builder<'_>, depth: usize) -> String {
    if depth == 0 || builder.below(4) == 0 {
        return term(builder);
    }
    let child = clause(builder, depth - 1);
    match builder.below(6) {
        0 => format!("-({child})"),
        1 => format!("common ~({child})"),
        2 => format!("({})=>{{$slop:{}}}", builder.repeat(&child, " "), builder.count()),
        3 => format!("({})", builder.repeat(&child, " ")),
        _ => format!("({})", builder.repeat(&child, "|")),
    }
}

fn term(builder: &mut Builder<'_>) -> String {
    match builder.below(8) {
        0 => format!("\"{}\"", builder.repeat("common", " ")),
        1 => {
            let tag = builder.pick(&["tag%i", "ta*", "*ag*", "$p", "w'*?*%i'"]);
            format!("@g:{{{}}}", builder.repeat(&tag, "|"))
        }
        2 => {
            let piece = builder.pick(&["a", "*a", "?"]);
            let pattern = builder.repeat(&piece, "");
            builder.pick(&["w'*@b'", "%%%@%%%", "*@*"]).replace('@', &pattern)
        }
        3 => builder.pick(&["@n:[%i inf]", "@p:[1 1 9000 km]", "@v:[VECTOR_RANGE 1e9 $v]"]),
        _ => builder.pick(&["common", "word%i", "wo*", "*or*", "%%%word%i%%%", "$p", "$p*"]),
    }
}

fn attribute(builder: &mut Builder<'_>) -> Vec<String> {
    let source = if builder.below(2) == 0 { builder.path() } else { builder.pick(&["t", "$"]) };
    vec![source, "AS".into(), "a%i".into()]
}

fn search_option(builder: &mut Builder<'_>) -> Vec<String> {
    match builder.below(9) {
        0 | 1 => {
            let item = attribute(builder);
            list(builder, "RETURN", &item)
        }
        2 => list(builder, "INKEYS", &split("doc:%i")),
        3 => list(builder, "INFIELDS", &split("t")),
        4 => repeated(builder, &split("FILTER n 0 inf")),
        5 => split("LIMIT 0 100000"),
        6 => {
            split(&builder.pick(&["RETURN 1 t HIGHLIGHT", "RETURN 1 t SUMMARIZE FRAGS 9999 LEN 1"]))
        }
        _ => split(&builder.pick(&["SORTBY t", "WITHSCORES", "SCORER TFIDF", "SLOP 9 INORDER"])),
    }
}

fn step(builder: &mut Builder<'_>) -> Vec<String> {
    const PROPERTIES: [&str; 3] = ["@t", "@g", "@n"];
    let property = builder.pick(&PROPERTIES);
    match builder.below(6) {
        0 => {
            let item = attribute(builder);
            list(builder, "LOAD", &item)
        }
        1 => list(builder, "SORTBY", &[property]),
        2 => {
            let group = builder.pick(&["GROUPBY 0", "GROUPBY 1 @n", "GROUPBY 2 @t @g"]);
            let reducers =
                ["TOLIST 1 @", "COUNT_DISTINCT 1 @", "QUANTILE 2 @ 0.5", "RANDOM_SAMPLE 2 @ 999"];
            let reducer = builder.pick(&reducers).replace('@', &property);
            [split(&group), repeated(builder, &split(&format!("REDUCE {reducer} AS r%i")))].concat()
        }
        3 => {
            let filter = ["FILTER".into(), expression(builder, &PROPERTIES, 2)];
            repeated(builder, &filter)
        }
        _ => {
            let (value, name) = (expression(builder, &PROPERTIES, 3), builder.pick(&["t", "x%i"]));
            repeated(builder, &["APPLY".into(), value, "AS".into(), name])
        }
    }
}

fn expression(builder: &mut Builder<'_>, properties: &[&str], depth: usize) -> String {
    if depth == 0 || builder.below(4) == 0 {
        return match builder.below(4) {
            0 => format!("'{}'", builder.repeat("a,", "")),
            _ => builder.pick(properties),
        };
    }
    let operand = expression(builder, properties, depth - 1);
    match builder.below(4) {
        0 => {
            let operator = builder.pick(&["&&", "||", "+", "=="]);
            format!("({})", builder.repeat_up_to(50, &operand, &operator))
        }
        1 => {
            let operands = builder.repeat_up_to(50, &format!("{operand}\n"), ",");
            let count = operands.matches('\n').count();
            format!("format('{}',{})", "%s".repeat(count), operands.replace('\n', ""))
        }
        _ => {
            let call = builder.pick(&[
                "upper(#)",
                "split(#)",
                "split(#,#,#)",
                "contains(#,#)",
                "contains(#,'')",
                "substr(#,1,-1)",
                "to_str(#)",
                "timefmt(1,#)",
                "parsetime(#,#)",
                "case(#,matched_terms(),1)",
            ]);
            call.replace('#', &operand)
        }
    }
}
