//! A case for every write command of Redis 8.8 and Valkey 9.1.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quoris_engine::Rng;
use quoris_resp::{Reply, encode_command};
use quoris_tests::client::{info, query_text, text};
use quoris_tests::oracle::Redis;

use super::servers::{Client, Product, items, query_ok, start_server};

/// Commands on types that Quoris does not have. They must be refused wherever they arrive.
pub const UNSUPPORTED: [&str; 10] = [
    "ARDEL k 0",
    "ARDELRANGE k 0 1",
    "ARINSERT k v",
    "ARMSET k 0 v",
    "ARRING k 2 v",
    "ARSEEK k 0",
    "ARSET k 0 v",
    "VADD k VALUES 1 1 e",
    "VREM k e",
    "VSETATTR k e {}",
];

/// Commands of cluster mode, which the tests with topology changes send or cause.
const CLUSTER_ONLY: [&str; 2] = ["cluster|flushslot", "trimslots"];

/// Cases that delete data. They run first, so that they do not erase the results of the others. `~`
/// is a space within an argument.
const DESTRUCTIVE: [&str; 4] = [
    "SET $a 1; FLUSHALL",
    "SET $a 1; FLUSHDB ASYNC",
    "SET $a 1; SWAPDB 0 1",
    "FUNCTION LOAD REPLACE #!lua~name=gone\nredis.register_function('gone',function()~end); FUNCTION FLUSH",
];

/// Commands separated by `;`. `$a` to `$c` are keys of this case, `%` is a random digit from 1 to
/// 9, and `$list` and the like expand to commands that fill `$a`. A server skips what it does not
/// support.
const CASES: &[&str] = &[
    "SET $a %%; SET $b %% EX 9999%; SET $b x KEEPTTL GET; SET $c % NX PXAT 999999999999%",
    "SET $a 1; SET $a 2 IFEQ 1; SET $b 1; SET $b 2 IFNE 3",
    "SETEX $a 9999% v; PSETEX $b 9999999% v; SETNX $c %",
    "MSET $a % $b %; MSETNX $c %",
    "MSETEX 2 $a % $b % EX 9999%",
    "SET $a %; APPEND $a %; SETRANGE $a % x; GETSET $b %",
    "INCR $a; INCRBY $a %; DECR $b; DECRBY $b %; INCRBYFLOAT $c %.%",
    "INCREX $a BYINT % EX 9999%; INCREX $b BYFLOAT %.5",
    "MSET $a 1 $b 1 $c 1; GETDEL $a; GETEX $b EX 9999%; GETEX $c PXAT 1",
    "MSET $a 1 $b 1; DELEX $a IFEQ 1; DELIFEQ $b 1",
    "SETBIT $a %% 1; BITFIELD $b SET u8 % %% INCRBY i5 %% %; BITOP XOR $c $a $b",
    "PFADD $a % % %; PFCOUNT $a; PFADD $b %% %%; PFMERGE $c $a $b; PFCOUNT $c; PFCOUNT $a $b",
    "PFADD $a % % %; PFDEBUG TODENSE $a; PFCOUNT $a",
    "MSET $a 1 $b 1 $c 1; DEL $a; UNLINK $b",
    "MSET $a 1 $b 1 $c 1; EXPIRE $a 9999%; PEXPIRE $b 9999999% NX; EXPIRE $c -1",
    "MSET $a 1 $b 1; EXPIREAT $a 999999999%; PEXPIREAT $b 999999999999%; PERSIST $a",
    "$list; EXPIRE $a 9999%; RENAME $a $b; RENAMENX $b $c; COPY $c $a",
    "$hash; COPY $a $b DB 2 REPLACE; MOVE $a 1",
    "$set; RESTORE $b 9999999% $dump; RESTORE-ASKING $c 0 $dump",
    "SET $a 1; MIGRATE 127.0.0.1 $port $a 0 30000 REPLACE",
    "$list; SORT $a DESC LIMIT 0 % STORE $b; SORT $a ALPHA STORE $c",
    "$set; SORT $a BY nosort STORE $b; SET $c% 1; SORT $a BY $c* GET # STORE $c",
    "$list; LPUSH $a %; LPUSHX $a %; RPUSHX $a %; LPOP $a; RPOP $a 2; LSET $a 0 x",
    "$list; LINSERT $a BEFORE 3 %; LREM $a 1 %; LTRIM $a 1 -2",
    "$list; LMOVE $a $b LEFT RIGHT; RPOPLPUSH $a $b; BLMOVE $a $c RIGHT LEFT 1; BRPOPLPUSH $a $c 1",
    "$list; BLPOP $b $a 1; BRPOP $a 1; LMPOP 2 $b $a LEFT; BLMPOP 1 1 $a RIGHT COUNT 2",
    "$set; SREM $a %; SPOP $a; SPOP $a 2; SMOVE $a $b %",
    "$set; SADD $b 1 % x; SUNIONSTORE $c $a $b; SINTERSTORE $b $a $b; SDIFFSTORE $a $c $b",
    "$hash; HMSET $a m %; HSETNX $a n %; HDEL $a f; HINCRBY $a g %; HINCRBYFLOAT $a h 0.%",
    "$hash; HEXPIRE $a 9999% FIELDS 1 f; HPEXPIRE $a 9999999% FIELDS 1 g; HINCRBYFLOAT $a g 0.5",
    "$hash; HEXPIREAT $a 999999999% FIELDS 2 f g; HPEXPIREAT $a 1 FIELDS 1 h; HPERSIST $a FIELDS 1 f",
    "HSETEX $a EX 9999% FIELDS 2 f % g %; HSETEX $a FXX KEEPTTL FIELDS 1 f x; HSETEX $b NX FIELDS 1 f %",
    "$hash; HGETEX $a EX 9999% FIELDS 2 f g; HGETEX $a PERSIST FIELDS 1 f; HGETDEL $a FIELDS 1 h",
    "$zset; ZADD $a GT CH %.% a; ZINCRBY $a %.% b; ZREM $a c; ZPOPMIN $a; ZPOPMAX $a 2",
    "$zset; BZPOPMIN $a 1; BZPOPMAX $b $a 1; ZMPOP 1 $a MIN; BZMPOP 1 1 $a MAX COUNT 2",
    "$zset; ZREMRANGEBYRANK $a 0 0; ZREMRANGEBYSCORE $a (5 6; ZADD $b 0 a 0 b; ZREMRANGEBYLEX $b - [a",
    "$zset; ZRANGESTORE $b $a 0 %; ZUNIONSTORE $c 2 $a $b WEIGHTS % 0.%; ZINTERSTORE $b 2 $b $c",
    "$zset; ZADD $b 1 a; ZDIFFSTORE $c 2 $a $b",
    "GEOADD $a 1%.% 4%.% p 15 45 q; GEOSEARCHSTORE $b $a FROMMEMBER q BYRADIUS 900 km",
    "GEOADD $a 1%.% 4%.% p 15 45 q; GEORADIUS $a 15 45 900 km STORE $b; GEORADIUSBYMEMBER $a q 9 km STORE $c",
    "$stream; XADD $a MAXLEN % * f %; XTRIM $a MINID ~ 2; XDEL $a 3-1; XSETID $a 9999999999999-%",
    "$stream; XACK $a g 1-1; XCLAIM $a g d 0 2-1; XAUTOCLAIM $a g e 0 3 COUNT 1",
    "$stream; XDEL $a 1-1 2-1; XCLAIM $a g c 0 1-1; XAUTOCLAIM $a g e 0 0",
    "$stream; XGROUP CREATECONSUMER $a g d; XGROUP DELCONSUMER $a g c; XGROUP SETID $a g 1-1",
    "$stream; XGROUP CREATE $b h $ MKSTREAM; XGROUP DESTROY $a g",
    "$stream; XREADGROUP GROUP g d NOACK STREAMS $a >; XREADGROUP GROUP g d CLAIM 0 STREAMS $a >",
    "$stream; XACKDEL $a g DELREF IDS 1 1-1; XDELEX $a ACKED IDS 2 2-1 4-1; XTRIM $a MAXLEN 1 DELREF",
    "$stream; XNACK $a g FAIL IDS 1 1-1",
    "$stream; XCFGSET $a IDMP-MAXSIZE 5%; XADD $a IDMP p 1 * f 1; XADD $a IDMP p 1 * f 2; XIDMPRECORD $a q 1 1-1",
    "XADD $a IDMPAUTO p * f 1; XADD $a IDMPAUTO p * f 1; XADD $b IDMP p 1 MAXLEN 1 * f 1",
    "MULTI; INCR $a; SADD $b % %; SPOP $b; PUBLISH channel %; EXEC",
    "EVAL redis.call('SET',KEYS[1],math.random(99))~redis.call('EXPIRE',KEYS[1],99999) 1 $a",
    "SCRIPT LOAD return~%; SCRIPT FLUSH; PUBLISH channel %",
    "FUNCTION LOAD REPLACE #!lua~name=kept\nredis.register_function('put',function(k,v)~redis.call('SET',k[1],v[1])~end); FCALL put 1 $a %",
    "FUNCTION LOAD REPLACE #!lua~name=deleted\nredis.register_function('f',function()~end); FUNCTION RESTORE $functions REPLACE; FUNCTION DELETE deleted",
];

const SETUPS: [(&str, &str); 5] = [
    ("$list", "RPUSH $a 1 2 3 % % % % %"),
    ("$set", "SADD $a 1 2 3 4 % %% %%"),
    ("$hash", "HSET $a f % g % h %"),
    ("$zset", "ZADD $a 1 a 2 b 3 c %.% d %.% e %.% f 6 g"),
    (
        "$stream",
        "XADD $a 1-1 f %; XADD $a 2-1 f %; XADD $a 3-1 f %; XADD $a 4-1 f %; XGROUP CREATE $a g 0; \
         XREADGROUP GROUP g c COUNT 3 STREAMS $a >",
    ),
];

/// Runs the cases in a random order and with random values.
pub struct WriteGenerator {
    rng: Rng,
    /// The number of calls of `send_all_cases`, which makes the keys of each call unique.
    rounds: usize,
    /// The destination of `MIGRATE`.
    migrate_target: Redis,
    /// Cases that contain one of these are left out.
    pub excluded: &'static [&'static str],
}

impl WriteGenerator {
    pub fn new(seed: u64) -> WriteGenerator {
        let migrate_target = start_server(Product::Valkey9, &["--rdb-version-check", "relaxed"]);
        WriteGenerator { rng: Rng::new(seed), rounds: 0, migrate_target, excluded: &[] }
    }

    /// Sends every case once, on new keys with the hash tag `tag`, to the owner of that tag. With
    /// `is_destructive`, the `DESTRUCTIVE` cases are sent first.
    pub fn send_all_cases(&mut self, server: SocketAddr, tag: &str, is_destructive: bool) {
        let mut cases = CASES.to_vec();
        cases.retain(|case| !self.excluded.iter().any(|needle| case.contains(needle)));
        for index in (1..cases.len()).rev() {
            cases.swap(index, self.rng.below(index + 1));
        }
        if is_destructive {
            cases.splice(..0, DESTRUCTIVE);
        }
        let mut client = Client::new(server);
        client.call(&["EXISTS", tag]);
        self.rounds += 1;
        for (number, case) in cases.into_iter().enumerate() {
            let case = SETUPS
                .iter()
                .fold(case.to_owned(), |case, (name, setup)| case.replace(name, setup));
            let prefix = format!("{{{tag}}}{}:{number}:", self.rounds);
            for command in case.split("; ") {
                let args: Vec<Vec<u8>> = command
                    .split(' ')
                    .map(|arg| self.expand_arg(arg, &prefix, &mut client))
                    .collect();
                let mut request = Vec::new();
                encode_command(&mut request, args.iter().map(Vec::as_slice));
                client.send_raw(&request);
            }
        }
    }

    fn expand_arg(&mut self, arg: &str, prefix: &str, client: &mut Client) -> Vec<u8> {
        let bytes = |reply: Reply| reply.as_bytes().expect("the dump is a bulk string").to_vec();
        match arg {
            "$dump" => return bytes(client.call(&["DUMP", &format!("{prefix}a")])),
            "$functions" => return bytes(query_ok(client.server(), "FUNCTION DUMP")),
            "$port" => return self.migrate_target.address().port().to_string().into_bytes(),
            _ => {}
        }
        let mut expand = |c| match c {
            '%' => char::from(b'1' + self.rng.below(9) as u8),
            '~' if arg.len() > 1 => ' ',
            c => c,
        };
        let arg: String = arg.chars().map(&mut expand).collect();
        match arg.strip_prefix('$') {
            Some(name) if !name.is_empty() => format!("{prefix}{name}").into_bytes(),
            _ => arg.into_bytes(),
        }
    }
}

/// Fails if the server's command table has a write command that has not succeeded on it yet.
pub fn assert_coverage(server: SocketAddr) {
    fn collect(command: &Reply, names: &mut BTreeSet<String>) {
        let fields = items(command);
        if items(&fields[2]).iter().any(|flag| text(flag) == "write") {
            names.insert(text(&fields[0]).to_lowercase());
        }
        items(&fields[9]).iter().for_each(|subcommand| collect(subcommand, names));
    }
    let mut missing = BTreeSet::new();
    items(&query_ok(server, "COMMAND")).iter().for_each(|command| collect(command, &mut missing));
    assert!(missing.len() > 100, "{:?}", info::<String>(server, "redis_version"));
    for line in query_text(server, "INFO commandstats").lines() {
        let Some((name, counters)) = line.trim_start_matches("cmdstat_").split_once(':') else {
            continue;
        };
        let counter = |name| counters.split(',').find_map(|item| item.strip_prefix(name));
        if counter("calls=") != counter("failed_calls=") {
            missing.remove(name);
        }
    }
    let unsupported = UNSUPPORTED.map(|case| case.split(' ').next().unwrap().to_lowercase());
    missing.retain(|name| !unsupported.contains(name) && !CLUSTER_ONLY.contains(&name.as_str()));
    assert!(missing.is_empty(), "write commands without a case that succeeds: {missing:?}");
}
