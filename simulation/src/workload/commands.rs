//! Command workload: random commands on groups of keys of all data types, sent as transactions,
//! scripts, functions and single commands, to leaders and followers.
//!
//! The replies must not depend on the time, on random choices or on the encoding of a value,
//! because the [checker](crate::invariants::serializability) compares them with a model.

use quoris_resp::Reply;

use super::{Context, completion_of, parse_list};
use crate::client::{Client, Outcome};
use crate::history::{Completion, Invocation, Transaction, TransactionKind};
use crate::random::Random;

const GROUPS: u64 = 4;

/// Command templates. A word with a lower-case letter is a key of the group. The placeholders are:
///
/// | | |
/// |---|---|
/// | `#` | a small number |
/// | `@` | a member, from a small set |
/// | `$` | a value, which is occasionally large |
/// | `*N` | many members, each preceded by `N` numbers |
/// | `>` | a new stream ID |
/// | `!` | a time far in the future |
const WRITES: &[&str] = &[
    "SET string $",
    "APPEND string @",
    "SETRANGE string # $",
    "COPY string copy REPLACE",
    "INCRBY counter #",
    "INCRBYFLOAT float 0.25",
    "SETBIT bits # 1",
    "BITOP XOR xor bits copy",
    "PFADD hll *0",
    "BF.INSERT bloom CAPACITY 20 ITEMS *0",
    "FT.SUGADD suggestions @ # INCR PAYLOAD $",
    "FT.SUGDEL suggestions @",
    r#"JSON.SET json . {"A":[],"N":0} NX"#,
    "JSON.ARRAPPEND json .A # # # #",
    "JSON.NUMINCRBY json ..* #",
    "JSON.ARRPOP json .A 0",
    "RPUSH list $",
    "LPUSH list *0",
    "LINSERT list BEFORE @ $",
    "LREM list 0 @",
    "LMOVE list list2 LEFT RIGHT",
    "LTRIM list 1 300",
    "LPOP list2 2",
    "HSET hash @ $",
    "HSET hash *1",
    "HINCRBY hash2 @ #",
    "HDEL hash @",
    "HPEXPIREAT hash ! FIELDS 1 @",
    "SADD set *0",
    "SADD integers #",
    "SREM set @",
    "SMOVE set set2 @",
    "SUNIONSTORE union set2 integers",
    "ZADD zset *1",
    "ZINCRBY zset # @",
    "ZPOPMIN zset 2",
    "ZREMRANGEBYSCORE zset # #",
    "ZUNIONSTORE zset2 2 zset set2",
    "GEOADD geo # # @",
    "XADD stream MAXLEN 40 > @ $",
    "PEXPIREAT hash !",
    "PERSIST hash",
    "RENAME union renamed",
    "DEL string set zset",
    "UNLINK hash list",
];
const READS: &[&str] = &[
    "MGET string copy counter float xor",
    "BITCOUNT bits",
    "PFCOUNT hll",
    "BF.MEXISTS bloom @ @ @",
    "FT.SUGGET suggestions @ FUZZY WITHSCORES",
    "FT.SUGLEN suggestions",
    "JSON.GET json",
    "LRANGE list 0 12",
    "LRANGE list2 -4 -1",
    "LLEN list",
    "HMGET hash @ @ @",
    "HMGET hash2 @ @",
    "HLEN hash",
    "HPEXPIRETIME hash FIELDS 2 @ @",
    "PEXPIRETIME hash",
    "SMISMEMBER set @ @ @",
    "SINTERCARD 2 set2 renamed",
    "SCARD set",
    "ZRANGE zset 0 20 WITHSCORES",
    "ZRANK zset2 @",
    "GEODIST geo @ @",
    "XREVRANGE stream + - COUNT 3",
    "EXISTS string list hash set zset union stream",
];

/// Runs the commands in its arguments, each preceded by its length. Only an error of the first
/// command aborts it.
const INTERPRETER: &str = "local replies, at = {}, 1 \
    while ARGV[at] do \
        local last = at + tonumber(ARGV[at]) \
        local call = at == 1 and redis.call or redis.pcall \
        replies[#replies + 1] = call(unpack(ARGV, at + 1, last)) \
        at = last + 1 \
    end \
    return replies";

/// Returns the function library, whose function `run` is [`INTERPRETER`].
pub(crate) fn library() -> String {
    format!(
        "#!lua name=commands\nredis.register_function('run', function(KEYS, ARGV) {INTERPRETER} end)"
    )
}

/// Runs a client of the leaders and a client of the followers until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut follower_context = context.fork(1);
    tokio::join!(use_leaders(context), read_from_followers(&mut follower_context));
}

/// Runs every kind of read on every group, and reads the commit logs.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    for group in (0..GROUPS).map(|it| Group::new(it, context.spans_shards)) {
        let mut commands = vec![group.version_read()];
        commands.extend(READS.iter().map(|template| group.expand(template, &mut context.rng)));
        let read = Transaction { kind: TransactionKind::Read, commands };
        send(context, &mut client, &group, read).await;
        loop {
            let operation = context.record_invocation(&group.tag, Invocation::ReadCommitLog);
            let args = ["LRANGE", &group.commit_log, "0", "-1"];
            if let Outcome::Reply(reply) = client.request(&args).await {
                let commit_log = Completion::CommitLog(parse_list(&reply));
                break context.history.record_completion(&operation, commit_log);
            }
        }
    }
}

async fn use_leaders(context: &mut Context) {
    let mut client = context.connect();
    let mut has_library = false;
    while !context.stop.get() {
        if context.rng.percent(1) {
            let replies = client.pipeline(&[vec!["FUNCTION", "LOAD", "REPLACE", &library()]]).await;
            has_library |= replies.is_some_and(|replies| replies[0].as_error().is_none());
        }
        let (id, rng) = (context.next_value(), &mut context.rng);
        let group = Group::new(rng.below(GROUPS), context.spans_shards);
        let (kind, mut commands) = if rng.percent(55) {
            let append = vec!["RPUSH".to_owned(), group.commit_log.clone(), id.to_string()];
            let mut commands = vec![append];
            commands.extend(group.random_commands(WRITES, 4, rng));
            (TransactionKind::Write(id), commands)
        } else {
            (TransactionKind::Read, vec![group.version_read()])
        };
        commands.extend(group.random_commands(READS, 3, rng));
        let commands = match (kind, rng.below(5)) {
            (TransactionKind::Read, 0 | 1) => commands.split_off(commands.len() - 1),
            (TransactionKind::Read, 2) => group.script_call(["EVAL_RO", INTERPRETER], commands),
            (_, 2) => group.script_call(["EVAL", INTERPRETER], commands),
            (_, 3) if has_library => group.script_call(["FCALL", "run"], commands),
            _ => commands,
        };
        send(context, &mut client, &group, Transaction { kind, commands }).await;
        context.think().await;
    }
}

async fn read_from_followers(context: &mut Context) {
    let mut client = context.connect().reading_from_followers();
    let mut group = Group::new(0, false);
    while !context.stop.get() {
        if context.rng.percent(3) {
            group =
                Group::new(context.rng.below(if context.spans_shards { 1 } else { GROUPS }), false);
            client.switch_to_next_node();
        }
        let mut commands = vec![group.version_read()];
        commands.extend(group.random_commands(READS, 2, &mut context.rng));
        let read = Transaction { kind: TransactionKind::FollowerRead, commands };
        send(context, &mut client, &group, read).await;
        tokio::time::sleep(context.rng.millis(5, 80)).await;
    }
}

async fn send(context: &Context, client: &mut Client, group: &Group, transaction: Transaction) {
    let commands = transaction.commands.clone();
    let operation = context.record_invocation(&group.tag, Invocation::Transaction(transaction));
    context.history.record_completion(&operation, execute(client, &commands).await);
}

/// Sends one command by itself, and several in `MULTI`/`EXEC`.
async fn execute(client: &mut Client, commands: &[Vec<String>]) -> Completion {
    let commands: Vec<Vec<&str>> =
        commands.iter().map(|args| args.iter().map(String::as_str).collect()).collect();
    let version_in = |reply: &Reply| Some(reply.as_slice()?.first()?.as_integer()? as usize);
    if let [args] = &commands[..] {
        let is_script = args[0].starts_with("EVAL") || args[0] == "FCALL";
        let outcome = client.request(args).await;
        return completion_of(outcome, |reply| Completion::Replies {
            version: version_in(reply).filter(|_| is_script),
            connection: client.connection_number(),
            replies: vec![reply.clone()],
        });
    }
    let outcome = client.transaction(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>()).await;
    completion_of(outcome, |reply| Completion::Replies {
        version: version_in(reply),
        connection: client.connection_number(),
        replies: reply.as_slice().expect("EXEC returns an array").to_vec(),
    })
}

/// Keys that are used together. Those of the first group always share a hash tag.
struct Group {
    tag: String,
    /// The key of the list of the IDs of the group's writes.
    commit_log: String,
}

impl Group {
    fn new(number: u64, spans_shards: bool) -> Group {
        let tag = if spans_shards && number > 0 {
            format!("group:{number}")
        } else {
            format!("{{group:{number}}}")
        };
        Group { commit_log: format!("{tag}:commits"), tag }
    }

    fn version_read(&self) -> Vec<String> {
        vec!["LLEN".to_owned(), self.commit_log.clone()]
    }

    /// Returns between one and `count_max` commands.
    fn random_commands(
        &self,
        templates: &[&str],
        count_max: u64,
        rng: &mut Random,
    ) -> Vec<Vec<String>> {
        let count = 1 + rng.below(count_max);
        (0..count).map(|_| self.expand(rng.choose::<&str>(templates), rng)).collect()
    }

    fn expand(&self, template: &str, rng: &mut Random) -> Vec<String> {
        let mut args = Vec::new();
        for word in template.split(' ') {
            match word {
                "#" => args.push(rng.below(60).to_string()),
                "@" => args.push(format!("m{}", rng.below(12))),
                "$" => args.push(random_value(rng)),
                ">" => args.push("1-*".to_owned()),
                "!" => args.push((2_000_000_000_000 + rng.below(1000)).to_string()),
                "*0" | "*1" => {
                    let count = if rng.percent(8) { 150 } else { 1 + rng.below(4) };
                    for _ in 0..count {
                        args.extend((word == "*1").then(|| rng.below(60).to_string()));
                        args.push(format!("m{}", rng.below(4 * count + 8)));
                    }
                }
                _ if word.contains(char::is_lowercase) => args.push(format!("{}:{word}", self.tag)),
                _ => args.push(word.to_owned()),
            }
        }
        args
    }

    /// Converts commands into one call of [`INTERPRETER`] that starts with `prefix`.
    fn script_call(&self, prefix: [&str; 2], commands: Vec<Vec<String>>) -> Vec<Vec<String>> {
        // Without a hash tag, a script must declare all its keys.
        let is_declared = |it: &&String| it.starts_with("group:") || **it == self.commit_log;
        let keys: Vec<_> = commands.iter().flatten().filter(is_declared).cloned().collect();
        let mut call = [prefix[0], prefix[1], &keys.len().to_string()].map(str::to_owned).to_vec();
        call.extend(keys);
        for args in commands {
            call.push(args.len().to_string());
            call.extend(args);
        }
        vec![call]
    }
}

fn random_value(rng: &mut Random) -> String {
    let repeats = *rng.choose(&[1, 1, 1, 1, 1, 1, 1, 1, 8, 8, 100, 1500]);
    format!("{:08x}", rng.next_u64() as u32).repeat(repeats)
}
