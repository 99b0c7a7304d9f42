//! Table-driven tests of ACL rule parsing, rejection and enforcement.

use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use quoris_resp::split_words;

use super::*;
use crate::command::{Args, Command, Run};
use crate::commands::FAMILIES;
use crate::spec::{Arg, Channels, Flags, Group, Spec, string};

/// Stand-ins for commands that the node declares.
static OF_THE_NODE: [Command; 4] = {
    const fn node(name: &'static str, channels: Channels, flags: Flags) -> Command {
        const ARGS: &[Arg] = &[string("x").multiple()];
        let spec = Spec::new(name, Group::PubSub, "1.0.0", "").args(ARGS);
        Command { spec: spec.channels(channels).flags(flags), run: Run::Node }
    }
    [
        node("publish", Channels::One, Flags::PUBSUB.or(Flags::FAST)),
        node("subscribe", Channels::All, Flags::PUBSUB),
        node("psubscribe", Channels::Patterns, Flags::PUBSUB),
        node("auth", Channels::None, Flags::NO_AUTH),
    ]
};

fn catalogue() -> Catalogue {
    let engine = FAMILIES.iter().copied().flatten();
    // Treat OBJECT as a container that also runs without a subcommand, like COMMAND.
    let runs_alone = |command: &Command| command.spec.name == "object";
    Catalogue::new(engine.chain(&OF_THE_NODE).map(|command| (command, runs_alone(command))))
}

fn rights(rules: &str, catalogue: &Catalogue) -> Result<Rights, Mistake> {
    let mut rights = Rights::new(false);
    // A selector is a single rule although it contains spaces.
    let mut rest = rules;
    while !rest.is_empty() {
        let end =
            if rest.starts_with('(') { rest.find(')').map(|at| at + 1) } else { rest.find(' ') };
        let (rule, behind) = rest.split_at(end.unwrap_or(rest.len()));
        rights.apply(rule.as_bytes(), catalogue, false)?;
        rest = behind.trim_start();
    }
    Ok(rights)
}

fn described(rights: &Rights) -> String {
    let mut texts: Vec<String> = Vec::new();
    for selector in core::iter::once(rights.root()).chain(rights.others()) {
        texts.push(String::from_utf8(selector.describe(Wording::Shown)).unwrap());
    }
    texts.join(" | ")
}

fn check(rights: &Rights, line: &str, catalogue: &Catalogue) -> Result<(), String> {
    let (mut spans, mut words) = (Vec::new(), Vec::new());
    split_words(line.as_bytes(), &mut spans, &mut words).expect("words");
    let args = Args::new(&words, &spans);
    let (number, _) = catalogue.find(&args).expect("a command");
    let listed = &catalogue.listed()[usize::from(number)];
    let checked = rights.check((number, listed.command), &args);
    checked.map_err(|denial| denial.explain_in_full(b"al", listed, &args))?;
    rights.refuse_option((number, listed.command), &args).map_err(|error| error.to_string())
}

#[test]
fn rules_become_what_redis_says_they_are() {
    let catalogue = catalogue();
    for (rules, expected) in [
        ("", "resetchannels -@all"),
        ("+@all ~* &*", "~* &* +@all"),
        ("ALLCOMMANDS AllKeys allchannels", "~* &* +@all"),
        ("+get +GET +set", "resetchannels -@all +get +set"),
        ("+get +set +get", "resetchannels -@all +set +get"),
        ("+get -get", "resetchannels -@all -get"),
        ("+@all -@write +set", "resetchannels +@all -@write +set"),
        ("+@all -get +@read nocommands", "resetchannels -@all"),
        ("+object|encoding +object|freq +object", "resetchannels -@all +object"),
        ("+object -object|freq", "resetchannels -@all +object -object|freq"),
        ("+get|a +get|B +get|a", "resetchannels -@all +get|b +get|a"),
        ("+get|a +get", "resetchannels -@all +get"),
        ("+get|a +getdel", "resetchannels -@all +get|a +getdel"),
        ("~a ~b ~a", "~a ~b resetchannels -@all"),
        ("%R~a %w~a %W~b %RW~c %wr~d", "~a %W~b ~c ~d resetchannels -@all"),
        ("%R", "%R~ resetchannels -@all"),
        ("%RW~* ~a", "~* ~a resetchannels -@all"),
        ("~a resetkeys ~b", "~b resetchannels -@all"),
        ("&a &b &a", "resetchannels &a &b -@all"),
        ("&a resetchannels", "resetchannels -@all"),
        ("(+get ~a) ()", "resetchannels -@all | ~a resetchannels -@all +get | resetchannels -@all"),
        ("(+get) clearselectors (+set)", "resetchannels -@all | resetchannels -@all +set"),
    ] {
        let made = rights(rules, &catalogue).unwrap_or_else(|mistake| panic!("{rules}: {mistake}"));
        assert_eq!(described(&made), expected, "{rules}");
    }
}

#[test]
fn every_wrong_rule_is_refused_and_changes_nothing() {
    let catalogue = catalogue();
    let before = rights("+get ~a &b (+set)", &catalogue).unwrap();
    let all = rights("+get ~* &*", &catalogue).unwrap();
    for (from, rule, expected) in [
        (&before, "foo", Mistake::Syntax),
        (&before, ")", Mistake::Syntax),
        (&before, "(", Mistake::Syntax),
        (&before, "(foo)", Mistake::Syntax),
        (&before, "(clearselectors)", Mistake::Syntax),
        (&before, "(+get +nosuch)", Mistake::Unknown),
        (&before, "+", Mistake::Unknown),
        (&before, "-", Mistake::Unknown),
        (&before, "+@", Mistake::Unknown),
        (&before, "+nosuch", Mistake::Unknown),
        (&before, "-nosuch", Mistake::Unknown),
        (&before, "+@nosuch", Mistake::Unknown),
        (&before, "-@nosuch", Mistake::Unknown),
        (&before, "+object|nosuch", Mistake::Unknown),
        (&before, "-get|a", Mistake::Unknown),
        (&before, "+get|a|b", Mistake::Unknown),
        (&before, "+quoris.expire", Mistake::Unknown),
        (&before, "+object|", Mistake::Syntax),
        (&before, "+get|", Mistake::Syntax),
        (&before, "+object|freq|a", Mistake::BehindSubcommand),
        (&before, "%~a", Mistake::Syntax),
        (&before, "%X~a", Mistake::Syntax),
        (&before, "%RR~a", Mistake::Syntax),
        (&before, "~a b", Mistake::Syntax),
        (&before, "&a b", Mistake::Syntax),
        (&all, "~a", Mistake::AllKeys),
        (&all, "%R~a", Mistake::AllKeys),
        (&all, "&a", Mistake::AllChannels),
    ] {
        let mut changed = from.clone();
        assert_eq!(changed.apply(rule.as_bytes(), &catalogue, false), Err(expected), "{rule}");
        assert_eq!(&changed, from, "{rule}");
    }
}

#[test]
fn a_request_needs_one_selector_that_allows_all_of_it() {
    let catalogue = catalogue();
    let command = |name: &str| format_denied("run the", name, "command");
    let (key, channel) = (
        |name| format_denied("access the", name, "key"),
        |name| format_denied("access the", name, "channel"),
    );
    for (rules, line, expected) in [
        ("+@all ~*", "get a", Ok(())),
        ("+get", "set a 1", Err(command("set"))),
        ("", "auth pw", Ok(())),
        ("+get", "get a", Err(key("a"))),
        ("+get ~a", "get a", Ok(())),
        ("+get ~a*", "get b", Err(key("b"))),
        ("+@read ~a* %R~b*", "mget a b c", Err(key("c"))),
        ("+@all %R~a", "get a", Ok(())),
        ("+@all %R~a", "set a 1", Err(key("a"))),
        ("+@all %W~a", "set a 1", Ok(())),
        ("+@all %W~a", "set a 1 get", Err(key("a"))),
        ("+@all %RW~* ~a", "set b 1", Ok(())),
        ("+@all %R~a %W~b", "copy a b", Ok(())),
        ("+@all %R~a %W~b", "copy b a", Err(key("b"))),
        ("+@all %R~a", "bitfield a get u8 0", Ok(())),
        ("+@all %R~a", "bitfield a set u8 0 1", Err(key("a"))),
        ("+@all ~a", "eval x 1 b", Err(key("b"))),
        ("+@all ~a", "eval x 0 b", Ok(())),
        ("+get|a ~*", "get a", Ok(())),
        ("+get|a ~*", "get b", Err(command("get"))),
        ("+object|freq ~*", "object freq a", Ok(())),
        ("+object|freq ~*", "object encoding a", Err(command("object|encoding"))),
        ("+get ~a (+set ~b)", "get b", Err(key("b"))),
        ("+get ~a (+set ~b)", "set b 1", Ok(())),
        ("+get ~a (+set ~b)", "set a 1", Err(key("a"))),
        ("+publish &a*", "publish ab 1", Ok(())),
        ("+publish &a*", "publish b a", Err(channel("b"))),
        ("+subscribe &a*", "subscribe a b", Err(channel("b"))),
        ("+psubscribe &a*", "psubscribe a*", Ok(())),
        ("+psubscribe &a*", "psubscribe ab*", Err(channel("ab*"))),
        ("+sort ~a", "sort a by b", Ok(())),
        ("+sort ~a", "sort a by b*", Err(denied_option("BY"))),
        ("+sort ~a", "sort a get x by b*", Err(denied_option("GET"))),
        ("+sort ~a %R~*", "sort a by b* get #", Ok(())),
    ] {
        let rights = rights(rules, &catalogue).unwrap_or_else(|error| panic!("{rules}: {error}"));
        assert_eq!(check(&rights, line, &catalogue), expected, "{rules}: {line}");
        // A replica that decodes the permissions from the log reaches the same decision.
        let texts = rights.spell_out(&catalogue);
        let read = Rights::read(texts.iter().map(Vec::as_slice), &catalogue);
        assert_eq!(check(&read, line, &catalogue), expected, "{rules}, decoded: {line}");
    }
}

fn format_denied(does: &str, name: &str, what: &str) -> String {
    alloc::format!("User al has no permissions to {does} '{name}' {what}")
}

fn denied_option(name: &str) -> String {
    alloc::format!("ERR {name} option of SORT denied due to insufficient ACL permissions.")
}

#[test]
fn rights_that_are_spelled_out_are_the_same_for_every_command() {
    let catalogue = catalogue();
    for rules in [
        "+@all -@write -get",
        "+@read -object|freq +set|a",
        "+object -object|freq",
        "-@all",
        "+@all",
    ] {
        let rights = rights(&[rules, " ~* &*"].concat(), &catalogue).unwrap();
        let texts = rights.spell_out(&catalogue);
        let read = Rights::read(texts.iter().map(Vec::as_slice), &catalogue);
        for (number, listed) in catalogue.listed().iter().enumerate() {
            if listed.command.spec.flags.has(Flags::INTERNAL) {
                continue;
            }
            let (bytes, spans) = (b"x", [quoris_resp::Span { start: 0, len: 1 }]);
            let args = Args::new(bytes, &spans);
            let request = (number as u16, listed.command);
            let (one, other) = (rights.check(request, &args), read.check(request, &args));
            assert_eq!(one, other, "{rules}: {}", listed.full_name());
        }
    }
}
